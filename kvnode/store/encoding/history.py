"""The encoding of the change history (see ``commands.history``). Each change has two rows.

The row ordered by index is small, so that trims and feeds of a few keys need not read values. The row
ordered by key, the *revision*, holds the previous record, so that one scan reads a key's history.
"""

from __future__ import annotations

from struct import Struct
from typing import Final
from zlib import crc32

from kvnode.errors import CorruptLog
from kvnode.store.encoding.records import CHANGES, REVISIONS

REVISION_VERSION: Final = 1
REVISION_HEAD: Final = Struct("<BBI")
"""Version, cause and checksum. The key's previous record follows, if there was one. That record has its
own mark, so the checksum covers only the raw key, the cause and the record's length.
"""
CHANGE_OVERHEAD: Final = 8
"""Bytes counted for two length fields in each change (see ``change_bytes``)."""
INDEX_MAX: Final = (1 << 64) - 1

_SIZE: Final = Struct("<I")
_WIDTH: Final = Struct(">I")
_ORDER: Final = Struct(">Q")


def change_key(index: int, key: bytes) -> bytes:
    """Return the raw key of ``CHANGES`` for a key that changed at ``index``."""
    return CHANGES + _ORDER.pack(index) + key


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


def decode_change(raw: bytes, record: bytes) -> int:
    """Return the revision size that a row of ``CHANGES`` holds.

    Raises:
        CorruptLog: The row has the wrong length.
    """
    if len(record) != _SIZE.size:
        raise CorruptLog(f"the change {raw!r} has an unknown format")
    size: int = _SIZE.unpack(record)[0]
    return size


def change_bytes(raw: bytes, size: int) -> int:
    """Return the bytes that a change counts toward the history limit. ``size`` is that of its revision."""
    return 2 * len(raw) + size + CHANGE_OVERHEAD


def revision_key(key: bytes, index: int) -> bytes:
    """Return the raw key of ``REVISIONS`` for a key that changed at ``index``.

    The key is prefixed with its length, which keeps all rows of one key adjacent.
    """
    return b"%b%b%b%b" % (REVISIONS, _WIDTH.pack(len(key)), key, _ORDER.pack(index))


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


def decode_revision(raw: bytes, record: bytes) -> tuple[int, bytes]:
    """Return the cause of a change and the key's previous record, which is empty for a new key.

    Raises:
        CorruptLog: The revision is corrupt or has an unknown version.
    """
    if len(record) < REVISION_HEAD.size or record[0] != REVISION_VERSION:
        raise CorruptLog(f"the revision {raw!r} has an unknown format")
    _, cause, checksum = REVISION_HEAD.unpack_from(record)
    if checksum != revision_sum(raw, cause, len(record) - REVISION_HEAD.size):
        raise CorruptLog(f"the revision {raw!r} does not match its checksum")
    return cause, record[REVISION_HEAD.size :]


def revision_sum(raw: bytes, cause: int, size: int) -> int:
    """Return the checksum of a revision with an old record of ``size`` bytes."""
    return crc32(raw, (size << 8 | cause) & 0xFFFFFFFF)
