"""An in-memory cache of recently read or written keys.

With a million keys, most reads miss RocksDB's block cache. A whole block is then read from the page
cache, verified and decompressed for one row. That doubles the CPU time of a get compared with a
thousand keys, and a put also reads the old record. The same memory holds more of the requested data as
rows than as blocks, and compaction does not invalidate it.
"""

from collections.abc import Collection
from itertools import islice
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.records import (
    CHECKS,
    DELAYS,
    INDEXES,
    KV,
    NODES,
    PARAMETERS,
    SERVICES,
    SESSIONS,
)
from kvnode.server.core.store.engine import Write
from kvnode.server.replication.disk.rocks.priority import yield_gil

ROW_OVERHEAD: Final = 110
"""The memory that a row uses in addition to its key and value, as measured with a million rows."""
VALUE_BYTES_MAX: Final = 4096
"""Longer values are not cached, because copying one costs more than finding it."""
TRACKED_BATCH_ROWS_MAX: Final = 8192
"""A batch with more rows clears the cache. Updating costs 1 µs per row, all in one event-loop iteration."""
PARTS: Final = 1024
"""The number of shards. Resizing or freeing a dict is one step: 0.1 s for a million rows, 0.1 ms per
shard.
"""
_PARTS_PER_STEP: Final = 8
_MASK: Final = PARTS - 1
_TABLES: Final = KV + SESSIONS + DELAYS + PARAMETERS + INDEXES + NODES + SERVICES + CHECKS
_IS_CACHED: Final = bytes([table in _TABLES for table in range(256)])
"""Whether a table is cached, by its byte. Writes read single rows of these tables."""
_KV: Final[int] = KV[0]
ABSENT: Final = b"absent"
"""Stands for a row that does not exist, and is compared by identity. Most writes look for such a row, such as
a lock-delay. Missing rows of ``KV`` are not cached, because writes do not look for them repeatedly.
"""


class RowCache:
    """A size-limited cache of an engine's keys, always consistent with the engine.

    It stays empty until the first read, so an engine that is still being loaded uses no cache memory.
    """

    __slots__ = ("_bytes_max", "_free_bytes", "_is_read", "_parts", "_shard_bytes", "_stale_parts")

    def __init__(self, bytes_max: int) -> None:
        """Cache about ``bytes_max`` bytes. 0 disables the cache."""
        self._bytes_max = bytes_max
        self._shard_bytes = bytes_max // PARTS
        self._is_read = False
        self._stale_parts: list[dict[bytes, bytes]] = []
        self._begin()

    def _begin(self) -> None:
        self._parts: list[dict[bytes, bytes]] = [{} for _ in range(PARTS)]
        self._free_bytes = [self._shard_bytes] * PARTS

    @property
    def size(self) -> int:
        """The approximate memory use in bytes."""
        return self._shard_bytes * PARTS - sum(self._free_bytes)

    def get(self, key: bytes) -> bytes | None:
        """Return the cached value of a key or ``ABSENT``, or None on a cache miss."""
        return self._parts[hash(key) & _MASK].get(key)

    def add(self, key: bytes, value: bytes | None) -> None:
        """Cache the outcome of a read from the engine."""
        self._is_read = True
        if not self._shard_bytes or not _IS_CACHED[key[0]]:
            return
        if value is not None:
            self._put(key, value)
        elif key[0] != _KV and len(key) <= VALUE_BYTES_MAX:
            self._put(key, ABSENT)

    def update(self, batch: Collection[Write]) -> None:
        """Update the cache after the engine has applied a batch. A very large batch clears it."""
        if not self._is_read or not self._shard_bytes:
            return
        if len(batch) > TRACKED_BATCH_ROWS_MAX:
            self.forget()
        else:
            for key, value in batch:
                if _IS_CACHED[key[0]]:
                    self._put(key, value)

    def _put(self, key: bytes, value: bytes | None) -> None:
        at = hash(key) & _MASK
        part = self._parts[at]
        free = self._free_bytes[at]
        old = part.get(key)
        if old is not None:
            free += len(key) + len(old) + ROW_OVERHEAD
        if value is not None and len(value) <= VALUE_BYTES_MAX:
            part[key] = value
            free -= len(key) + len(value) + ROW_OVERHEAD
            if free < 0:
                free += _drop_oldest(part)
        elif old is not None:
            del part[key]
        self._free_bytes[at] = free
        if self._stale_parts:
            self._stale_parts.pop()

    def resizing(self, bytes_max: int) -> Steps[None]:
        """Change the limit, up to the initial one. Each step evicts the excess of some shards."""
        while self._stale_parts:  # a node without new rows would keep them
            del self._stale_parts[-_PARTS_PER_STEP:]
            yield
        # A limit of 0 would stop the updates of the rows that are still cached.
        shard_bytes = max(1, min(bytes_max, self._bytes_max) // PARTS)
        change = shard_bytes - self._shard_bytes
        if not self._shard_bytes or not change:
            return
        self._shard_bytes = shard_bytes
        self._free_bytes = [free + change for free in self._free_bytes]
        for at in range(PARTS):
            while self._free_bytes[at] < 0 and self._parts[at]:
                self._free_bytes[at] += _drop_oldest(self._parts[at])
            if not at % _PARTS_PER_STEP:
                yield

    def forget(self) -> None:
        """Clear the cache. The old shards are freed gradually, one with each new row."""
        self._stale_parts += self._parts
        self._begin()

    def close(self) -> None:
        """Free all rows and disable the cache. May run on any thread."""
        self._shard_bytes = 0
        for part in (*self._stale_parts, *self._parts):
            part.clear()
            yield_gil()  # a million keys take 0.1 s


def _drop_oldest(part: dict[bytes, bytes]) -> int:
    """Evict the oldest eighth of a shard, and return the bytes freed.

    Rows are evicted in bulk because iterating over a dict steps over the deleted slots at its front.
    """
    freed = 0
    for key in list(islice(part, len(part) // 8 + 1)):
        freed += len(key) + len(part.pop(key, b"")) + ROW_OVERHEAD  # ``close`` may run meanwhile
    return freed
