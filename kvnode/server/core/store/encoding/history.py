"""The encoding of the change history (see ``commands.history``).

Every change has a row in ``CHANGES``, ordered by index. Its *revision* holds the cause and the previous
record, and is stored in one of two places:

- An *indexed* change has a second row in ``REVISIONS``, ordered by key. Its row in ``CHANGES`` is small, so
  trims and feeds of other keys need not read the value.
- An *inline* change (feature level 2) has the revision in ``CHANGES`` itself. It costs one write instead of
  two, and a trim removes any number of them with one range deletion.

A *stamp* is the time and author of an entry. An inline change contains it, and an entry with an indexed
change has it in ``STAMPS``.
"""

from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import (
    CHANGES,
    REVISIONS,
    STAMPS,
    modify_index_of,
    named,
)

REVISION_VERSION: Final = 1
REVISION_HEAD: Final = Struct("<BBI")
"""Version, cause and checksum. The key's previous record follows, if there was one. That record has its
own mark, so the checksum covers only the raw key, the cause and the record's length.
"""
INLINE_VERSION: Final = 2
_INLINE_HEAD: Final = Struct("<BBIB")
"""Version, cause, checksum and the length of the stamp. The stamp and the previous record follow."""
STAMP_VERSION: Final = 1
_STAMP_HEAD: Final = Struct("<BI")
"""Version and checksum of a row of ``STAMPS``. The stamp follows."""
STAMP_TIME: Final = Struct("<Q")
"""The start of a stamp: Unix time in microseconds. The author follows."""
AUTHOR_BYTES_MAX: Final = 64
NAME_SEPARATOR: Final = b"\xff"
"""Precedes the author's name at the end of a stamp (feature level 4). UTF-8 never contains this byte."""
NAME_BYTES_MAX: Final = 128
"""An inline change stores the length of its whole stamp in one byte."""
PURGED: Final = 0x80
"""This bit of the cause is set if the value was erased from the previous record."""
CHANGE_OVERHEAD: Final = 8
"""Bytes counted for two length fields in each change (see ``change_bytes``)."""
INDEX_MAX: Final = (1 << 64) - 1

_SIZE: Final = Struct("<I")
_WIDTH: Final = Struct(">I")
_ORDER: Final = Struct(">Q")
_SIZE_BYTES: Final[int] = _SIZE.size
_REVISION_BYTES: Final[int] = REVISION_HEAD.size
_INLINE_BYTES: Final[int] = _INLINE_HEAD.size
_pack_inline: Final = _INLINE_HEAD.pack


class Revision(NamedTuple):
    """The decoded revision of a change."""

    cause: int
    record: bytes
    """The key's previous record, or empty if the key did not exist."""
    is_purged: bool
    """Whether the value was erased from ``record``."""
    stamp: bytes
    """The encoded stamp of an inline change, otherwise empty."""

    @property
    def stored_cause(self) -> int:
        """The cause together with the ``PURGED`` bit."""
        return self.cause | PURGED if self.is_purged else self.cause


class Stamp(NamedTuple):
    """The time and author of an entry."""

    time_us: int
    """Unix time by the clock of the leader. That clock can jump, so only indexes order changes."""
    author: str
    """The accessor ID of the client's token. Empty without ACLs, and for the leader's own entries."""
    author_name: str = ""
    """The name of the person who signed in to get that token, or empty."""


def change_key(index: int, key: bytes) -> bytes:
    """Return the raw key of ``CHANGES`` for a key that changed at ``index``."""
    return CHANGES + index.to_bytes(8, "big") + key


def change_stop(upto: int) -> bytes:
    """Return the first raw key of ``CHANGES`` above every change up to ``upto``."""
    return CHANGES + _ORDER.pack(upto + 1)


def decode_change_key(raw: bytes) -> tuple[int, bytes]:
    """Return index and key, the inverse of ``change_key``.

    Raises:
        CorruptLog: The raw key is too short.
    """
    if len(raw) < 9:
        raise CorruptLog(f"the change {raw!r} is too short")
    index: int = _ORDER.unpack_from(raw, 1)[0]
    return index, raw[9:]


def encode_change(size: int) -> bytes:
    """Encode a row of ``CHANGES``, which holds the size of the matching revision."""
    return _SIZE.pack(size)


def is_inline(row: bytes) -> bool:
    """Whether a row of ``CHANGES`` contains its revision."""
    return len(row) != _SIZE_BYTES


def decode_change(raw: bytes, row: bytes) -> int:
    """Return the ``revision_size`` of a row of ``CHANGES``. It is the same for both layouts.

    Raises:
        CorruptLog: The row has an unknown format.
    """
    if not is_inline(row):
        size: int = _SIZE.unpack(row)[0]
        return size
    if len(row) < _INLINE_BYTES or row[0] != INLINE_VERSION:
        raise CorruptLog(f"the change {raw!r} has an unknown format")
    return _REVISION_BYTES + len(row) - _INLINE_BYTES - row[_INLINE_BYTES - 1]


def encode_inline(raw: bytes, cause: int, old: bytes, stamp: bytes) -> bytes:
    """Build an inline row of ``CHANGES``, the inverse of ``decode_inline``."""
    checksum = revision_sum(raw + stamp, cause, len(old))
    return b"".join((_pack_inline(INLINE_VERSION, cause, checksum, len(stamp)), stamp, old))


def decode_inline(raw: bytes, row: bytes) -> Revision:
    """Decode an inline row of ``CHANGES``.

    Raises:
        CorruptLog: The row is corrupt or has an unknown version.
    """
    if len(row) < _INLINE_BYTES or row[0] != INLINE_VERSION:
        raise CorruptLog(f"the change {raw!r} has an unknown format")
    _, cause, checksum, stamp_bytes = _INLINE_HEAD.unpack_from(row)
    stamp, old = (
        row[_INLINE_BYTES : _INLINE_BYTES + stamp_bytes],
        row[_INLINE_BYTES + stamp_bytes :],
    )
    if checksum != revision_sum(raw + stamp, cause, len(old)):
        raise CorruptLog(f"the change {raw!r} does not match its checksum")
    return named(Revision, (cause & ~PURGED, old, cause >= PURGED, stamp))


def inline_summary(row: bytes) -> tuple[int, int, int] | None:
    """Return the cause, the previous modify index or 0, and the time of an inline row, or else None.

    The row is not verified, so the result may only guide a choice.
    """
    if len(row) < _INLINE_BYTES + STAMP_TIME.size:
        return None
    record_at = _INLINE_BYTES + row[_INLINE_BYTES - 1]
    written_at = modify_index_of(row, record_at) if len(row) > record_at else 0
    return row[1] & ~PURGED, written_at, STAMP_TIME.unpack_from(row, _INLINE_BYTES)[0]


def change_bytes(raw: bytes, size: int) -> int:
    """Return the bytes that a change counts toward the history limit. ``size`` is that of its revision."""
    return 2 * len(raw) + size + CHANGE_OVERHEAD


def revision_key(key: bytes, index: int) -> bytes:
    """Return the raw key of ``REVISIONS`` for a key that changed at ``index``.

    The key is prefixed with its length, which keeps all rows of one key adjacent.
    """
    return b"%b%b%b%b" % (REVISIONS, _WIDTH.pack(len(key)), key, _ORDER.pack(index))


def revisions_of_length(length: int) -> bytes:
    """Return the common start of the raw keys of ``REVISIONS`` for all keys of one length."""
    return REVISIONS + _WIDTH.pack(length)


def decode_revision_key(raw: bytes) -> tuple[bytes, int]:
    """Return key and index, the inverse of ``revision_key``.

    Raises:
        CorruptLog: The raw key does not match its length prefix.
    """
    if len(raw) < 13 or len(raw) != 13 + _WIDTH.unpack_from(raw, 1)[0]:
        raise CorruptLog(f"the revision {raw!r} has the wrong length")
    index: int = _ORDER.unpack_from(raw, len(raw) - 8)[0]
    return raw[5:-8], index


def encode_revision(raw: bytes, cause: int, old: bytes) -> bytes:
    """Build a row of ``REVISIONS``, the inverse of ``decode_revision``."""
    return REVISION_HEAD.pack(REVISION_VERSION, cause, revision_sum(raw, cause, len(old))) + old


def revision_size(old: bytes) -> int:
    """Return the size of a revision that holds the record ``old``."""
    return REVISION_HEAD.size + len(old)


def decode_revision(raw: bytes, record: bytes) -> Revision:
    """Decode a row of ``REVISIONS``.

    Raises:
        CorruptLog: The revision is corrupt or has an unknown version.
    """
    if len(record) < REVISION_HEAD.size or record[0] != REVISION_VERSION:
        raise CorruptLog(f"the revision {raw!r} has an unknown format")
    _, cause, checksum = REVISION_HEAD.unpack_from(record)
    if checksum != revision_sum(raw, cause, len(record) - REVISION_HEAD.size):
        raise CorruptLog(f"the revision {raw!r} does not match its checksum")
    return named(Revision, (cause & ~PURGED, record[_REVISION_BYTES:], cause >= PURGED, b""))


def revision_sum(raw: bytes, cause: int, size: int) -> int:
    """Return the checksum of a revision with an old record of ``size`` bytes."""
    return crc32(raw, (size << 8 | cause) & 0xFFFFFFFF)


def stamp_key(index: int) -> bytes:
    """Return the raw key of ``STAMPS`` for an entry."""
    return STAMPS + _ORDER.pack(index)


def encode_stamp_row(raw: bytes, stamp: bytes) -> bytes:
    """Build a row of ``STAMPS``, the inverse of ``decode_stamp_row``."""
    return _STAMP_HEAD.pack(STAMP_VERSION, crc32(raw + stamp)) + stamp


def decode_stamp_row(raw: bytes, row: bytes) -> bytes:
    """Return the encoded stamp in a row of ``STAMPS``.

    Raises:
        CorruptLog: The row is corrupt or has an unknown version.
    """
    stamp = row[_STAMP_HEAD.size :]
    if row != encode_stamp_row(raw, stamp):
        raise CorruptLog(f"the stamp {raw!r} is corrupt or has an unknown format")
    return stamp


def parse_stamp(stamp: bytes) -> Stamp | None:
    """Decode a stamp. Return None if it is empty."""
    if not stamp:
        return None
    author, _, name = stamp[STAMP_TIME.size :].partition(NAME_SEPARATOR)
    time_us = STAMP_TIME.unpack_from(stamp)[0]
    return named(
        Stamp, (time_us, author.decode("utf-8", "replace"), name.decode("utf-8", "ignore"))
    )
