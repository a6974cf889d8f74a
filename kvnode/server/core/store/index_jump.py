"""Advances a store to a much higher index, offline, for disaster recovery.

A node that survives the loss of quorum may lack entries that clients have seen. After the jump, every
new index is above those entries, so fencing tokens keep increasing. As after a restore, reads of
tables that have ever been written report at least the index of the jump, which wakes their blocking
queries. The history restarts there, which forces change feeds to resynchronize.

Only formats of feature level 0 are written, so the store keeps its level.
"""

from contextlib import closing
from typing import Final

from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands import restore
from kvnode.server.core.store.encoding.records import INDEXES, encode_tombstone, key_range
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.store import read_meta

_NO_RESTORE: Final = "00000000-0000-0000-0000-000000000000"


def jump_to(engine: Engine, log_index: int) -> None:
    """Set the applied index in one atomic write. A ``Store`` on this engine must be opened again."""
    meta = read_meta(engine)
    assert log_index > meta.applied_index, "the index must increase"
    index = log_index + meta.index_offset
    batch = Batch(engine, meta)
    with closing(engine.scan(*key_range(INDEXES, b""))) as rows:
        for raw, record in rows:
            batch.put(raw, encode_tombstone(raw, index), record)
    last = restore.read_restore_record(engine.get, restore.DONE_KEY)
    restore_id = _NO_RESTORE if last is None else last.restore_id
    batch.overlay[restore.DONE_KEY] = restore.encode_restore_record(restore_id, index)
    batch.kv_index = batch.session_index = batch.history_floor = index
    engine.write(list(batch.writes(batch.meta(log_index))))
