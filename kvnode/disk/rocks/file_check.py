"""Checks RocksDB's manifest and write-ahead logs before RocksDB reads them.

One flipped bit can make RocksDB 9.8 loop forever and block the whole process. If a record has a type
that is reserved for recycled files but the earlier records do not, RocksDB rejects it and reads it
again instead of skipping it (facebook/rocksdb#13333). kvnode never recycles files, so such a record is
corruption and can be detected in advance (RC-71).

Format: https://github.com/facebook/rocksdb/wiki/Write-Ahead-Log-File-Format
"""

from __future__ import annotations

from pathlib import Path
from struct import Struct
from typing import Final

from kvnode.errors import CorruptLog

_BLOCK_BYTES: Final = 32 * 1024
_HEADER: Final = Struct("<IHB")  # masked checksum, bytes of payload, type
_TYPE_MAX: Final = 4
"""Types 0 to 4 are zero, full, first, middle and last. Higher types are for recycled or compressed
files.
"""
_MASK_DELTA: Final = 0xA282EAD8


def check_records(directory: Path) -> None:
    """Raise ``CorruptLog`` if a file of a closed engine would make RocksDB loop forever.

    Other corruption is left to RocksDB. Read errors are raised as ``OSError``.
    """
    for path in (*directory.glob("MANIFEST-*"), *directory.glob("*.log")):
        with path.open("rb") as file:
            offset = 0
            while block := file.read(_BLOCK_BYTES):
                at = _find_invalid_type(block)
                if at is not None:
                    raise CorruptLog(f"{path}: the record at {offset + at} has an invalid type")
                offset += len(block)


def _find_invalid_type(block: bytes) -> int | None:
    """Return the offset of a record with an invalid type that RocksDB would reach, or None."""
    at = 0
    while at + _HEADER.size <= len(block):
        _, size, kind = _HEADER.unpack_from(block, at)
        if kind > _TYPE_MAX:
            return at if _is_valid_until(block, at) else None
        if not size and not kind:
            return None  # the rest is empty
        at += _HEADER.size + size
    return None


def _is_valid_until(block: bytes, end: int) -> bool:
    """Return whether all records before ``end`` are valid.

    RocksDB skips the rest of a block after a bad record. After a torn write, those bytes may look like
    anything.
    """
    at = 0
    while at < end:
        checksum, size, _ = _HEADER.unpack_from(block, at)
        content = block[at + _HEADER.size - 1 : at + _HEADER.size + size]  # with the type
        if _masked(_crc32c(content)) != checksum:
            return False
        at += _HEADER.size + size
    return True


def _masked(crc: int) -> int:
    return ((crc >> 15 | crc << 17) + _MASK_DELTA) & 0xFFFFFFFF


def _crc32c(data: bytes) -> int:
    """Compute CRC-32C (RFC 3720, appendix B.4). Slow, but used for at most one block of a corrupt file."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
