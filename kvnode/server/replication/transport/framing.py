"""Frames: a 4-byte big-endian length, followed by a msgpack array whose first element is the frame's
kind.

This module does no I/O. It limits everything that a peer controls before memory is allocated for it:
frame size, array length and nesting depth. A violation raises ``RemoteProtocolError``, which closes the
connection.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgpack

from kvnode.errors import LocalProtocolError, RemoteProtocolError
from kvnode.server.core.wire_limits import (
    ARRAY_LEN_MAX,
    FRAME_BYTES_MAX,
    MAP_LEN_MAX,
)

HEADER_BYTES: Final = 4
HELLO_BYTES_MAX: Final = 4096
STRANGER_BYTES_MAX: Final = HELLO_BYTES_MAX + 128
"""Size limit for handshake frames. The largest is a ``HELLO`` wrapped in a proof of the peer secret."""
HELLO_ARRAY_LEN_MAX: Final = 32
DEPTH_MAX: Final = 16
"""Nesting limit for request payloads. Raft messages have a fixed shape, which the codec checks."""

# Frame kinds. The numbers are part of the wire format, so never reuse one.
HELLO: Final = 0
REFUSED: Final = 1
RAFT: Final = 2
REQUEST: Final = 3
ANSWER: Final = 4
FAILURE: Final = 5
PING: Final = 6
PONG: Final = 7
SNAPSHOT_BEGIN: Final = 8
SNAPSHOT_ACCEPTED: Final = 9
SNAPSHOT_CHUNK: Final = 10
SNAPSHOT_ACK: Final = 11
SNAPSHOT_END: Final = 12
SNAPSHOT_DONE: Final = 13
CHALLENGE: Final = 14
PROOF: Final = 15
SNAPSHOT_DEFLATED: Final = 16

_packer = msgpack.Packer(autoreset=False)
_REUSED_BYTES_MAX: Final = 1536 * 1024
"""A packer's buffer never shrinks, so the packer is replaced after a larger frame, as in a catch-up."""


class FrameDecoder:
    """Splits a byte stream into frame bodies.

    It buffers at most one incomplete frame. ``frame_bytes_max`` can be changed between frames; it is
    small until the handshake is complete.
    """

    __slots__ = ("_kept", "_need", "frame_bytes_max")

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        """Create a decoder. ``frame_bytes_max`` limits the body and excludes the header."""
        self.frame_bytes_max = frame_bytes_max
        self._kept = bytearray()
        self._need = HEADER_BYTES

    def is_whole(self, data: bytes) -> bool:
        """Whether ``data`` is exactly one frame, which is the common case.

        The caller can then skip ``feed``; the body starts at ``HEADER_BYTES``.
        """
        length = len(data) - HEADER_BYTES
        return (
            0 < length <= self.frame_bytes_max
            and not self._kept
            and int.from_bytes(data[:HEADER_BYTES], "big") == length
        )

    def feed(self, data: bytes) -> Iterator[memoryview]:
        """Yield the body of every frame that ``data`` completes, in order.

        The views remain valid for as long as the caller keeps them. The caller must exhaust the
        iterator or discard the decoder.

        Raises:
            RemoteProtocolError: A frame is empty or longer than ``frame_bytes_max``. All valid frames
                before it are yielded first.
        """
        view = memoryview(data)
        if self._kept:
            self._kept += data
            if len(self._kept) < self._need:
                return
            view = memoryview(self._kept)
            self._kept = bytearray()
        start, end = 0, len(view)
        while end - start >= HEADER_BYTES:
            length = int.from_bytes(view[start : start + HEADER_BYTES], "big")
            if not 0 < length <= self.frame_bytes_max:
                head = bytes(view[start : start + HEADER_BYTES])
                raise RemoteProtocolError(
                    _HTTP.get(head, f"frame of {length} bytes; the limit is {self.frame_bytes_max}")
                )
            stop = start + HEADER_BYTES + length
            if stop > end:
                self._need = HEADER_BYTES + length
                break
            yield view[start + HEADER_BYTES : stop]
            start = stop
        else:
            self._need = HEADER_BYTES
        if start < end:
            self._kept += view[start:]


_HTTP: Final = {b"HTTP": "the address is an HTTP port, not a peer port"} | dict.fromkeys(
    (b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE"), "received an HTTP request on the peer port"
)
"""Messages for HTTP on the wrong port, keyed by the first four bytes, which as a length exceed 1 GB."""


def pack_frame(frame: tuple[Any, ...], frame_bytes_max: int = FRAME_BYTES_MAX) -> bytes:
    """Return the packed frame, including its header.

    Raises:
        LocalProtocolError: The frame is not plain data or exceeds the receiver's limit. This indicates
            a bug or a missing limit in the caller. Nothing was sent.
    """
    global _packer
    size = 0
    try:
        _packer.pack(frame)
        # Copy once from the packer's buffer. For a large frame, ``pack`` and ``+`` take six times as
        # long. The packer cannot be reset while a view of its buffer exists.
        size = len(_packer.getbuffer())
        if size > frame_bytes_max:
            raise LocalProtocolError(f"frame of {size} bytes; the limit is {frame_bytes_max}")
        return b"".join((size.to_bytes(HEADER_BYTES, "big"), _packer.getbuffer()))
    except (TypeError, ValueError, OverflowError) as error:
        raise LocalProtocolError(f"cannot be sent: {error}") from error
    finally:
        _packer.reset()
        if size > _REUSED_BYTES_MAX:
            _packer = msgpack.Packer(autoreset=False)


def pack_messages(
    messages: list[tuple[Any, ...]], frame_bytes_max: int = FRAME_BYTES_MAX
) -> list[tuple[bytes, int]]:
    """Pack encoded Raft messages into frames, in order. Return each frame with its message count.

    The result is one frame unless the messages exceed its limits. Empty bytes stand for a message that
    is too large for any frame.
    """
    count = len(messages)
    if count < ARRAY_LEN_MAX:
        try:
            return [(pack_frame((RAFT, *messages), frame_bytes_max), count)]
        except LocalProtocolError:
            if count == 1:
                return [(b"", 1)]
    half = count // 2
    return [
        *pack_messages(messages[:half], frame_bytes_max),
        *pack_messages(messages[half:], frame_bytes_max),
    ]


def pack_payload(frame: tuple[Any, ...], frame_bytes_max: int = FRAME_BYTES_MAX) -> bytes:
    """Pack a request or response, and also check the limits that only the receiver would enforce.

    Raises:
        LocalProtocolError: As for ``pack_frame``, or an array is too long for the receiver.
    """
    data = pack_frame(frame, frame_bytes_max)
    if len(data) > ARRAY_LEN_MAX:
        try:
            unpack_frame(memoryview(data)[HEADER_BYTES:])
        except RemoteProtocolError as error:
            raise LocalProtocolError(f"would be rejected: {error}") from error
    return data


def unpack_frame(body: bytes | memoryview) -> tuple[Any, ...]:
    """Unpack a frame body into plain data, with arrays as tuples. The first element is an int.

    msgpack reserves 8 bytes per *declared* element at up to 1,024 nesting levels. The array limit
    therefore also limits the memory that forged headers can briefly consume, to 64 MiB.

    Raises:
        RemoteProtocolError: The body is not msgpack, exceeds a limit, or is not an array that starts
            with an int.
    """
    try:
        frame = msgpack.unpackb(
            body,
            use_list=False,
            max_array_len=ARRAY_LEN_MAX,
            max_map_len=MAP_LEN_MAX,
            max_ext_len=0,
        )
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"malformed frame: {error}") from error
    if type(frame) is not tuple or not frame or type(frame[0]) is not int:
        raise RemoteProtocolError("a frame must be an array that starts with its kind")
    return frame


def unpack_hello_frame(body: bytes | memoryview) -> tuple[Any, ...]:
    """Unpack a handshake frame, with stricter limits than ``unpack_frame``: short arrays and no maps."""
    try:
        frame = msgpack.unpackb(
            body,
            use_list=False,
            max_array_len=HELLO_ARRAY_LEN_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except (ValueError, TypeError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed handshake frame: {error}") from error
    if type(frame) is not tuple or not frame or type(frame[0]) is not int:
        raise RemoteProtocolError("a frame must be an array that starts with its kind")
    return frame


def check_plain(value: Any) -> None:
    """Check that decoded data is nested at most ``DEPTH_MAX`` deep and contains no extension types.

    Raises:
        RemoteProtocolError: The check failed.
    """
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        below: list[Any] = []
        for item in level:
            kind = type(item)
            if kind is tuple:
                below.extend(item)
            elif kind is dict:
                below.extend(item.values())
            elif kind not in _SCALARS:
                raise RemoteProtocolError(f"not plain data: {kind.__name__}")
        if not below:
            return
        level = below
    raise RemoteProtocolError(f"nested more than {DEPTH_MAX} deep")


_SCALARS: Final = frozenset({int, float, bool, str, bytes, type(None)})
