"""Builds RocksDB write batches and their options."""

from collections.abc import Iterable
from typing import Any, Final

from rocksdict import WriteOptions

from kvnode.server.core.store.engine import Write

PART_ROWS: Final = 20
"""Rows added to a large batch in one step."""
WRITE_OVERHEAD: Final = 64
"""Bytes counted per write in addition to its key and value. This overestimates the use of the write
buffer, so that milestones are written often enough.
"""


def add_rows(writes: Any, batch: Iterable[Write]) -> int:
    """Add rows to a RocksDB batch, and return approximately how many bytes of a write buffer they use."""
    size = 0
    for key, value in batch:
        if value is None:
            del writes[key]
        else:
            writes[key] = value
            size += len(value)
        size += len(key) + WRITE_OVERHEAD
    return size


def without_log() -> Any:
    """Return the options for a write that skips the write-ahead log."""
    options: Any = WriteOptions()
    options.disable_wal = True
    return options
