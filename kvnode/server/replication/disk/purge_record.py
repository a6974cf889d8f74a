"""The file that records a node's pending purges, so that they survive a restart (RC-84).

It holds a checksum and the common prefix of the purged keys.
"""

from contextlib import closing
from typing import Final
from zlib import crc32

from kvnode.server.replication.disk.atomic_file import write_atomically
from kvnode.server.replication.disk.files import FileSystem

RECORD_NAME: Final = "pending-purges"
_CHECKSUM_BYTES: Final = 4
_PREFIX_BYTES_MAX: Final = 256
"""A longer prefix is truncated, which only widens the range that is rewritten."""


def read_purge_record(fs: FileSystem, directory: str) -> bytes | None:
    """Return the recorded prefix, or None if no purge is pending. A corrupt record covers all keys."""
    path = f"{directory}/{RECORD_NAME}"
    if not fs.exists(path):
        return None
    with closing(fs.open(path)) as file:
        data = file.pread(_CHECKSUM_BYTES + _PREFIX_BYTES_MAX, 0)
    prefix = data[_CHECKSUM_BYTES:]
    return prefix if data == _encode(prefix) else b""


def write_purge_record(fs: FileSystem, directory: str, prefix: bytes) -> None:
    """Replace the record durably. Raises the errors of ``write_atomically``."""
    write_atomically(fs, directory, RECORD_NAME, _encode(prefix[:_PREFIX_BYTES_MAX]))


def remove_purge_record(fs: FileSystem, directory: str) -> None:
    """Delete the record without a sync. If a crash brings it back, the work is only repeated."""
    fs.unlink(f"{directory}/{RECORD_NAME}")


def _encode(prefix: bytes) -> bytes:
    return crc32(prefix).to_bytes(_CHECKSUM_BYTES, "little") + prefix
