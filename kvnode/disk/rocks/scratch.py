"""The temporary file for the writes of an entry that does not fit into memory (``kvnode.store.spill``).

It is an SQLite database without a journal or syncs. A second RocksDB would need compactions, and its write
stalls would block the event loop.
"""

from __future__ import annotations

import pickle
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from kvnode.store.engine import Write

_SCHEMA: Final = """
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA page_size = 16384; PRAGMA cache_size = -8192;
    PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;
    CREATE TABLE writes (key BLOB PRIMARY KEY, value BLOB);
    CREATE TABLE queue (item BLOB);
    BEGIN;
"""
_SCAN: Final = "SELECT key, value FROM writes WHERE key >= ? AND key < ? ORDER BY key LIMIT 64"
_FETCH_BYTES: Final = 256 * 1024
_FAILED: Final = "the temporary file of a large entry could not be used"


class ScratchFile:
    """Implements ``kvnode.store.engine.Scratch``."""

    def __init__(self, path: Path | None, failed: Callable[[Exception, str], Exception]) -> None:
        """Create the file, or use memory if ``path`` is None. ``failed`` translates errors."""
        self._path = path
        self._failed = failed
        self._queued = 0
        try:
            self._db = sqlite3.connect(path or ":memory:", check_same_thread=False)
            self._db.executescript(_SCHEMA)
        except sqlite3.Error as error:
            raise failed(error, _FAILED) from error

    def _run(self, statement: str, *values: object) -> list[Any]:
        """Run a statement, and return its first rows, up to about ``_FETCH_BYTES``."""
        rows, size = [], 0
        try:
            with closing(self._db.execute(statement, values)) as cursor:
                for row in cursor:
                    rows.append(row)
                    size += len(row[-1] or b"")
                    if size > _FETCH_BYTES:
                        break
        except sqlite3.Error as error:
            raise self._failed(error, _FAILED) from error
        return rows

    def put(self, writes: Sequence[Write]) -> None:
        """Add writes, replacing earlier ones of the same keys."""
        try:
            self._db.executemany("REPLACE INTO writes VALUES (?, ?)", writes)
        except sqlite3.Error as error:
            raise self._failed(error, _FAILED) from error

    def find(self, key: bytes) -> Write | None:
        """Return the write of a key, or None."""
        return next(iter(self._run("SELECT key, value FROM writes WHERE key = ?", key)), None)

    def scan(self, start: bytes, stop: bytes) -> Iterator[Write]:
        """Yield the writes in ``[start, stop)`` in byte order."""
        while rows := self._run(_SCAN, start, stop):
            yield from rows
            start = rows[-1][0] + b"\0"

    def enqueue(self, item: object) -> None:
        """Append an object to the queue."""
        self._run("INSERT INTO queue VALUES (?)", pickle.dumps(item))
        self._queued += 1

    def queued(self) -> Iterator[Any]:
        """Yield the objects of the queue in order."""
        for number in range(1, self._queued + 1):
            yield pickle.loads(self._run("SELECT item FROM queue WHERE rowid = ?", number)[0][0])

    def close(self) -> None:
        """Delete the file."""
        self._db.close()
        if self._path is not None:
            self._path.unlink(missing_ok=True)
