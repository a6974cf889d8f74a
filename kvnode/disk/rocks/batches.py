"""Large batches on their way into RocksDB, a few rows at a time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from kvnode.store.engine import Write

PART_ROWS: Final = 20
"""Rows added to a large batch in one step."""
WRITE_OVERHEAD: Final = 64
"""Bytes counted per write besides key and value; more than the buffer needs, so that miles are short."""


def add_rows(writes: Any, batch: Iterable[Write]) -> int:
    """Add to a batch of RocksDB's; return about how many bytes of a write buffer that takes."""
    size = 0
    for key, value in batch:
        if value is None:
            del writes[key]
        else:
            writes[key] = value
            size += len(value)
        size += len(key) + WRITE_OVERHEAD
    return size
