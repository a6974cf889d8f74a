"""The ``base`` file, which records where the log starts.

It holds the ID of the entry before the first one, the membership at that entry, and the first live
segment. Replacing this file makes ``compact`` and ``reset`` atomic (RC-37): from then on, every segment
below ``first_sequence`` is obsolete, even if it has not been deleted yet.
"""

from struct import Struct
from typing import NamedTuple
from zlib import crc32

from kvnode.errors import CorruptLog
from kvnode.server.core.raft.types import Index, LogId, Membership, Term
from kvnode.server.replication.disk.atomic_file import read_bounded, write_atomically
from kvnode.server.replication.disk.files import FileSystem
from kvnode.server.replication.ports import LogBase

BASE_NAME = "base"
BASE_BYTES_MAX = 16 << 20

_HEADER = Struct("<8sIIQQQI")  # magic, format, crc, first sequence, index, term, membership bytes
_MAGIC = b"kvnodbas"
_FORMAT = 1


class BaseRecord(NamedTuple):
    """Content of the base file."""

    base: LogBase
    first_sequence: int
    """The sequence number of the first live segment. That segment exists, and earlier ones are obsolete."""


def encode_base(record: BaseRecord) -> bytes:
    """Encode the base file. The checksum covers all other bytes."""
    membership = record.base.membership.encode()
    last = record.base.last
    fields = (record.first_sequence, last.index, last.term, len(membership))
    blank = _HEADER.pack(_MAGIC, _FORMAT, 0, *fields) + membership
    return _HEADER.pack(_MAGIC, _FORMAT, crc32(blank), *fields) + membership


def decode_base(data: bytes, path: str) -> BaseRecord:
    """Decode the base file.

    Raises:
        CorruptLog: The file is corrupt or has an unknown format.
    """
    if len(data) < _HEADER.size:
        raise CorruptLog(f"{path}: the file ends inside its header, at {len(data)} bytes")
    magic, version, checksum, sequence, index, term, size = _HEADER.unpack_from(data)
    membership = data[_HEADER.size :]
    blank = _HEADER.pack(magic, version, 0, sequence, index, term, size) + membership
    if magic != _MAGIC or crc32(blank) != checksum or len(membership) != size:
        raise CorruptLog(f"{path}: corrupt (checksum mismatch)")
    if version != _FORMAT:
        raise CorruptLog(f"{path}: format {version}; this version reads {_FORMAT}")
    try:
        base = LogBase(LogId(Index(index), Term(term)), Membership.decode(membership))
    except ValueError as error:
        raise CorruptLog(f"{path}: {error}") from error
    return BaseRecord(base, sequence)


def write_base(fs: FileSystem, directory: str, record: BaseRecord) -> None:
    """Replace the base file, durably and atomically."""
    write_atomically(fs, directory, BASE_NAME, encode_base(record))


def read_base(fs: FileSystem, directory: str) -> BaseRecord:
    """Read the base file.

    Raises:
        CorruptLog: The file is missing or corrupt. Every log directory has one (RC-50).
    """
    path = f"{directory}/{BASE_NAME}"
    if not fs.exists(path):
        raise CorruptLog(f"{path}: missing, but {directory} holds a log")
    return decode_base(read_bounded(fs, path, BASE_BYTES_MAX), path)
