"""Tracks key ranges that contain only deleted rows, so that later scans can skip them.

Until it compacts them, RocksDB steps over deleted rows one by one, at 0.3 µs each. Data that is read
and deleted at its front, such as the history, tombstones or a client's queue of keys, would become
slower to read with every deletion.
"""

from collections.abc import Collection
from threading import Lock
from typing import Final

from kvnode.server.core.store.engine import Write
from kvnode.server.replication.disk.rocks.row_cache import TRACKED_BATCH_ROWS_MAX

SLOW_S = 0.0005
"""A range is recorded only if the scan took at least this long to reach its first row."""
RANGES_MAX: Final = 4
"""The number of ranges that are tracked per first key byte. Every written row is compared with them."""


class DeletedRanges:
    """The known ranges of one engine. One thread writes, and any thread may scan.

    Attributes:
        batches: The number of batches written so far.
    """

    __slots__ = ("_lock", "_ranges", "batches")

    def __init__(self) -> None:
        self.batches = 0
        self._lock = Lock()
        self._ranges: dict[int, list[tuple[bytes, bytes]]] = {}
        """The (start, stop) of each range by first key byte, newest last. Lists are replaced, never
        mutated.
        """

    def skip(self, start: bytes) -> bytes:
        """Return the key at which a scan from ``start`` can begin without missing a row."""
        ranges = self._ranges.get(start[0]) if start else None
        if ranges is not None:
            for low, high in ranges:
                if low <= start < high:
                    start = high
        return start

    def record(self, start: bytes, stop: bytes, took_s: float, batches: int) -> None:
        """Record that ``[start, stop)`` was empty after ``batches`` batches had been written."""
        if took_s < SLOW_S or not b"" < start < min(stop, b"\xff"):
            return
        first = start[0]
        stop = min(stop, bytes([first + 1]))
        with self._lock:
            if batches != self.batches:
                return
            others = []
            for low, high in self._ranges.get(first, []):
                if low <= stop and start <= high:
                    start, stop = min(start, low), max(stop, high)
                else:
                    others.append((low, high))
            self._ranges[first] = [*others[1 - RANGES_MAX :], (start, stop)]

    def update(self, batch: Collection[Write]) -> None:
        """Account for a written batch: a range now ends at the first row that was written inside it."""
        if len(batch) > TRACKED_BATCH_ROWS_MAX:
            self.forget()
            return
        with self._lock:
            self.batches += 1
            if self._ranges:
                for key, value in batch:
                    if value is not None and key[0] in self._ranges:
                        self._end_at(key)

    def _end_at(self, key: bytes) -> None:
        ranges = self._ranges[key[0]]
        for deleted in ranges:
            if deleted[0] <= key < deleted[1]:
                self._ranges[key[0]] = [
                    (deleted[0], key) if each == deleted else each for each in ranges
                ]
                return

    def forget(self) -> None:
        """Discard all ranges, because rows may have been written anywhere."""
        with self._lock:
            self.batches += 1
            self._ranges = {}
