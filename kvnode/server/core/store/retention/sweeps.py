"""Decides when the nodes remove expired values from their files."""

from typing import Final

from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.purge import SweepFiles
from kvnode.server.core.store.encoding.retention import read_expiry, read_sweep
from kvnode.server.core.store.store import Store

SWEEP_S: Final = 8 * 3600
"""The time between sweeps. A replaced row may need three: to leave the write buffer, to age, and to go."""
_SWEPT_BYTES_PER_S: Final = 100_000
"""A small store with a short ``history_keep_s`` is swept sooner, as long as that stays this cheap."""


def due_sweep(store: Store, time: ClusterTime, keep_s: float) -> SweepFiles | None:
    """Sweep while the last change may be in the files. That covers the values that a trim has dropped."""
    swept_at, swept_upto = read_sweep(store.engine.get)
    swept_s, age_s = time.age(swept_at) / SECOND, int(max(keep_s, SWEEP_S))
    if swept_s < min(keep_s, SWEEP_S) or store.level() < Feature.CLUSTER_TIME.level:
        return None
    if read_expiry(store.engine.get).next_change > swept_upto:
        is_due = swept_s >= min(store.engine.size_bytes() / _SWEPT_BYTES_PER_S, SWEEP_S)
    else:
        changed_s = time.age(store.meta.kv_index) / SECOND
        is_due = not store.is_new and SWEEP_S <= swept_s > changed_s - age_s - SWEEP_S
    return SweepFiles(age_s) if is_due else None
