"""The outer layers of an archive: gzip, tar, ``meta.json`` and ``SHA256SUMS``.

The tar is written and read header by header, because Python's ``tarfile`` pads files to 10 KiB, which
Consul rejects, and because its reader accepts many entry types that an archive must not contain.
"""

import base64
import gzip
import hashlib
import io
import json
import re
import tarfile
import zlib
from collections.abc import Callable, Generator, Iterable
from typing import IO, Any, Final, NamedTuple, cast

import msgpack
from isal import igzip, isal_zlib

from kvnode.errors import BadArchive, InvariantBroken
from kvnode.server.api.backup.encryption import START_BYTES, is_encrypted

META: Final = "meta.json"
STATE: Final = "state.bin"
SUMS: Final = "SHA256SUMS"
META_BYTES_MAX: Final = 1 << 20
SUMS_BYTES_MAX: Final = 64 << 10
PADDING_BYTES_MAX: Final = 1 << 20
"""The number of zero bytes that are accepted after the end of the tar, because other tools pad it."""
READ_BYTES: Final = 256 << 10
GZIP_LEVEL: Final = 2
"""On ISA-L's scale of 0 to 3. It is about ten times as fast as zlib's level 5, and its output is 6 %
larger.
"""
_FILE: Final = "failed to read snapshot file"
_READING: Final = f"{_FILE}: failed reading snapshot"
_STAGES: Final = {
    META: f"{_FILE}: failed to read snapshot metadata",
    STATE: f"{_FILE}: failed to read or write snapshot data",
    SUMS: f"{_FILE}: failed to read snapshot hashes",
}
_INTEGRITY: Final = f"{_FILE}: failed checking integrity of snapshot:"
"""The error messages match Consul's, where Consul has one."""
_ISAL_ERROR: Final = cast("type[Exception]", isal_zlib.error)
"""Its stub declares an instance instead of a class."""
_BLOCK: Final = 512
_END: Final = bytes(2 * _BLOCK)


class ArchiveMeta(NamedTuple):
    """The content of ``meta.json``."""

    snapshot_id: str
    """``<term>-<index>-<milliseconds since the epoch>``."""
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    term: int
    servers: tuple[tuple[str, str, bool], ...]
    """The ID, the address and the voting right of each member."""
    size: int
    """The size of ``state.bin`` in bytes, as stated in ``meta.json``. It is not verified."""
    version: int = 1

    @property
    def saved_at(self) -> float | None:
        """The Unix time in the ID, or None if it has none."""
        found = re.search(r"-([0-9]{13})$", self.snapshot_id)
        return int(found[1]) / 1000 if found else None


class Container(NamedTuple):
    """An archive whose checksums have been verified."""

    meta: ArchiveMeta
    state: IO[bytes]
    """``state.bin``, read-only. It is decompressed on demand, so the archive must stay open."""
    size: int
    """The actual size of ``state.bin`` in bytes."""


# --- writing ----------------------------------------------------------------------------------


def write_container(meta: ArchiveMeta, state: Iterable[bytes]) -> Generator[bytes]:
    """Yield the archive in chunks of about ``READ_BYTES`` or less; some chunks are empty.

    Args:
        meta: Its ``size`` is the length of ``state``, which the tar header states before the content.
        state: The chunks of ``state.bin``.

    Raises:
        InvariantBroken: ``state`` has another length. The archive is left incomplete.
    """
    document = _encode_meta(meta)
    # The gzip header has no timestamp, so two archives of one state are equal.
    packer = isal_zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
    yield packer.compress(_header(META, len(document)) + _padded(document))
    yield packer.compress(_header(STATE, meta.size))
    digest = hashlib.sha256()
    size = 0
    for chunk in state:
        digest.update(chunk)
        size += len(chunk)
        for start in range(0, len(chunk), READ_BYTES):
            yield packer.compress(chunk[start : start + READ_BYTES])
    if size != meta.size:
        raise InvariantBroken(f"state.bin has {size} bytes, but its header states {meta.size}")
    sums = (
        f"{hashlib.sha256(document).hexdigest()}  {META}\n{digest.hexdigest()}  {STATE}\n".encode()
    )
    rest = bytes(-size % _BLOCK) + _header(SUMS, len(sums)) + _padded(sums)
    # Exactly two empty blocks: Consul rejects a tar that is padded any further.
    yield packer.compress(rest + _END) + packer.flush()


def _encode_meta(meta: ArchiveMeta) -> bytes:
    peers = msgpack.packb([address for _, address, _ in meta.servers], use_bin_type=False)
    value = {
        "Version": meta.version,
        "ID": meta.snapshot_id,
        "Index": meta.index,
        "Term": meta.term,
        "Peers": base64.b64encode(peers).decode(),
        "Configuration": {
            "Servers": [
                {"Suffrage": 0 if voter else 1, "ID": name, "Address": address}
                for name, address, voter in meta.servers
            ]
        },
        "ConfigurationIndex": 1,
        "Size": meta.size,
    }
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"


def _header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.mode = size, 0o600
    # A size of 8 GiB or more does not fit into a USTAR header. The GNU format is widely supported.
    return member.tobuf(tarfile.USTAR_FORMAT if size < 1 << 33 else tarfile.GNU_FORMAT)


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % _BLOCK)


# --- reading ----------------------------------------------------------------------------------


def open_container(
    archive: IO[bytes], scratch: IO[bytes], state_bytes_max: int, checkpoint: Callable[[int], None]
) -> Container:
    """Verify a whole archive, and open its ``state.bin`` without unpacking it to disk.

    Args:
        archive: The file. It must stay open while ``Container.state`` is read.
        scratch: An empty file. ``state.bin`` is unpacked into it only if it is read out of order.
        state_bytes_max: A longer ``state.bin`` is rejected, however well it is compressed.
        checkpoint: Called for each block with the number of bytes that are about to be written to
            ``scratch``, usually 0. It may raise to stop the work.

    Raises:
        BadArchive: The file is not an archive, is corrupt or truncated, or contains other files.
    """
    _check_gzip(archive)
    stream = _Stream(archive, igzip.IGzipFile)
    try:
        meta, start, size = _verify(stream, state_bytes_max, checkpoint)
    except BadArchive:
        if not stream.has_failed:
            raise
        # ISA-L is three times as fast, but it is stricter about the gzip header, and it reads so far ahead
        # that its errors would name the wrong part. zlib therefore decides.
        stream = _Stream(archive, gzip.GzipFile)
        meta, start, size = _verify(stream, state_bytes_max, checkpoint)
    state = _StateFile(stream.reopen, start, size, scratch, checkpoint)
    return Container(meta, cast("IO[bytes]", state), size)


def _verify(
    stream: _Stream, state_bytes_max: int, checkpoint: Callable[[int], None]
) -> tuple[ArchiveMeta, int, int]:
    """Return the content of ``meta.json``, and the position and size of ``state.bin``."""
    small: dict[str, bytes] = {}
    digests: dict[str, str] = {}
    start = size = 0
    while True:
        stream.stage = _READING
        header = stream.take(_BLOCK)
        if header == bytes(_BLOCK):
            break
        name, length = _read_header(header)
        if name in digests:
            raise BadArchive(f'{_FILE}: "{name}" occurs twice')
        stream.stage = _STAGES[name]
        if name == STATE:
            if length > state_bytes_max:
                raise BadArchive(
                    f"{_FILE}: state.bin has {length} bytes, at most {state_bytes_max} are unpacked"
                )
            start, size = stream.position, length
            digests[name] = _digest(stream, length, checkpoint)
        else:
            limit = META_BYTES_MAX if name == META else SUMS_BYTES_MAX
            if length > limit:
                raise BadArchive(f"{_FILE}: {name} has {length} bytes")
            small[name] = stream.take(length)
            digests[name] = hashlib.sha256(small[name]).hexdigest()
        stream.take(-length % _BLOCK)
    stream.finish()
    for name in (META, STATE, SUMS):
        if name not in digests:
            raise BadArchive(f'{_INTEGRITY} file missing for "{name}"')
    _check_sums(small[SUMS], digests)
    return _decode_meta(small[META]), start, size


def _read_header(header: bytes) -> tuple[str, int]:
    try:
        member = tarfile.TarInfo.frombuf(header, "utf-8", "replace")
    except (tarfile.TarError, ValueError) as error:
        raise BadArchive(f"{_READING}: archive/tar: invalid tar header") from error
    if not member.isreg() or member.name not in (META, STATE, SUMS):
        shown = json.dumps(member.name[:100])
        raise BadArchive(f"{_FILE}: unexpected file {shown} in snapshot")
    if member.size < 0:
        raise BadArchive(f"{_READING}: archive/tar: invalid tar header")
    return member.name, member.size


def _digest(stream: _Stream, length: int, checkpoint: Callable[[int], None]) -> str:
    running = hashlib.sha256()
    for done in range(0, length, READ_BYTES):
        checkpoint(0)
        running.update(stream.take(min(READ_BYTES, length - done)))
    return running.hexdigest()


def _check_sums(sums: bytes, digests: dict[str, str]) -> None:
    listed: dict[str, str] = {}
    for line in sums.decode("utf-8", "replace").splitlines():
        digest, separator, name = line.partition("  ")
        if not separator:
            raise BadArchive(f"{_INTEGRITY} SHA256SUMS is not readable")
        if name not in (META, STATE):
            raise BadArchive(f"{_INTEGRITY} list missing hash for {json.dumps(name[:100])}")
        listed[name] = digest.strip().lower()
    for name in (META, STATE):
        if name not in listed:
            raise BadArchive(f'{_INTEGRITY} file missing for "{name}"')
        if listed[name] != digests[name]:
            raise BadArchive(f'{_INTEGRITY} hash check failed for "{name}"')


def _decode_meta(document: bytes) -> ArchiveMeta:
    try:
        value = json.loads(document)
        if not isinstance(value, dict):
            raise TypeError("it is not a JSON object")  # noqa: TRY301  # the except clause builds the message
        version = _number(value, "Version")
        if version != 1:
            raise ValueError(f"version {version} is not known")  # noqa: TRY301
        configuration = value.get("Configuration") or {}
        servers = tuple(
            (str(server["ID"]), str(server["Address"]), server.get("Suffrage") == 0)
            for server in configuration.get("Servers") or ()
        )
        return ArchiveMeta(
            str(value.get("ID", "")),
            _number(value, "Index"),
            _number(value, "Term"),
            servers,
            _number(value, "Size"),
            version,
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise BadArchive(f"{_FILE}: failed to decode snapshot metadata: {error}") from error


def _number(value: dict[str, Any], name: str) -> int:
    number = value.get(name, 0)
    if type(number) is not int or not 0 <= number < 1 << 64:
        raise TypeError(f"{name} is not an unsigned 64-bit integer")
    return number


def _check_gzip(archive: IO[bytes]) -> None:
    """Reject a file that is not in gzip format, with the same message as Consul."""
    start = archive.read(START_BYTES)
    archive.seek(0)
    why = "" if start.startswith(b"\x1f\x8b\x08") else "gzip: invalid header"
    if len(start) < 10:
        why = "unexpected EOF" if start else "EOF"
    if is_encrypted(start):
        why += "; the archive is encrypted with age: use kvnode snapshot restore --identity"
    if why:
        raise BadArchive(f"failed to decompress snapshot: {why}")


def _describe(error: Exception) -> str:
    """Return Consul's message for an error of the decompressor."""
    if isinstance(error, gzip.BadGzipFile):
        is_checksum = "CRC" in str(error) or "length" in str(error)
        return "gzip: invalid checksum" if is_checksum else "gzip: invalid header"
    return "unexpected EOF" if isinstance(error, EOFError) else str(error)


class _Stream:
    """Decompresses the archive in blocks of limited size."""

    def __init__(self, archive: IO[bytes], reader: type[gzip.GzipFile]) -> None:
        archive.seek(0)
        self._archive, self._reader = archive, reader
        self._file = reader(fileobj=archive, mode="rb")
        self.has_failed = False
        """Whether the decompressor has raised an error."""
        self.stage = _READING
        """The part that is being read, for error messages."""
        self.position = 0
        """The number of decompressed bytes that were read."""

    def reopen(self) -> _Stream:
        """Return a new stream from the start of the archive, with the same decompressor."""
        return _Stream(self._archive, self._reader)

    def read(self, size: int) -> bytes:
        """Return ``size`` bytes, or fewer at the end of the archive."""
        try:
            data = self._file.read(size)
        except (EOFError, zlib.error, _ISAL_ERROR, OSError) as error:
            self.has_failed = True
            raise BadArchive(f"{self.stage}: {_describe(error)}") from error
        self.position += len(data)
        return data

    def take(self, size: int) -> bytes:
        """Return exactly ``size`` bytes."""
        data = self.read(size)
        if len(data) < size:
            raise BadArchive(f"{self.stage}: unexpected EOF")
        return data

    def finish(self) -> None:
        """Check that only a little padding follows."""
        left = PADDING_BYTES_MAX
        while data := self.read(min(READ_BYTES, left + 1)):
            left -= len(data)
            if left < 0 or data.count(0) != len(data):
                raise BadArchive(f"{_FILE}: unexpected data after the end of the archive")


class _StateFile(io.BufferedIOBase):
    """``state.bin`` of a verified archive, as a read-only file that takes no disk space.

    Sequential passes decompress the archive again. Any other access pattern would cost one pass per read,
    so the first seek into the middle unpacks the file into ``scratch``.
    """

    def __init__(
        self,
        open_stream: Callable[[], _Stream],
        start: int,
        size: int,
        scratch: IO[bytes],
        checkpoint: Callable[[int], None],
    ) -> None:
        self._open_stream = open_stream
        self._start = start
        self._size = size
        self._scratch = scratch
        self._checkpoint = checkpoint
        self._position = 0
        self._stream: _Stream | None = None
        self._is_unpacked = False

    def read(self, size: int | None = -1, /) -> bytes:
        """Return ``size`` bytes, or fewer at the end of the file; a negative size reads to the end."""
        left = max(0, self._size - self._position)
        size = left if size is None or size < 0 else min(size, left)
        self._checkpoint(0)
        self._position += size
        if self._is_unpacked:
            return self._scratch.read(size)
        if self._stream is None:
            self._stream = self._rewound()
        return self._stream.take(size)

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        """Move to an absolute position."""
        assert whence == io.SEEK_SET
        if offset and offset != self._position and not self._is_unpacked:
            self._unpack()
        if self._is_unpacked:
            self._scratch.seek(offset)
        elif not offset:
            self._stream = None
        self._position = offset
        return offset

    def tell(self) -> int:
        """Return the position."""
        return self._position

    def _rewound(self) -> _Stream:
        stream = self._open_stream()
        stream.take(self._start)
        return stream

    def _unpack(self) -> None:
        stream = self._rewound()
        for done in range(0, self._size, READ_BYTES):
            block = stream.take(min(READ_BYTES, self._size - done))
            self._checkpoint(len(block))
            self._scratch.write(block)
        self._is_unpacked = True
