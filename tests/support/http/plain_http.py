"""A minimal HTTP client that never retries.

Ordinary client libraries resend a request when a keep-alive connection breaks, which would falsify a
recorded history of operations. This client writes each request once, and its exceptions tell whether
any byte may have been sent.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from tests.support.http.wire import Response, read_response

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class NeverSent(Exception):
    """No byte of the request was sent, so it had no effect."""


class NoResponse(Exception):
    """All or part of the request was sent, but no complete response arrived."""


class StreamConnection:
    """A keep-alive connection. It is opened on demand and closed on any error."""

    def __init__(self, connect: Callable[[], Awaitable[Streams]], host: str) -> None:
        self._connect = connect
        self._host = host
        self._streams: Streams | None = None

    async def request(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        *,
        timeout_s: float,
        headers: Mapping[str, str] = {},
    ) -> Response:
        """Send a request once and wait for the response.

        Raises:
            NeverSent: The connection could not be established in time.
            NoResponse: The connection broke or timed out after sending began.
        """
        sent = False
        try:
            async with asyncio.timeout(timeout_s):
                if self._streams is None or self._streams[0].at_eof():
                    self.close()
                    self._streams = await self._connect()
                reader, writer = self._streams
                head = f"{method} {target} HTTP/1.1\r\nHost: {self._host}\r\n"
                head += "".join(f"{name}: {value}\r\n" for name, value in headers.items())
                if body or method in {"PUT", "POST"}:
                    head += f"Content-Length: {len(body)}\r\n"
                sent = True
                writer.write(head.encode() + b"\r\n" + body)
                await writer.drain()
                response = await read_response(reader)
        except (OSError, TimeoutError, EOFError, ValueError) as error:
            self.close()
            raise (NoResponse if sent else NeverSent)(repr(error)) from error
        except asyncio.CancelledError:
            self.close()
            raise
        if response.headers.get("connection", "").lower() == "close":
            self.close()
        return response

    def close(self) -> None:
        """Drop the connection. Idempotent."""
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None


class PlainConnection(StreamConnection):
    """A connection to one TCP address."""

    def __init__(self, make_socket: Callable[[], socket.socket], host: str, port: int) -> None:
        super().__init__(partial(open_streams, make_socket, host, port), host)


async def open_streams(
    make_socket: Callable[[], socket.socket],
    host: str,
    port: int,
    tls: ssl.SSLContext | None = None,
) -> Streams:
    sock = make_socket()
    try:
        await asyncio.get_running_loop().sock_connect(sock, (host, port))
        reader, writer = await asyncio.open_connection(sock=sock, limit=16 << 20)
    except BaseException:
        sock.close()
        raise
    if (
        tls
    ):  # a separate step, because a cancelled ``open_connection`` can leave a TLS transport open
        try:
            await writer.start_tls(tls, server_hostname=host)
        except BaseException:
            writer.transport.abort()
            raise
    return reader, writer
