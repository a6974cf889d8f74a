"""Writes large values to the disk once while they arrive at a high rate, in a *burst*.

Normally a value goes into the write-ahead log, into a table, and into another table with each compaction.
During a burst, RocksDB skips its write-ahead log, because the Raft log has the entries. It also puts large
values into *blob files*, which compactions leave in place. Most values of a burst are overwritten or trimmed
from the history soon, so their files are deleted without ever being rewritten.

Neither suits the rest of the time. Without the write-ahead log, every compaction of the Raft log needs a new
table, and a killed process restarts with an older state. One live value keeps a whole blob file, which would
defeat sweeps and purges. So a burst needs plenty of free space, and its blob files have a limit. After it,
and after a restart, RocksDB *drains* them: it moves their live values into tables.
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from time import sleep
from typing import Any, Final

from kvnode.errors import DiskFailed
from kvnode.server.replication.disk.rocks.batches import without_log
from kvnode.server.replication.disk.rocks.errors import background_failures, check_background

BLOB_BYTES_MIN: Final = 4096
"""Shorter values stay in tables."""
_ROW_BYTES_MIN: Final = 2048
"""A batch counts toward a burst if its rows have this size on average."""
_BLOB_BUFFERS_MAX: Final = 32
"""The limit of the blob files, in write buffers. Draining them needs at most as much space again."""
_FREE_BUFFERS_MIN: Final = 96
"""The free space that a burst needs, in write buffers. A volume is short of space far below that."""
_DRAIN_POLL_S: Final = 0.02


class Bursts:
    """Begins and ends the bursts of one engine.

    Attributes:
        database: The engine's RocksDB handle, once that is open.
        unlogged: The options for writes that skip the write-ahead log, or None if they use it.
        must_resume_log: Whether ``resume_log`` must be called before the next write.
    """

    def __init__(self, path: Path, buffer_bytes: int) -> None:
        self.database: Any = None
        self._path = path
        self._buffer_bytes = buffer_bytes
        self._lock = Lock()
        self._is_allowed = self._is_ending = False
        self._suspensions = 0
        self._is_on = False
        self._bytes = 0
        """The size of the large batches since the last review."""
        self._unchecked_bytes = 0
        self._flushed = 0
        """The sequence number of the last write that ``end`` has flushed."""
        self.unlogged: Any = None
        self.must_resume_log = False

    def count(self, size: int, rows: int) -> None:
        """Count a batch before it is written. Half a write buffer between two reviews begins a burst."""
        if size < _ROW_BYTES_MIN * rows:
            return
        self._bytes += size
        self._unchecked_bytes += size
        if self._is_allowed and self._unchecked_bytes >= self._buffer_bytes // 2:
            self._unchecked_bytes = 0
            with self._lock:
                self._switch(not self._suspensions and self._fits())

    def _fits(self) -> bool:
        buffers = _BLOB_BUFFERS_MAX if self._is_on else _BLOB_BUFFERS_MAX // 2
        return (
            blob_bytes(self.database) < buffers * self._buffer_bytes
            and shutil.disk_usage(self._path).free >= _FREE_BUFFERS_MIN * self._buffer_bytes
        )

    def _switch(self, is_on: bool) -> None:
        if is_on == self._is_on:
            return
        self._is_on = is_on
        # The collection would copy live values from one blob file to the next.
        flags = {"enable_blob_files": is_on, "enable_blob_garbage_collection": not is_on}
        self.database.set_options({name: str(flag).lower() for name, flag in flags.items()})
        if is_on:
            self.unlogged, self.must_resume_log = without_log(), False

    def review(self, *, is_allowed: bool) -> bool:
        """Start the next interval, and return whether ``end`` must be called."""
        is_busy = self._bytes >= self._buffer_bytes // 8
        self._is_allowed, self._bytes = is_allowed, 0
        if not self._is_on:
            self._unchecked_bytes = 0
        if self.must_resume_log and self.database.latest_sequence_number() == self._flushed:
            # Otherwise a much later write would need ``resume_log``, and might wait for a busy thread.
            self.unlogged, self.must_resume_log = None, False
        if self.unlogged is None or self.must_resume_log or self._is_ending:
            return False
        self._is_ending = not (self._is_on and is_busy and is_allowed)
        return self._is_ending

    def end(self) -> None:
        """End a burst and flush its writes, which leaves little for ``resume_log``. Writes may continue."""
        with self._lock:
            self._switch(False)
        self._flushed = self.database.latest_sequence_number()
        self.database.flush()
        with self._lock:
            self.must_resume_log, self._is_ending = not self._is_on, False

    def resume_log(self) -> None:
        """Use the write-ahead log again. No write may happen meanwhile.

        A crash must not keep a logged batch and lose an earlier one, so those are flushed first.
        """
        self.database.flush()
        self.unlogged, self.must_resume_log = None, False

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """End a burst, so that RocksDB begins to drain the blob files. No burst begins during the block."""
        with self._lock:
            self._switch(False)
            self._suspensions += 1
        try:
            yield
        finally:
            with self._lock:
                self._suspensions -= 1

    @contextmanager
    def drained(self) -> Iterator[None]:
        """End a burst, flush, and wait until no blob file is left. No burst begins during the block.

        Raises:
            DiskFailed: A compaction failed meanwhile, so deleted values may remain in the files.
        """
        earlier = background_failures(self.database)
        with self.suspended():
            self.database.flush()
            while self.database.property_int_value("rocksdb.num-blob-files"):
                self._check_since(earlier)
                sleep(_DRAIN_POLL_S)
            yield
            self._check_since(earlier)

    def _check_since(self, earlier: int) -> None:
        check_background(self.database)
        if failed := background_failures(self.database) - earlier:
            raise DiskFailed(f"the state engine reports {failed} failed background writes")


def blob_bytes(database: Any) -> int:
    """Return the size of the blob files."""
    return int(database.property_int_value("rocksdb.total-blob-file-size") or 0)
