"""The leader erases the values that were replaced or deleted more than ``history_keep_s`` ago."""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.purge import ExpireValues, SweepFiles
from kvnode.server.core.store.encoding.retention import read_expiry, read_sweep
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.retention.expiry import ExpiryPolicy
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake

SWEEP_S: Final = 8 * 3600
"""The time between sweeps. A replaced row may need three: to leave the write buffer, to age, and to go."""
_SWEPT_BYTES_PER_S: Final = 100_000
"""A small store with a short ``history_keep_s`` is swept sooner, as long as that stays this cheap."""


class HistoryExpirer:
    """Proposes ``ExpireValues`` if there is a value to erase, and then ``SweepFiles``."""

    def __init__(self, node: NodeContext, intake: Intake, time: Callable[[], ClusterTime]) -> None:
        self._node = node
        self._intake = intake
        self._time = time
        self._policy = ExpiryPolicy(0)
        self._is_busy = False
        """Whether a pass is scheduled, or its entry is in flight."""

    def run(self) -> None:
        """On the leader, start a pass. Called about once a second."""
        if not self._is_busy:
            self._pass()

    def _pass(self) -> None:
        node, keep_s = self._node, self._node.settings.history_keep_s
        self._is_busy = False
        if not keep_s or node.stopped or node.is_volume_full or not node.is_leader:
            return
        if self._policy.keep_s != keep_s:
            self._policy = ExpiryPolicy(keep_s)
        time = self._time()
        command: ExpireValues | SweepFiles | None
        command, self._is_busy = self._policy.next_pass(node.store.past(), time)
        if not self._is_busy and (command := self._sweep(time, keep_s)):
            self._is_busy = True
        if command is not None:
            self._intake.write(command, self._done, local_only=True)
        elif self._is_busy:
            node.scheduler.call_soon(self._pass)

    def _sweep(self, time: ClusterTime, keep_s: float) -> SweepFiles | None:
        """Sweep while the last change may be in the files. That covers the values that a trim has dropped."""
        store = self._node.store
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

    def _done(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._is_busy = False
        if result is not None:  # after a failure, the next ``run`` retries
            self._pass()
