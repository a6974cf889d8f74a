"""Detects writes that RocksDB has lost without reporting an error."""

from pathlib import Path
from struct import Struct
from typing import Any, Final

from kvnode.errors import CorruptLog

INTERNAL_PREFIX: Final = b"\xff" * 8
"""The prefix of the engine's internal keys. No table of the store uses it."""
MILESTONE: Final = INTERNAL_PREFIX + b"m"
NEWEST_MILESTONE: Final = INTERNAL_PREFIX + b"n"
NUMBER: Final = Struct(">Q")
MILESTONES_KEPT: Final = 64
"""The number of milestones to retain. This covers far more than the write buffers and their log can
hold.
"""
_PER_BUFFER: Final = 4
HAS_PATCHES: Final = b"p"
"""Follows the number in ``NEWEST_MILESTONE`` while the engine has ``patches``. Releases up to 0.4.0 would
ignore those and serve outdated rows. They cannot decode this record, so they do not open the engine.
"""


class Milestones:
    """Numbered marker rows that reveal lost writes when the engine is next opened.

    RocksDB only ever loses whole write buffers silently: they are flushed to SST files, their
    write-ahead log is removed, and then the manifest loses those files. So every buffer gets at least
    one milestone, and every batch records the number of the newest one. If the batches after a hole
    survive, the milestones inside the hole are found to be missing. Old milestones are deleted.
    """

    __slots__ = ("_length", "_newest", "_rest", "suffix")

    def __init__(self, buffer_bytes: int, newest: int) -> None:
        """Continue after milestone ``newest``, which is 0 for a new engine."""
        self._length = buffer_bytes // _PER_BUFFER
        self._newest = newest
        self._rest = 0
        """Bytes until the next milestone. Starts at 0, because opening flushes and so starts a new
        buffer.
        """
        self.suffix = b""
        """``HAS_PATCHES`` or empty."""

    @staticmethod
    def read(database: Any, path: Path) -> int:
        """Check the milestones of an engine and return the number of the newest.

        Raises:
            CorruptLog: A milestone is missing.
        """
        record = database.get(NEWEST_MILESTONE)
        newest: int = NUMBER.unpack_from(record)[0] if record is not None else 0
        for number in range(max(1, newest - MILESTONES_KEPT + 1), newest + 1):
            if database.get(MILESTONE + NUMBER.pack(number)) is None:
                raise CorruptLog(
                    f"the state engine in {path} has a hole: milestone {number} of {newest} is "
                    f"missing, as are the batches around it. Its MANIFEST or a table lost synced data"
                )
        return newest

    def mark(self, writes: Any, size: int) -> None:
        """Add the newest milestone number to a batch of ``size`` bytes, and a new milestone if one is
        due.
        """
        if self._rest <= 0:
            self._newest += 1
            self._put(writes, self._newest)
            self._rest = self._length
        self._rest -= size
        writes[NEWEST_MILESTONE] = NUMBER.pack(self._newest) + self.suffix

    @staticmethod
    def _put(writes: Any, number: int) -> None:
        if number > MILESTONES_KEPT:
            del writes[MILESTONE + NUMBER.pack(number - MILESTONES_KEPT)]
        writes[MILESTONE + NUMBER.pack(number)] = b""

    def mark_table(self, writes: Any, suffix: bytes = b"") -> None:
        """Add a milestone to an SST file. Call ``table_ingested`` once the file has been ingested."""
        self._put(writes, self._newest + 1)
        writes[NEWEST_MILESTONE] = NUMBER.pack(self._newest + 1) + suffix

    def table_ingested(self) -> None:
        """Record that the SST file was ingested. The next write starts a new buffer."""
        self._newest += 1
        self._rest = 0
