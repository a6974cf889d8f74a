"""An SST file that is written outside RocksDB and then ingested."""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import Any, Final

from rocksdict import SstFileWriter

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.engine import Write
from kvnode.server.replication.disk.rocks.batches import PART_ROWS, add_rows
from kvnode.server.replication.disk.rocks.sorting import in_order

IN_MEMORY_BYTES: Final = 2 * 1024 * 1024
"""Sorted runs stay in memory up to this size, and go to an unnamed temporary file beyond it."""


class SstFile:
    """An SST file that is being written.

    Attributes:
        path: The file's path. It no longer exists after the file has been ingested or abandoned.
        rows: The writer. Any further rows must sort after all previous ones.
    """

    __slots__ = ("_abandoned", "_completing", "_lock", "_spool", "path", "rows")

    def __init__(self, path: Path, options: Any) -> None:
        """Create the file at ``path``."""
        self.path = path
        self.rows: Any = SstFileWriter(options)
        self.rows.open(str(path))
        self._spool = SpooledTemporaryFile(IN_MEMORY_BYTES, dir=str(path.parent))  # noqa: SIM115
        self._lock = Lock()
        self._completing = False
        self._abandoned = False

    def add(self, batch: Iterable[Write]) -> Steps[None]:
        """Sort and add a batch, in steps."""
        rows = yield from in_order(batch, self._spool)
        while part := list(islice(rows, PART_ROWS)):
            add_rows(self.rows, part)
            yield

    def hand_over(self) -> None:
        """Announce that another thread is going to call ``complete``; see ``close``."""
        self._completing = True

    def complete(self, flush: Callable[[], None]) -> None:
        """Call ``flush`` for the engine's earlier writes, then finish the file. May run on any thread."""
        try:
            self._spool.close()
            flush()
            sync_path(self.path)  # RocksDB syncs it too, but holds the GIL while it does
            self.rows.finish()
        finally:
            with self._lock:
                self._completing = False
                if self._abandoned:
                    self.path.unlink(missing_ok=True)

    def close(self) -> None:
        """Remove the file unless it has been ingested. Idempotent.

        If another thread is completing the file, that thread removes it afterwards. Otherwise the
        missing file would be reported as corruption.
        """
        with self._lock:
            self._abandoned = True
            if not self._completing:
                self.path.unlink(missing_ok=True)
                with suppress(OSError):  # its unwritten data is no longer needed
                    self._spool.close()


def sync_path(path: Path) -> None:
    """Sync a file or a directory."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
