"""Ranges in which a scan has found nothing but deleted rows: the next scan begins behind them.

RocksDB walks over deleted rows one by one, 0.3 µs each, until it has compacted them. Whatever is read from
its front and deleted there would cost more each time: the history, tombstones, a client's queue of keys.
"""

from __future__ import annotations

from collections.abc import Collection
from threading import Lock
from typing import Final

from kvnode.disk.rocks.row_cache import FOLLOWED_MAX
from kvnode.store.engine import Write

SLOW_S = 0.0005
"""A scan that takes so long to its first row has met a gap that is worth knowing."""
GAPS_MAX: Final = 4
"""Among keys with the same first byte: each row that is written there is compared with them."""


class Gaps:
    """Those of one engine. One thread writes; any may scan.

    Attributes:
        batches: How many were written.
    """

    __slots__ = ("_gaps", "_lock", "batches")

    def __init__(self) -> None:
        self.batches = 0
        self._lock = Lock()
        self._gaps: dict[int, list[tuple[bytes, bytes]]] = {}
        """By first byte: start and stop, the newest last. A list is replaced, never changed."""

    def skip(self, start: bytes) -> bytes:
        """Return where a scan from ``start`` may begin instead."""
        gaps = self._gaps.get(start[0]) if start else None
        if gaps is not None:
            for low, high in gaps:
                if low <= start < high:
                    start = high
        return start

    def found(self, start: bytes, stop: bytes, took_s: float, batches: int) -> None:
        """Hear that no row was in ``[start, stop)`` when so many batches had been written."""
        if took_s < SLOW_S or not b"" < start < min(stop, b"\xff"):
            return
        first = start[0]
        stop = min(stop, bytes([first + 1]))
        with self._lock:
            if batches != self.batches:
                return
            others = []
            for low, high in self._gaps.get(first, []):
                if low <= stop and start <= high:
                    start, stop = min(start, low), max(stop, high)
                else:
                    others.append((low, high))
            self._gaps[first] = [*others[1 - GAPS_MAX :], (start, stop)]

    def update(self, batch: Collection[Write]) -> None:
        """Follow a batch that the engine has taken: a gap ends at the first row that was written there."""
        if len(batch) > FOLLOWED_MAX:
            self.forget()
            return
        with self._lock:
            self.batches += 1
            if self._gaps:
                for key, value in batch:
                    if value is not None and key[0] in self._gaps:
                        self._end_at(key)

    def _end_at(self, key: bytes) -> None:
        gaps = self._gaps[key[0]]
        for gap in gaps:
            if gap[0] <= key < gap[1]:
                self._gaps[key[0]] = [(gap[0], key) if each == gap else each for each in gaps]
                return

    def forget(self) -> None:
        """Hear that rows may have come anywhere."""
        with self._lock:
            self.batches += 1
            self._gaps = {}
