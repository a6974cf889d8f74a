"""Erases the earlier values of keys from the history, for example after a secret has leaked."""

from __future__ import annotations

from contextlib import closing
from typing import NamedTuple

from kvnode.feature_levels import since
from kvnode.features import Feature
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import AuditRecord, applies
from kvnode.store.commands.permissions import (
    write,
)
from kvnode.store.encoding.history import (
    PURGED,
    change_stop,
    decode_change,
    decode_change_key,
    decode_inline,
    decode_revision,
    encode_change,
    encode_inline,
    encode_revision,
    is_inline,
    revision_key,
)
from kvnode.store.encoding.records import KV, MARK_BYTES, RETAINED, decode_key, key_range, marked
from kvnode.store.encoding.retention import (
    STATE_KEY,
    decode_retained,
    decode_retained_key,
    encode_retained,
    encode_summary,
    read_retention,
)
from kvnode.store.results import Result


@since(Feature.HISTORY_DETAILS)
class PurgeHistory(NamedTuple):
    """Erase all values of a key except its current one. Result: the number of erased values.

    The changes stay in the history with their times and authors, so feed positions remain valid.
    It requires ``operator:write`` too, because it destroys evidence and scans the whole history.
    """

    key: bytes
    tree: bool = False
    """Treat ``key`` as a prefix."""


@applies(
    PurgeHistory,
    27,
    lambda purge, _: write("key", purge.key, purge.tree) + write("operator"),
    audit=lambda purge, _: [
        AuditRecord("purge", "prefix" if purge.tree else "key", purge.key.decode(errors="replace"))
    ],
)
def purge_history(batch: Batch, index: int, command: PurgeHistory) -> Steps[Result]:
    """Scan the whole history, which also finds the changes that await trimming, and the retained ones."""

    def selects(key: bytes) -> bool:
        return key.startswith(command.key) if command.tree else key == command.key

    erased = 0
    with closing(batch.scan(change_stop(batch.history_base), change_stop(index))) as rows:
        for raw, row in rows:
            changed_at, key = decode_change_key(raw)
            if selects(key):
                erased += _erase(batch, raw, row, key, changed_at)
            yield
    state = read_retention(batch.get)
    if state is not None:
        sizes = list(state.sizes)
        with closing(batch.scan(*key_range(RETAINED, b""))) as rows:
            for raw, row in rows:
                worth, changed_at, key = decode_retained_key(raw)
                if selects(key) and (size := _erase_revision(batch, key, changed_at)):
                    stored, stamp = decode_retained(raw, row)
                    batch.overlay[raw] = encode_retained(raw, stored - size, stamp)
                    sizes[worth] -= size
                    erased += 1
                yield
        batch.overlay[STATE_KEY] = encode_summary(STATE_KEY, state._replace(sizes=tuple(sizes)))
    return Result(erased, index)


def _erase(batch: Batch, raw: bytes, row: bytes, key: bytes, index: int) -> bool:
    """Remove the value from the previous record of one change. Return False if it has none."""
    if is_inline(row):
        cause, old, _, stamp = decode_inline(raw, row)
        emptied = _without_value(key, old)
        size = len(old) - len(emptied)
        if size:
            batch.overlay[raw] = encode_inline(raw, cause | PURGED, emptied, stamp)
    elif size := _erase_revision(batch, key, index):
        batch.overlay[raw] = encode_change(decode_change(raw, row) - size)
    batch.history_bytes -= size
    return size > 0


def _erase_revision(batch: Batch, key: bytes, index: int) -> int:
    """Remove the value from a row of ``REVISIONS``, and return its length."""
    raw = revision_key(key, index)
    cause, old, _, _ = decode_revision(raw, batch.get(raw) or b"")
    emptied = _without_value(key, old)
    if emptied != old:
        batch.overlay[raw] = encode_revision(raw, cause | PURGED, emptied)
    return len(old) - len(emptied)


def _without_value(key: bytes, old: bytes) -> bytes:
    size = len(decode_key(KV + key, old).value) if old else 0
    return marked(KV + key, old[MARK_BYTES:-size]) if size else old
