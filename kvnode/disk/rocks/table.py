"""One table of RocksDB's, written beside the others until it is taken in."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import Any, Final

from rocksdict import SstFileWriter

from kvnode.disk.rocks.batches import PART_ROWS, add_rows
from kvnode.disk.rocks.sorting import in_order
from kvnode.scheduling.steps import Steps
from kvnode.store.engine import Write

IN_MEMORY_BYTES: Final = 2 * 1024 * 1024
"""Rows wait to be sorted in memory up to here, and beyond it in a file without a name."""


class Table:
    """A file with rows in byte order.

    Attributes:
        path: The file. Gone once RocksDB has taken it in, or the table was given up.
        rows: Takes further rows, which come behind all others.
    """

    __slots__ = ("_completing", "_given_up", "_lock", "_spool", "path", "rows")

    def __init__(self, path: Path, options: Any) -> None:
        """Begin one."""
        self.path = path
        self.rows: Any = SstFileWriter(options)
        self.rows.open(str(path))
        self._spool = SpooledTemporaryFile(IN_MEMORY_BYTES, dir=str(path.parent))  # noqa: SIM115
        self._lock = Lock()
        self._completing = False
        self._given_up = False

    def add(self, batch: Iterable[Write]) -> Steps[None]:
        """Add a batch, in steps. The next thing to be done is ``complete``."""
        rows = yield from in_order(batch, self._spool)
        while part := list(islice(rows, PART_ROWS)):
            add_rows(self.rows, part)
            yield
        self._completing = True

    def complete(self, flush: Callable[[], None]) -> None:
        """Flush what was written before, then write what is left to the disk. Any thread may do it."""
        try:
            self._spool.close()
            flush()
            sync_path(self.path)  # RocksDB does it as well, but holds the interpreter meanwhile
            self.rows.finish()
        finally:
            with self._lock:
                self._completing = False
                if self._given_up:
                    self.path.unlink(missing_ok=True)

    def close(self) -> None:
        """Remove the file, unless RocksDB has it. Idempotent.

        Who is completing it in another thread does that at its end: else it would pass for damage.
        """
        with self._lock:
            self._given_up = True
            if not self._completing:
                self.path.unlink(missing_ok=True)
                with suppress(OSError):  # what it could not write is not needed
                    self._spool.close()


def sync_path(path: Path) -> None:
    """Sync a file or a directory."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
