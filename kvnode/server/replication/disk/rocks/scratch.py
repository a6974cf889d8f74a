"""The temporary file for the writes of an entry that does not fit into memory (``store.spill``)."""

import pickle
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from kvnode.server.core.store.engine import Write
from kvnode.server.replication.disk.paged_map import PagedMap
from kvnode.server.replication.disk.rocks.patches import Get, patch_for, patched

_DELETION, _RECORD, _PATCH = b"d", b"r", b"p"
"""The first byte of a stored write."""
_QUEUE: Final = b"\xff"
"""The prefix of the queue's items. No table starts with it."""


class ScratchFile:
    """Implements ``store.engine.Scratch``. It stores no value that the engine has (``patches``)."""

    def __init__(
        self, directory: str | None, stored: Get, failed: Callable[[Exception, str], Exception]
    ) -> None:
        """``stored`` reads the engine, which must not change meanwhile. ``failed`` translates errors."""
        self._rows = PagedMap(directory)
        self._stored = stored
        self._failed = failed
        self._queued = 0

    @contextmanager
    def _translating(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            what = "the temporary file of a large entry could not be used"
            raise self._failed(error, what) from error

    def put(self, writes: Sequence[Write]) -> None:
        """Add writes, replacing earlier ones of the same keys."""
        with self._translating():
            for key, record in writes:
                if record is None:
                    self._rows.put(key, _DELETION)
                elif (patch := patch_for(key, record, self._stored)) is not None:
                    self._rows.put(key, _PATCH + patch)
                else:
                    self._rows.put(key, _RECORD + record)

    def _decode(self, key: bytes, row: bytes) -> Write:
        if row.startswith(_PATCH):
            return key, patched(key, self._stored(key), row[1:])
        return key, row[1:] if row.startswith(_RECORD) else None

    def find(self, key: bytes) -> Write | None:
        """Return the write of a key, or None."""
        with self._translating():
            row = self._rows.get(key)
        return None if row is None else self._decode(key, row)

    def scan(self, start: bytes, stop: bytes) -> Iterator[Write]:
        """Yield the writes in ``[start, stop)`` in byte order."""
        with self._translating():
            for key, row in self._rows.scan(start, stop):
                yield self._decode(key, row)

    def enqueue(self, item: object) -> None:
        """Append an object to the queue."""
        with self._translating():
            self._rows.put(_QUEUE + self._queued.to_bytes(8, "big"), pickle.dumps(item))
        self._queued += 1

    def queued(self) -> Iterator[Any]:
        """Yield the objects of the queue in order."""
        with self._translating():
            for _, item in self._rows.scan(_QUEUE, _QUEUE + b"\xff"):
                yield pickle.loads(item)

    def close(self) -> None:
        """Free the file."""
        self._rows.close()
