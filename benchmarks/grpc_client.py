"""Generates gRPC load for etcd: concurrent unary calls on one connection, as etcd's own client sends them.

The generator shares the CPU with the servers, so it must be as cheap as wrk. grpcio is not, and h2load
can send only one message, and counts a gRPC error as a success. This module therefore writes prebuilt
HTTP/2 frames (RFC 9113) to a socket. It needs no header decoder, because a failed unary call returns no
message.
"""

import socket
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import cycle
from struct import Struct

from benchmarks.processes import HarnessError
from benchmarks.stats import Throughput

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME = Struct(">IBI")
"""A frame header: the length and the type in one integer, the flags, and the stream."""

_INITIAL_WINDOW = 65_535
_WINDOW_MAX = 2**31 - 1
_TIMEOUT_S = 10.0
_REPEATED_HEADERS = b"\x83\x86\xc1\xc0\xbf\xbe"
"""POST and http from HPACK's static table, then the four entries that `_first_headers` adds."""


def protobuf(*fields: bytes) -> bytes:
    """Encode a message whose fields 1, 2, … are byte strings of less than 128 bytes."""
    assert all(len(field) < 128 for field in fields)
    return b"".join(bytes([n << 3 | 2, len(field)]) + field for n, field in enumerate(fields, 1))


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


def _first_headers(method: str) -> bytes:
    """Encode the request headers as HPACK literals that the server adds to its table."""
    fields = (":path", method, ":authority", "localhost")
    fields += ("content-type", "application/grpc", "te", "trailers")
    strings = [bytes([len(text)]) + text.encode() for text in fields]
    pairs = zip(strings[::2], strings[1::2], strict=True)
    return b"\x83\x86" + b"".join(b"\x40" + name + value for name, value in pairs)


def _split_frames(received: bytearray) -> Iterator[tuple[int, int, int, bytearray]]:
    """Yield the type, flags, stream and payload of each complete frame, and remove them."""
    at = 0
    while at + FRAME.size <= len(received):
        first, flags, stream = FRAME.unpack_from(received, at)
        end = at + FRAME.size + (first >> 8)
        if end > len(received):
            break
        yield first & 0xFF, flags, stream, received[at + FRAME.size : end]
        at = end
    del received[:at]


class _Calls:
    """The state of the calls on one connection. The caller does the I/O."""

    def __init__(self, method: str, messages: Iterable[bytes], proof: bytes) -> None:
        bodies = [b"\0" + len(message).to_bytes(4) + message for message in messages]
        self._bodies, self._body_max = cycle(bodies), max(map(len, bodies))
        self._headers, self._proof = _first_headers(method), proof
        self._stream, self._window = 1, _INITIAL_WINDOW
        self._started: dict[int, float] = {}
        self._responses: dict[int, bytearray] = {}
        self.latencies: list[float] = []
        increment = (_WINDOW_MAX - _INITIAL_WINDOW).to_bytes(4)
        self.output = [PREFACE, frame(SETTINGS, 0, 0), frame(WINDOW_UPDATE, 0, 0, increment)]

    def start(self, concurrency: int, now: float) -> None:
        """Start calls until ``concurrency`` are in flight, or flow control forbids more."""
        while len(self._started) < concurrency and self._window >= self._body_max:
            body, stream = next(self._bodies), self._stream
            self.output.append(frame(HEADERS, END_HEADERS, stream, self._headers))
            self.output.append(frame(DATA, END_STREAM, stream, body))
            self._started[stream], self._headers = now, _REPEATED_HEADERS
            self._stream += 2
            self._window -= len(body)

    def receive(self, received: bytearray, now: float) -> None:
        for kind, flags, stream, payload in _split_frames(received):
            if kind == DATA:
                self._responses[stream] = self._responses.get(stream, bytearray()) + payload
            elif kind == HEADERS and flags & END_STREAM:
                response = self._responses.pop(stream, None)
                if not response or self._proof not in response:
                    raise HarnessError(f"unexpected gRPC response: {response!r}")
                self.latencies.append(now - self._started.pop(stream))
            elif kind == WINDOW_UPDATE and not stream:
                self._window += int.from_bytes(payload)
            elif kind in (PING, SETTINGS) and not flags & ACK:
                self.output.append(frame(kind, ACK, 0, bytes(payload) if kind == PING else b""))
            elif kind == GOAWAY or (kind == RST_STREAM and stream in self._started):
                raise HarnessError(f"the server aborted a gRPC call: {bytes(payload)!r}")


def run_grpc(
    port: int,
    method: str,
    messages: Iterable[bytes],
    proof: bytes,
    *,
    connections: int,
    seconds: float,
    on_start: Callable[[], None] = lambda: None,
) -> Throughput:
    """Call ``method`` with ``messages`` in a loop, and search every response message for ``proof``.

    ``connections`` is the number of concurrent calls. The other arguments are those of `run_wrk`.

    Raises:
        HarnessError, OSError: A call did not succeed.
    """
    calls, received = _Calls(method, messages, proof), bytearray()
    with socket.create_connection(("127.0.0.1", port), _TIMEOUT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        on_start()
        started = now = time.perf_counter()
        while now < started + seconds or not calls.latencies:
            calls.start(connections, now)
            if calls.output:
                connection.sendall(b"".join(calls.output))
                calls.output.clear()
            if not (chunk := connection.recv(1 << 16)):
                raise HarnessError("the server closed the gRPC connection")
            received += chunk
            now = time.perf_counter()
            calls.receive(received, now)
    return Throughput.of(calls.latencies, now - started, connections)
