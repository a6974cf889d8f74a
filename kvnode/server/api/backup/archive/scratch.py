"""Sorted temporary tables, so that a restore does not hold the records of an archive in memory."""

import pickle
from collections.abc import Callable, Iterator
from typing import Final

from kvnode.errors import DiskNearlyFull
from kvnode.server.replication.disk.paged_map import CACHE_BYTES, PagedMap

_STEP_BYTES: Final = 1 << 20
_ROW_OVERHEAD: Final = 32


def _unusable(error: OSError) -> DiskNearlyFull:
    return DiskNearlyFull(f"cannot store the records of the archive: {error}")


class ScratchRows:
    """The rows of all tables, which are freed with the last table. One thread may use it at a time.

    Every method raises ``DiskNearlyFull`` if the temporary file cannot be used.
    """

    def __init__(
        self, directory: str = "", reserve: Callable[[int], None] = lambda _: None
    ) -> None:
        """Use ``directory``, or the system's. ``reserve`` raises if more bytes may not be written."""
        self._rows = PagedMap(directory or None)
        self._reserve = reserve
        self._free_bytes = CACHE_BYTES // 2
        self._tables = 0

    def new_prefix(self) -> bytes:
        """Return the key prefix for another table."""
        self._tables += 1
        return self._tables.to_bytes(4, "big")

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None."""
        try:
            return self._rows.get(key)
        except OSError as error:
            raise _unusable(error) from error

    def values(self, prefix: bytes) -> Iterator[bytes]:
        """Yield the values under a prefix in key order."""
        try:
            for _, value in self._rows.scan(prefix, prefix + b"\xff"):
                yield value
        except OSError as error:
            raise _unusable(error) from error

    def put(self, key: bytes, value: bytes | None) -> None:
        """Insert or replace a row, or remove it if ``value`` is None."""
        self._free_bytes -= 2 * len(key) + len(value or b"") + _ROW_OVERHEAD
        if self._free_bytes < 0:
            self._reserve(_STEP_BYTES - self._free_bytes)
            self._free_bytes = _STEP_BYTES
        try:
            self._rows.put(key, value)
        except OSError as error:
            raise _unusable(error) from error


class Table[V]:
    """Records under UTF-8 keys. Iteration yields copies of the records in key order."""

    def __init__(self, scratch: ScratchRows, prefix: bytes = b"") -> None:
        self.scratch = scratch
        self._prefix = prefix or scratch.new_prefix()

    def below(self, prefix: bytes) -> Table[V]:
        """Return a view of the records whose keys start with ``prefix``, which its keys omit."""
        return Table(self.scratch, self._prefix + prefix)

    def get(self, key: bytes) -> V | None:
        """Return a record, or None."""
        value = self.scratch.get(self._prefix + key)
        return None if value is None else pickle.loads(value)

    def discard(self, key: bytes) -> None:
        """Remove a record if it exists."""
        self.scratch.put(self._prefix + key, None)

    def __setitem__(self, key: bytes, record: V) -> None:
        self.scratch.put(self._prefix + key, pickle.dumps(record))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and self.scratch.get(self._prefix + key) is not None

    def __iter__(self) -> Iterator[V]:
        return map(pickle.loads, self.scratch.values(self._prefix))

    def __bool__(self) -> bool:
        return next(self.scratch.values(self._prefix), None) is not None
