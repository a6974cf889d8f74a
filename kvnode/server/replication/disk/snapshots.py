"""Stores a snapshot that is received from the leader.

A snapshot is written chunk by chunk under a temporary name, and is renamed when it is complete and
synced (RC-9). At most one complete and one incomplete snapshot exist. Every chunk has a checksum, and a
hash covers all chunks (RC-36).

    file     ::= magic(8) header chunk* trailer
    header   ::= bytes(4) crc(4) JSON of the meta
    chunk    ::= bytes(4) crc(4) data              -- bytes > 0
    trailer  ::= 0(4) crc(4) chunks(8) data bytes(8) sha256(32)
"""

import hashlib
import json
from collections.abc import Iterator
from contextlib import closing
from struct import Struct
from zlib import crc32

from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.raft.types import Index, LogId, Membership, SnapshotMeta, Term
from kvnode.server.replication.disk.atomic_file import TEMPORARY
from kvnode.server.replication.disk.files import File, FileSystem

CHUNK_BYTES_MAX = 64 << 20
"""The maximum size of a chunk. A larger size on disk indicates corruption."""

_MAGIC = b"kvnodsnp"
_PART = Struct("<II")
_TRAILER = Struct("<QQ32s")
_NAME = "received.snapshot"
_FORMAT = 1


class FileSnapshotStore:
    """Implements ``ports.SnapshotStore`` in a directory. One thread may use it at a time."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        """Create the directory if it is missing, and delete an incomplete snapshot in it."""
        if not fs.exists(directory):
            fs.mkdir(directory)
            fs.sync_dir(directory.rpartition("/")[0])
        self._fs = fs
        self._directory = directory
        self._path = f"{directory}/{_NAME}"
        self._writer: FileSnapshotWriter | None = None
        fs.unlink(self._path + TEMPORARY)

    def begin(self, meta: SnapshotMeta) -> FileSnapshotWriter:
        """Start to write a snapshot, and abort the one that is being written."""
        if self._writer is not None:
            self._writer.abort()
        self._writer = FileSnapshotWriter(self._fs, self._directory, self._path, meta)
        return self._writer

    def complete(self) -> tuple[SnapshotMeta, str] | None:
        """Verify the complete snapshot, and return its metadata and its handle; None if there is none.

        Raises:
            CorruptLog: The snapshot is corrupt.
        """
        if not self._fs.exists(self._path):
            return None
        # the process that renamed it may have died before syncing
        self._fs.sync_dir(self._directory)
        with closing(self._fs.open(self._path)) as file:
            reader = _CheckedReader(file)
            for _ in reader.chunks():
                pass
            return reader.meta, self._path

    def read(self, handle: str) -> Iterator[bytes]:
        """Yield the chunks of a snapshot, verifying each of them and finally the trailer."""
        with closing(self._fs.open(handle)) as file:
            yield from _CheckedReader(file).chunks()

    def discard(self) -> None:
        """Delete the complete snapshot durably, if there is one."""
        if self._fs.exists(self._path):
            self._fs.unlink(self._path)
            self._fs.sync_dir(self._directory)


class FileSnapshotWriter:
    """Implements ``ports.SnapshotWriter`` for one snapshot that is being received."""

    def __init__(self, fs: FileSystem, directory: str, path: str, meta: SnapshotMeta) -> None:
        """Create the temporary file and write its header."""
        self._fs = fs
        self._directory = directory
        self._path = path
        self._temporary = path + TEMPORARY
        fs.unlink(self._temporary)
        self._file: File | None = fs.create(self._temporary)
        self._offset = 0
        self._chunks = 0
        self._data_bytes = 0
        self._hash = hashlib.sha256()
        self._put(_MAGIC)
        self._part(_encode_meta(meta))

    def write(self, chunk: bytes) -> None:
        """Append a chunk. An empty chunk is ignored.

        Raises:
            DiskFull: The volume is full. The caller aborts this snapshot; other data is unaffected.
        """
        if len(chunk) > CHUNK_BYTES_MAX:
            raise InvariantBroken(f"a snapshot chunk of {len(chunk)} bytes is too large")
        if chunk:
            self._part(chunk)
            self._chunks += 1
            self._data_bytes += len(chunk)
            self._hash.update(chunk)

    def commit(self) -> None:
        """Write the trailer, sync the file, and rename it durably."""
        body = _TRAILER.pack(self._chunks, self._data_bytes, self._hash.digest())
        file = self._put(_PART.pack(0, crc32(body)) + body)
        file.sync()
        file.close()
        self._file = None
        self._fs.rename(self._temporary, self._path)
        self._fs.sync_dir(self._directory)

    def abort(self) -> None:
        """Delete the temporary file, unless the snapshot was committed."""
        if self._file is not None:
            self._file.close()
            self._file = None
            self._fs.unlink(self._temporary)

    def _part(self, data: bytes) -> None:
        self._put(_PART.pack(len(data), crc32(data)) + data)

    def _put(self, data: bytes) -> File:
        if self._file is None:
            raise InvariantBroken("the snapshot was already committed or aborted")
        self._file.pwrite(data, self._offset)
        self._offset += len(data)
        return self._file


class _CheckedReader:
    """Reads a snapshot file, checking every byte of it."""

    def __init__(self, file: File) -> None:
        self._path = file.path
        self._file = file
        self._offset = 0
        self.meta = self._read_meta()

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks, then check the trailer."""
        count = total = 0
        running = hashlib.sha256()
        while True:
            at = self._offset
            size, checksum = _PART.unpack(self._take(_PART.size))
            if size == 0:
                break
            data = self._checked(size, checksum, at)
            count += 1
            total += size
            running.update(data)
            yield data
        body = self._checked(_TRAILER.size, checksum, at)
        if _TRAILER.unpack(body) != (count, total, running.digest()):
            raise CorruptLog(f"{self._path}: the chunks do not match the hash in the trailer")
        if self._file.size() != self._offset:
            raise CorruptLog(f"{self._path}: unexpected data after the trailer, at {self._offset}")

    def _read_meta(self) -> SnapshotMeta:
        if self._take(len(_MAGIC)) != _MAGIC:
            raise CorruptLog(f"{self._path}: not a snapshot: wrong magic number")
        at = self._offset
        size, checksum = _PART.unpack(self._take(_PART.size))
        data = self._checked(size, checksum, at)
        try:
            return _decode_meta(data)
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise CorruptLog(
                f"{self._path}: not a snapshot of format {_FORMAT}: {error}"
            ) from error

    def _checked(self, size: int, checksum: int, at: int) -> bytes:
        if size > CHUNK_BYTES_MAX:
            raise CorruptLog(f"{self._path}: the chunk at offset {at} has an impossible length")
        data = self._take(size)
        if crc32(data) != checksum:
            raise CorruptLog(f"{self._path}: the chunk at offset {at} has a bad checksum (RC-71)")
        return data

    def _take(self, size: int) -> bytes:
        data = self._file.pread(size, self._offset)
        if len(data) < size:
            raise CorruptLog(
                f"{self._path}: ends at {self._offset + len(data)}, inside a chunk (RC-73)"
            )
        self._offset += size
        return data


def _encode_meta(meta: SnapshotMeta) -> bytes:
    value = {
        "format": _FORMAT,
        "index": meta.last.index,
        "term": meta.last.term,
        "membership": meta.membership.encode().decode(),
    }
    return json.dumps(value).encode()


def _decode_meta(data: bytes) -> SnapshotMeta:
    value = json.loads(data)
    if value["format"] != _FORMAT:
        raise ValueError(f"format {value['format']}")
    index, term, membership = value["index"], value["term"], value["membership"]
    if type(index) is not int or type(term) is not int or not isinstance(membership, str):
        raise TypeError("a field has the wrong type")
    last = LogId(Index(index), Term(term))
    return SnapshotMeta(last, Membership.decode(membership.encode()))
