"""An engine snapshot for a read that lasts as long as a client or a peer takes to receive it (RC-70).

Scanning a RocksDB snapshot needs an iterator, which retains every file that existed when it was created.
Scattered writes soon replace all of those files, so a slow reader doubles the size of the engine. Looking up
keys in a snapshot retains no files, but only the rows that were replaced since.

A long read can therefore be *unpinned*: its keys are listed in memory, the iterator is released, and scans
continue with lookups. That is slower, so ``replica.long_reads`` does it only when space is short.
"""

import marshal
import zlib
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from threading import Lock
from typing import Final

from kvnode.errors import DiskNearlyFull, InvariantBroken
from kvnode.server.core.store.engine import EngineSnapshot, Row, Rows

_FIRST_FETCH_ROWS: Final = 64
FETCH_ROWS: Final = 1024
_FETCH_BYTES: Final = 1 << 20
"""Rows are fetched under a lock for which the event loop may wait, so a fetch takes about a millisecond."""
_FETCHES_PER_STEP: Final = 256


class _KeyList:
    """Sorted keys in compressed blocks."""

    def __init__(self) -> None:
        self._blocks: list[bytes] = []
        self._last_keys: list[bytes] = []
        self.size_bytes = 0

    @property
    def end(self) -> bytes:
        """The lowest key that may be appended."""
        return self._last_keys[-1] + b"\0" if self._last_keys else b""

    def append(self, keys: list[bytes]) -> None:
        block = zlib.compress(marshal.dumps(keys), 1)
        self._blocks.append(block)
        self._last_keys.append(keys[-1])
        self.size_bytes += len(block) + len(keys[-1])

    def between(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[bytes]:
        count = len(self._blocks)
        last = count if stop is None else bisect_left(self._last_keys, stop)
        numbers = range(bisect_left(self._last_keys, start), min(last + 1, count))
        for number in reversed(numbers) if reverse else numbers:
            keys: list[bytes] = marshal.loads(zlib.decompress(self._blocks[number]))
            keys = keys[
                bisect_left(keys, start) : None if stop is None else bisect_left(keys, stop)
            ]
            yield from reversed(keys) if reverse else keys


class LongRead:
    """An ``EngineSnapshot`` that other threads can unpin or cancel, even in the middle of a scan.

    Attributes:
        is_open: False after ``close`` or ``cancel``.
        can_unpin: Whether ``unpin`` has more to do.
        is_unpinned: Whether it has released the files.
    """

    def __init__(self, snapshot: EngineSnapshot, fetch_rows: int = FETCH_ROWS) -> None:
        """Take ownership of ``snapshot``. A scan reads at most ``fetch_rows`` rows ahead."""
        self._fetch_rows = fetch_rows
        self._snapshot = snapshot
        self._lock = Lock()
        self._keys = _KeyList()
        self.is_unpinned = False
        self._cancellation = ""
        self.is_open = True
        self.can_unpin = True

    @property
    def memory_bytes(self) -> int:
        """The size of the key list."""
        return self._keys.size_bytes

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. Raises ``DiskNearlyFull`` after ``cancel``."""
        with self._lock:
            self._require_open()
            return self._snapshot.get(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield the rows in ``[start, stop)``. Raises ``DiskNearlyFull`` after ``cancel``."""
        rows_max = min(_FIRST_FETCH_ROWS, self._fetch_rows)
        while True:
            rows, has_more = self._fetch(start, stop, rows_max, reverse=reverse)
            yield from rows
            if not has_more:
                return
            if reverse:
                stop = rows[-1][0]
            else:
                start = rows[-1][0] + b"\0"
            rows_max = self._fetch_rows

    def _fetch(
        self, start: bytes, stop: bytes | None, rows_max: int, *, reverse: bool
    ) -> tuple[list[Row], bool]:
        """Return the first rows of a range, and whether more may follow. No scan stays open."""
        rows: list[Row] = []
        size = 0
        with self._lock:
            self._require_open()
            scan = self._look_up if self.is_unpinned else self._snapshot.scan
            with closing(scan(start, stop, reverse=reverse)) as source:
                for row in source:
                    rows.append(row)
                    size += len(row[1])
                    if size >= _FETCH_BYTES or len(rows) == rows_max:
                        return rows, True
        return rows, False

    def _look_up(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        for key in self._keys.between(start, stop, reverse=reverse):
            value = self._snapshot.get(key)
            if value is None:
                raise InvariantBroken(f"the row {key[:60]!r} has disappeared from a snapshot")
            yield key, value

    def _require_open(self) -> None:
        if self.is_open:
            return
        if self._cancellation:
            raise DiskNearlyFull(self._cancellation)
        raise InvariantBroken("a closed snapshot was read")

    def unpin(self, memory_bytes_max: int) -> None:
        """List some more keys, and release the files after the last one. Slow, and raises like ``scan``.

        If the list outgrows ``memory_bytes_max``, it is discarded, and the read retains its files for good.
        """
        for _ in range(_FETCHES_PER_STEP):
            rows, has_more = self._fetch(self._keys.end, None, FETCH_ROWS, reverse=False)
            if rows:
                self._keys.append([key for key, _ in rows])
            if self.memory_bytes > memory_bytes_max:
                self._keys = _KeyList()
                self.can_unpin = False
                return
            if not has_more:
                self.release_files()
                return

    def release_files(self) -> None:
        """Switch to lookups. Only ``unpin`` may call this if scans are to continue."""
        with self._lock:
            self._snapshot.release_files()
            self.is_unpinned = True
            self.can_unpin = False

    def cancel(self, reason: str) -> None:
        """Release the snapshot without waiting for its reader, whose next fetch fails with ``reason``."""
        self._cancellation = reason
        self.close()

    def close(self) -> None:
        """Release the snapshot. Idempotent."""
        self.is_open = False  # before the lock, so that ``unpin`` does not take it again
        with self._lock:
            self._snapshot.close()
