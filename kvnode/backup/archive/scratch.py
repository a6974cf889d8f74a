"""Sorted temporary tables, so that a restore does not hold the records of an archive in memory.

They are an SQLite database in a deleted file, with one transaction that is never committed. So a small
archive stays in SQLite's cache, and nothing remains after a crash.
"""

from __future__ import annotations

import pickle
import sqlite3
import tempfile
import weakref
from collections.abc import Callable, Iterator
from typing import Final, Generic, TypeVar

from kvnode.errors import DiskNearlyFull

V = TypeVar("V")

CACHE_BYTES: Final = 16 << 20
_STEP_BYTES: Final = 1 << 20
_ROW_OVERHEAD: Final = 32


class Scratch:
    """The database, which is freed with its last table. One thread may use it at a time."""

    def __init__(
        self, directory: str = "", reserve: Callable[[int], None] = lambda _: None
    ) -> None:
        """Use ``directory``, or the system's. ``reserve`` raises if more bytes may not be written."""
        if directory:
            with tempfile.NamedTemporaryFile(dir=directory) as file:
                self._database = _open(file.name)
        else:
            self._database = _open("")
        weakref.finalize(self, self._database.close)
        self._reserve = reserve
        self._free_bytes = CACHE_BYTES // 2
        self._tables = 0

    def new_prefix(self) -> bytes:
        """Return the key prefix for another table."""
        self._tables += 1
        return self._tables.to_bytes(4, "big")

    def execute(self, statement: str, *values: bytes) -> sqlite3.Cursor:
        """Run a statement. Raises ``DiskNearlyFull`` if the file cannot be written."""
        try:
            return self._database.execute(statement, values)
        except sqlite3.OperationalError as error:
            raise DiskNearlyFull(f"cannot store the records of the archive: {error}") from error

    def put(self, key: bytes, value: bytes) -> None:
        """Insert or replace a row."""
        self._free_bytes -= 2 * len(key) + len(value) + _ROW_OVERHEAD
        if self._free_bytes < 0:
            self._reserve(_STEP_BYTES - self._free_bytes)
            self._free_bytes = _STEP_BYTES
        self.execute("REPLACE INTO records VALUES (?, ?)", key, value)


def _open(path: str) -> sqlite3.Connection:
    database = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    database.executescript(
        f"PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{CACHE_BYTES >> 10};"
        "BEGIN; CREATE TABLE records (key BLOB PRIMARY KEY, value BLOB)"
    )
    return database


class Table(Generic[V]):
    """Records under UTF-8 keys. Iteration yields copies of the records in key order."""

    def __init__(self, scratch: Scratch, prefix: bytes = b"") -> None:
        self.scratch = scratch
        self._prefix = prefix or scratch.new_prefix()

    def below(self, prefix: bytes) -> Table[V]:
        """Return a view of the records whose keys start with ``prefix``, which its keys omit."""
        return Table(self.scratch, self._prefix + prefix)

    def get(self, key: bytes) -> V | None:
        """Return a record, or None."""
        row = self._at("SELECT value", key).fetchone()
        return None if row is None else pickle.loads(row[0])

    def discard(self, key: bytes) -> None:
        """Remove a record if it exists."""
        self._at("DELETE", key)

    def __setitem__(self, key: bytes, record: V) -> None:
        self.scratch.put(self._prefix + key, pickle.dumps(record))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and self._at("SELECT 1", key).fetchone() is not None

    def __iter__(self) -> Iterator[V]:
        for (value,) in self._all("value", "ORDER BY key"):
            yield pickle.loads(value)

    def __bool__(self) -> bool:
        return self._all("1", "LIMIT 1").fetchone() is not None

    def _at(self, verb: str, key: bytes) -> sqlite3.Cursor:
        return self.scratch.execute(f"{verb} FROM records WHERE key = ?", self._prefix + key)

    def _all(self, column: str, clause: str) -> sqlite3.Cursor:
        statement = f"SELECT {column} FROM records WHERE key >= ? AND key < ? {clause}"
        return self.scratch.execute(statement, self._prefix, self._prefix + b"\xff")
