"""The binary format of a log segment. This module does no I/O.

A segment is a one-sector header, then frames, then zeros up to the size stated in the header.

    segment  ::= header(512) frame* zeros
    frame    ::= frame header (32) payload padding        -- a multiple of 32 bytes
    payload  ::= (entry header (16) data)*                -- indexes count up from ``first_index``

Each frame is written with one ``pwrite`` and synced before the next one is written. So only the last
frame of the log can be incomplete after a crash, and it was never reported as durable. Three rules let
``scan`` distinguish such a torn frame from corruption (RC-71):

- Frames start at multiples of 32, so a frame header lies within one 512-byte sector, which a disk writes
  completely or not at all.
- A new segment holds only zeros, and segments are not reused. So a sector that was not written before a
  crash reads as zeros.
- No sector of a written frame is all zeros, or one bit away from that: a frame starts with a magic number and
  ends in at least 8 bytes of ones, and a payload with a long run of zeros is masked. So a sector of zeros
  inside a frame was never written.

Checksums are ``crc32``. A frame header's checksum is seeded with the segment's checksum and the frame's
offset, so a frame at the wrong position is invalid.
"""

import hashlib
from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from isal.isal_zlib import crc32

from kvnode.errors import CorruptLog
from kvnode.server.core.raft.types import Entry, EntryKind, Index, Term
from kvnode.server.replication.disk.files import SECTOR

FORMAT = 1
"""The version of the segment format."""

ALIGN: Final = 32
FRAME_HEADER_BYTES: Final = 32
ENTRY_HEADER_BYTES: Final = 16
SEAL_BYTES: Final = FRAME_HEADER_BYTES + ALIGN
"""The space reserved at the end of a segment for the frame that closes it."""
ENTRY_BYTES_MAX = 64 << 20
"""The size limit of one entry's data. Requests have much lower limits, so a longer entry is corrupt."""

_SEGMENT = Struct("<8sIIQQQ")  # magic, format, 0, sequence, first index, size in bytes
_SEGMENT_MAGIC = b"kvnodlog"
_CRC: Final = Struct("<I")
_FRAME: Final = Struct(
    "<HBBIIQII"
)  # magic, type, flags, payload bytes, count, first index, body crc, 0
_FRAME_MAGIC: Final = 0x4B76
_FRAME_MAGIC_BYTES = _FRAME_MAGIC.to_bytes(2, "little")
_ENTRY: Final = Struct("<QIB3x")  # term, data bytes, kind
_PADDING: Final = b"\xff" * (ALIGN + 8)
_PADDING_MIN: Final = 8
_MASKED: Final = 1
_ZERO_RUN: Final = bytes(128)
_KINDS = {int(kind): kind for kind in EntryKind}

assert _SEGMENT.size < SECTOR - _CRC.size
assert _CRC.size + _FRAME.size == FRAME_HEADER_BYTES == ALIGN
assert _ENTRY.size == ENTRY_HEADER_BYTES


class FrameType(IntEnum):
    """The type of a frame. These numbers are stored on disk; never reuse one."""

    ENTRIES = 1
    SEAL = 2
    """The last frame of a segment. The log continues in the next segment, which already exists."""


class SegmentHeader(NamedTuple):
    """The first sector of a segment."""

    sequence: int
    """The segment's number. Numbers start at 1, are consecutive and are never reused."""
    first_index: Index
    """The next log index at the time the segment was created. Informational only."""
    size: int
    """Length of the file in bytes, header included."""

    def encode(self) -> bytes:
        """Encode the header as one sector, with the checksum in its last four bytes."""
        body = _SEGMENT.pack(
            _SEGMENT_MAGIC, FORMAT, 0, self.sequence, self.first_index, self.size
        ).ljust(SECTOR - _CRC.size, b"\0")
        return body + _CRC.pack(crc32(body))

    @property
    def seed(self) -> int:
        """The seed for the checksums of this segment's frames, which is the header's own checksum.

        The ``crc32`` of the whole sector would not work: it is the same for all data that ends in its
        own checksum.
        """
        return int(_CRC.unpack(self.encode()[-_CRC.size :])[0])

    @staticmethod
    def decode(sector: bytes, path: str) -> SegmentHeader:
        """Decode a segment header.

        Raises:
            CorruptLog: The header is corrupt or has an unknown format.
        """
        if len(sector) < SECTOR:
            raise CorruptLog(f"{path}: the file ends inside its header, at {len(sector)} bytes")
        body = sector[: SECTOR - _CRC.size]
        (checksum,) = _CRC.unpack(sector[SECTOR - _CRC.size : SECTOR])
        magic, version, zero, sequence, first_index, size = _SEGMENT.unpack_from(body)
        if magic != _SEGMENT_MAGIC or crc32(body) != checksum or zero:
            raise CorruptLog(f"{path}: the segment header at offset 0 is corrupt")
        if version != FORMAT:
            raise CorruptLog(f"{path}: log format {version}; this version reads {FORMAT}")
        return SegmentHeader(sequence, Index(first_index), size)


class LogEnd(NamedTuple):
    """The log position just after a frame. Later positions compare greater, and the end never moves
    back.
    """

    sequence: int
    """The segment's sequence number. 0 is before the first segment."""
    offset: int
    """The offset in the segment, in bytes."""


NOWHERE = LogEnd(0, 0)
"""The position before the first segment."""


class Scan(NamedTuple):
    """The contents of a segment."""

    frames: list[list[Entry]]
    """The entries of each frame. Indexes are contiguous within a frame."""
    last: int
    """The offset of the last complete frame, which may be the seal. Equal to ``end`` if there are no
    frames.
    """
    end: int
    """The offset just after the last complete frame."""
    sealed: bool
    torn: bool
    """Whether an incomplete frame starts at ``end``. It may be discarded if this is the last segment."""


def frame_bytes(data_bytes: int, count: int) -> int:
    """Return the size of a frame whose ``count`` entries hold ``data_bytes`` bytes of data in total."""
    payload = data_bytes + count * ENTRY_HEADER_BYTES
    return FRAME_HEADER_BYTES + payload + _padding_bytes(payload)


def encode_frame(seed: int, offset: int, entries: Sequence[Entry]) -> bytes:
    """Build a frame of one or more contiguous entries, to be written at ``offset`` in a segment."""
    pack = _ENTRY.pack
    parts: list[bytes] = []
    for entry in entries:
        data = entry.data
        parts.append(pack(entry.term, len(data), entry.kind))
        parts.append(data)
    payload = b"".join(parts)
    flags = 0
    if _ZERO_RUN in payload:
        payload = _mask(payload)
        flags = _MASKED
    return _frame(seed, offset, FrameType.ENTRIES, flags, payload, len(entries), entries[0].index)


def encode_seal(seed: int, offset: int, next_index: int) -> bytes:
    """Build the frame that closes a segment."""
    return _frame(seed, offset, FrameType.SEAL, 0, b"", 0, next_index)


def scan(data: bytes, header: SegmentHeader, path: str) -> Scan:
    """Read and verify all frames of a segment.

    Args:
        data: The whole file, with the length that its header states.
        header: The decoded segment header.
        path: The file's path, for error messages.

    Raises:
        CorruptLog: The segment has a defect that a crash during the last frame's write cannot explain.
    """
    seed = header.seed
    frames: list[list[Entry]] = []
    at = last = SECTOR
    while at + FRAME_HEADER_BYTES <= len(data):
        fields = _read_header(data, at, seed)
        if fields is None:
            return _end_of_frames(data, last, at, seed, frames, path)
        frame_type, flags, length, count, first_index, checksum = fields
        stop = at + FRAME_HEADER_BYTES + length + _padding_bytes(length)
        if stop > len(data):
            raise CorruptLog(f"{path}: the frame at offset {at} extends past the end of the file")
        body = data[at + FRAME_HEADER_BYTES : stop]
        if crc32(body) != checksum:
            if _has_lost_sector(data, at, stop) and _is_zero(data, stop):
                return Scan(frames, last, at, sealed=False, torn=True)
            raise CorruptLog(f"{path}: the frame at offset {at} has a bad checksum")
        if frame_type == FrameType.SEAL:
            return Scan(frames, at, stop, sealed=True, torn=False)
        if frame_type != FrameType.ENTRIES or flags & ~_MASKED:
            raise CorruptLog(f"{path}: the frame at offset {at} has the unknown type {frame_type}")
        payload = body[:length]
        if flags & _MASKED:
            payload = _mask(payload)
        frames.append(_decode_entries(payload, first_index, count, f"{path}: offset {at}"))
        last, at = at, stop
    return Scan(frames, last, at, sealed=False, torn=False)


def verify_frames(data: bytes, offset: int, seed: int, path: str) -> int:
    """Verify the synced frames that were read at ``offset``, and return the size of the complete ones.

    Raises:
        CorruptLog: A checksum does not match.
    """
    at = 0
    while at + FRAME_HEADER_BYTES <= len(data):
        body = at + FRAME_HEADER_BYTES
        fields = _read_header(data[at:body], 0, seed ^ (offset + at))
        if fields is None:
            raise CorruptLog(f"{path}: the frame header at offset {offset + at} is corrupt")
        _, _, length, _, _, checksum = fields
        stop = body + length + _padding_bytes(length)
        if stop > len(data):
            break
        if crc32(data[body:stop]) != checksum:
            raise CorruptLog(f"{path}: the frame at offset {offset + at} has a bad checksum")
        at = stop
    return at


def _end_of_frames(
    data: bytes, last: int, at: int, seed: int, frames: list[list[Entry]], path: str
) -> Scan:
    """Classify the bytes at ``at``, which are not a valid frame header: end of log, torn, or corrupt."""
    if _is_zero(data, at):
        return Scan(frames, last, at, sealed=False, torn=False)
    # A crash loses whole sectors, and a frame header lies within one sector. An unwritten header
    # therefore leaves zeros up to the end of its sector. Anything else was written and later corrupted.
    sector_end = at - at % SECTOR + SECTOR
    if not _is_zero(data, at, sector_end):
        raise CorruptLog(f"{path}: the frame header at offset {at} is corrupt")
    later = _find_header(data, sector_end, seed)
    if later is not None:
        raise CorruptLog(
            f"{path}: no frame at offset {at}, but a later one at offset {later}: "
            f"synced data is missing"
        )
    return Scan(frames, last, at, sealed=False, torn=True)


def _frame(
    seed: int, offset: int, frame_type: int, flags: int, payload: bytes, count: int, first: int
) -> bytes:
    assert offset % ALIGN == 0, "a frame header must lie in one sector"
    padding = _PADDING[: _padding_bytes(len(payload))]
    checksum = crc32(padding, crc32(payload))
    head = _FRAME.pack(_FRAME_MAGIC, frame_type, flags, len(payload), count, first, checksum, 0)
    return b"".join((_CRC.pack(crc32(head, seed ^ offset)), head, payload, padding))


def _read_header(data: bytes, at: int, seed: int) -> tuple[int, int, int, int, int, int] | None:
    """Return (type, flags, payload size, count, first index, body checksum), or None if it is invalid."""
    head = data[at + _CRC.size : at + FRAME_HEADER_BYTES]
    magic, frame_type, flags, length, count, first_index, checksum, _ = _FRAME.unpack(head)
    if magic != _FRAME_MAGIC or _CRC.unpack_from(data, at)[0] != crc32(head, seed ^ at):
        return None
    return frame_type, flags, length, count, first_index, checksum


def _find_header(data: bytes, start: int, seed: int) -> int | None:
    """Return the offset of the first valid frame header at or after the aligned offset ``start``."""
    at = data.find(_FRAME_MAGIC_BYTES, start)
    while at >= 0:
        begin = at - _CRC.size
        if (
            begin >= start
            and begin % ALIGN == 0
            and begin + FRAME_HEADER_BYTES <= len(data)
            and _read_header(data, begin, seed) is not None
        ):
            return begin
        at = data.find(_FRAME_MAGIC_BYTES, at + 1)
    return None


def _decode_entries(payload: bytes, first_index: int, count: int, where: str) -> list[Entry]:
    """Split a verified payload into entries. A malformed one comes from a bug or from a newer version."""
    entries: list[Entry] = []
    unpack = _ENTRY.unpack_from
    at = 0
    try:
        for index in range(first_index, first_index + count):
            term, length, kind = unpack(payload, at)
            at += ENTRY_HEADER_BYTES + length
            data = payload[at - length : at]
            entries.append(Entry(Index(index), Term(term), _KINDS[kind], data))
    except KeyError as error:
        raise CorruptLog(f"{where}: entry of the unknown kind {error}") from error
    except StructError as error:
        raise CorruptLog(f"{where}: entries do not fit into their frame: {error}") from error
    if at != len(payload) or not entries:
        raise CorruptLog(f"{where}: {count} entries fill {at} of {len(payload)} bytes")
    return entries


def _padding_bytes(payload: int) -> int:
    """Return the padding that aligns a frame. It is at least 8 bytes, so the last sector is never near
    zero.
    """
    return _PADDING_MIN + (-payload - _PADDING_MIN) % ALIGN


def _mask(payload: bytes) -> bytes:
    """XOR a payload with a fixed stream to remove long runs of zeros. Masking twice restores the
    payload.
    """
    size = len(payload)
    stream = hashlib.shake_128(b"kvnode log mask").digest(size)
    mixed = int.from_bytes(payload, "little") ^ int.from_bytes(stream, "little")
    return mixed.to_bytes(size, "little")


def _has_lost_sector(data: bytes, start: int, stop: int) -> bool:
    """Return whether the part of any sector within ``[start, stop)`` is all zeros."""
    at = start
    while at < stop:
        end = min(at - at % SECTOR + SECTOR, stop)
        if _is_zero(data, at, end):
            return True
        at = end
    return False


def _is_zero(data: bytes, start: int, stop: int | None = None) -> bool:
    length = len(range(len(data))[start:stop])
    return data.startswith(bytes(length), start) or not length  # one memcmp, without a copy
