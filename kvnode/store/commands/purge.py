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
    decode_change_key,
    decode_inline,
    decode_revision,
    encode_change,
    encode_inline,
    encode_revision,
    is_inline,
    revision_key,
    revision_size,
)
from kvnode.store.encoding.records import KV, MARK_BYTES, decode_key, marked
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
    """Scan the whole history, which also finds the changes that await trimming."""
    erased = 0
    with closing(batch.scan(change_stop(batch.history_base), change_stop(index))) as rows:
        for raw, row in rows:
            changed_at, key = decode_change_key(raw)
            if key.startswith(command.key) if command.tree else key == command.key:
                erased += _erase(batch, raw, row, key, changed_at)
            yield
    return Result(erased, index)


def _erase(batch: Batch, raw: bytes, row: bytes, key: bytes, index: int) -> bool:
    """Remove the value from the previous record of one change. Return False if it has none."""
    by_key = revision_key(key, index)
    if is_inline(row):
        cause, old, _, stamp = decode_inline(raw, row)
    else:
        cause, old, _, stamp = decode_revision(by_key, batch.get(by_key) or b"")
    size = len(decode_key(KV + key, old).value) if old else 0
    if not size:
        return False
    emptied = marked(KV + key, old[MARK_BYTES:-size])
    if is_inline(row):
        batch.overlay[raw] = encode_inline(raw, cause | PURGED, emptied, stamp)
    else:
        batch.overlay[raw] = encode_change(revision_size(emptied))
        batch.overlay[by_key] = encode_revision(by_key, cause | PURGED, emptied)
    batch.history_bytes -= size
    return True
