"""gRPC and HTTP/2 ping probes. This module is imported when the first such check runs.

A gRPC health check is one HTTP/2 request whose messages have a single field each, so it needs neither a
gRPC runtime nor a protobuf library. See https://grpc.io/docs/guides/health-checking/.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error

from kvnode.server.agent.checks.dialer import ProbeDialer, Streams, parse_target
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, CheckDefinition

RECEIVED_BYTES_MAX: Final = 32 * 1024
"""A probe fails if the server sends more than this. It is below the initial flow-control window."""
_READ_BYTES: Final = 1024
"""Parsed in one step. A read may hold a frame for every nine bytes."""
_FRAME_HEADER_BYTES: Final = 9
_GOAWAY: Final = 7
_STREAM: Final = 1
_SERVING_STATUSES: Final = dict(enumerate(("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")))
_STATUS_CODES: Final = {
    str(code): name
    for code, name in enumerate((
        "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
        "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange",
        "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
    ))
}  # fmt: skip


class _Client:
    """The client side of one HTTP/2 connection."""

    def __init__(self, streams: Streams) -> None:
        self._reader, self._writer = streams
        self._received = 0
        self._buffer = b""
        # Go accepts headers that h2 would reject, such as a proxy's ``connection``.
        self.h2 = H2Connection(H2Configuration(client_side=True, validate_inbound_headers=False))
        self.h2.initiate_connection()

    def flush(self) -> None:
        self._writer.write(self.h2.data_to_send())

    async def receive(self) -> list[events.Event]:
        """Send the pending frames, and return the events of the next read."""
        self.flush()
        data = await self._reader.read(_READ_BYTES)
        if not data:
            raise ConnectionError(
                "the server closed the connection; check the port and the use of TLS"
            )
        self._received += len(data)
        if self._received > RECEIVED_BYTES_MAX:
            raise ValueError(f"the response is larger than {RECEIVED_BYTES_MAX} bytes")
        self._buffer += data
        frames = [frame for frame in self._take_frames() if not self._is_graceful_goaway(frame)]
        return self.h2.receive_data(b"".join(frames))

    def _take_frames(self) -> Iterator[bytes]:
        while len(self._buffer) >= _FRAME_HEADER_BYTES:
            size = _FRAME_HEADER_BYTES + int.from_bytes(self._buffer[:3])
            if size > RECEIVED_BYTES_MAX:
                raise ValueError("the response is not HTTP/2; check the port and the use of TLS")
            if size > len(self._buffer):
                return
            frame, self._buffer = self._buffer[:size], self._buffer[size:]
            yield frame

    def _is_graceful_goaway(self, frame: bytes) -> bool:
        """Whether the server will still respond (RFC 9113 §6.8). h2 rejects all frames after a GOAWAY."""
        payload = frame[_FRAME_HEADER_BYTES:]
        last_stream, error_code = int.from_bytes(payload[:4]) & 0x7FFFFFFF, payload[4:8]
        is_accepted = last_stream >= self.h2.highest_outbound_stream_id
        return frame[3] == _GOAWAY and error_code == bytes(4) and is_accepted

    def close(self) -> None:
        if not self._writer.is_closing():
            self.h2.close_connection()
            self.flush()


@asynccontextmanager
async def _connect(
    dialer: ProbeDialer, target: str, definition: CheckDefinition, *, use_tls: bool
) -> AsyncIterator[_Client]:
    address = parse_target(target)
    async with dialer.connect(address, definition, use_tls=use_tls, protocol="h2") as streams:
        try:
            client = _Client(streams)
            yield client
            client.close()
        except H2Error as error:
            raise ValueError(f"HTTP/2 protocol error: {error}") from error


async def ping(dialer: ProbeDialer, definition: CheckDefinition) -> ProbeResult:
    """Send a PING frame and wait for its acknowledgment.

    Raises:
        OSError, ValueError: There was no valid response.
    """
    use_tls = definition.h2ping_use_tls
    async with _connect(dialer, definition.h2ping, definition, use_tls=use_tls) as client:
        client.h2.ping(bytes(8))
        while not any(
            isinstance(event, events.PingAckReceived) for event in await client.receive()
        ):
            pass
    return ProbeResult(PASSING, "HTTP2 ping was successful")


async def check_grpc(dialer: ProbeDialer, definition: CheckDefinition) -> ProbeResult:
    """Call ``grpc.health.v1.Health/Check`` for ``host:port`` or ``host:port/service``.

    Raises:
        OSError, ValueError: There was no valid response.
    """
    target, _, service = definition.grpc.partition("/")
    use_tls = definition.grpc_use_tls
    authority = (use_tls and definition.tls_server_name) or str(parse_target(target))
    async with _connect(dialer, target, definition, use_tls=use_tls) as client:
        request_headers = {
            ":method": "POST",
            ":scheme": "https" if use_tls else "http",
            ":path": "/grpc.health.v1.Health/Check",
            ":authority": authority,
            "content-type": "application/grpc",
            "te": "trailers",
        }
        client.h2.send_headers(_STREAM, list(request_headers.items()))
        client.h2.send_data(_STREAM, _encode_request(service), end_stream=True)
        headers, body = await _read_response(client)
    code = headers.get("grpc-status")
    if code is None:
        raise ValueError(f"the response is not gRPC (HTTP status {headers.get(':status')})")
    if code != "0":
        name, message = _STATUS_CODES.get(code, code), unquote(headers.get("grpc-message", ""))
        return ProbeResult(CRITICAL, f"rpc error: code = {name} desc = {message}")
    status = _decode_response(body)
    if status != "SERVING":
        return ProbeResult(CRITICAL, f"gRPC {definition.grpc} serving status: {status}")
    return ProbeResult(PASSING, f"gRPC check {definition.grpc}: success")


async def _read_response(client: _Client) -> tuple[dict[str, str], bytes]:
    """Return the headers, including the trailers, and the body."""
    headers: dict[str, str] = {}
    body = b""
    while True:
        for event in await client.receive():
            if isinstance(event, (events.ResponseReceived, events.TrailersReceived)):
                for name, value in event.headers:
                    headers[name.decode(errors="replace")] = value.decode(errors="replace")
            elif isinstance(event, events.DataReceived):
                body += event.data
            elif isinstance(event, events.StreamEnded):
                return headers, body
            elif isinstance(event, (events.StreamReset, events.ConnectionTerminated)):
                raise ConnectionError(f"the server aborted the request (code {event.error_code})")


def _encode_request(service: str) -> bytes:
    """Encode a ``HealthCheckRequest`` (field 1 is the service name) with gRPC's length prefix."""
    name = service.encode()
    message, length = bytearray(b"\x0a"), len(name)
    while length >= 0x80:
        message.append(length & 0x7F | 0x80)
        length >>= 7
    message += bytes([length]) + name
    return b"\0" + len(message).to_bytes(4) + message


def _decode_response(body: bytes) -> str:
    """Return the status (field 1) of a length-prefixed ``HealthCheckResponse``. A status of 0 is omitted."""
    message = body[5:]
    if body[:5] != b"\0" + len(message).to_bytes(4):
        raise ValueError("the response does not contain exactly one uncompressed message")
    status = message[1] if len(message) > 1 and message[0] == 0x08 else 0
    return _SERVING_STATUSES.get(status, str(status))
