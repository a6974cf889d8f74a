"""Lets aiohttp serve a single request of a connection that the fast path continues to own.

aiohttp receives a virtual connection that carries one request. Its head is generated, and states only the
method, the version and the framing of the body. The handler takes everything else from the head that
``headers`` has parsed. When aiohttp closes the virtual connection, the real one continues on the fast path.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol

from httptools import HttpParserError, HttpRequestParser

from kvnode.server.api.http.server.headers import RequestHead
from kvnode.server.api.http.server.pipeline import Client

_CONTINUE: Final = b"HTTP/1.1 100 "
_END: Final = b"\r\n\r\n"


class Owner(Protocol):
    """The connection that has delegated a request."""

    def pause_reading(self) -> None:
        """Stop reading from the socket."""

    def resume_reading(self) -> None:
        """Continue reading from the socket."""

    def check_half_close(self) -> None:
        """Schedule the close of a half-closed connection whose request has begun a long wait."""

    def end_delegation(self, *, keep_alive: bool) -> None:
        """Continue with the next request, or close the connection."""

    def abort(self) -> None:
        """Close the connection immediately."""


class _ChunkedBody:
    """Finds the end of a chunked body."""

    def __init__(self) -> None:
        self.is_complete = False
        self._parser: HttpRequestParser | None = HttpRequestParser(self)
        self._parser.feed_data(b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked" + _END)

    def on_message_complete(self) -> None:
        self.is_complete = True

    def measure(self, data: bytes) -> int:
        """Return how many of the next bytes belong to the body.

        llhttp does not report where a message ends, so it is fed only up to each possible end. That is an
        empty line, which may have begun in earlier data.

        Raises:
            HttpParserError: The body is malformed.
        """
        assert self._parser is not None, "not closed"
        at = 0
        while at < len(data) and not self.is_complete:
            if at < len(_END) - 1:
                stop = at + 1
            else:
                found = data.find(_END, at - len(_END) + 1)
                stop = len(data) if found < 0 else found + len(_END)
            self._parser.feed_data(data[at:stop])
            at = stop
        return at

    def close(self) -> None:
        """Break the reference cycle with the parser."""
        self._parser = None


class DelegatedRequest(asyncio.Transport):
    """One request that aiohttp serves, and the transport of its virtual connection."""

    def __init__(
        self,
        owner: Owner,
        client: Client,
        transport: asyncio.Transport,
        head: RequestHead,
        *,
        is_last: bool,
    ) -> None:
        """Prepare the request. If ``is_last``, the connection closes after its response."""
        super().__init__()
        self.owner = owner
        self.client = client
        self.head = head
        self.is_last = is_last
        self.waits = False
        """True if the request may take minutes: a blocking query, an endless stream or a restore."""
        self.has_responded = False
        self.keep_alive = False
        """Set by the server after a complete response that leaves the connection usable."""
        self._transport = transport
        self._protocol: asyncio.Protocol = asyncio.Protocol()
        self._missing = head.headers.length
        self._chunks = _ChunkedBody() if head.headers.is_chunked else None
        self._is_closed = False

    # -- called by the connection -------------------------------------------------------------------

    def start(self, make_protocol: Callable[[DelegatedRequest], asyncio.Protocol]) -> None:
        """Open the virtual connection and send the request head."""
        head = self.head
        self._protocol = make_protocol(self)
        self._protocol.connection_made(self)
        framing = b"Content-Length: %d" % self._missing
        if self._chunks is not None:
            framing = b"Transfer-Encoding: chunked"
        if head.headers.fields.get("Expect", "").lower() == "100-continue":
            framing += b"\r\nExpect: 100-continue"
        self._protocol.data_received(
            b"%b / HTTP/1.%d\r\nHost: kvnode\r\nConnection: %b\r\n%b\r\n\r\n"
            % (
                head.method.encode() if head.method != "CONNECT" else b"GET",  # never open a tunnel
                not head.line.is_http10,
                b"close" if self.is_last else b"keep-alive",
                framing,
            )
        )

    @property
    def has_arrived(self) -> bool:
        """Whether the whole body has been received."""
        return not self._missing if self._chunks is None else self._chunks.is_complete

    def feed(self, data: bytes) -> int:
        """Pass on the bytes that belong to the body, and return their number, or -1 if it is malformed."""
        if self._chunks is None:
            count = min(len(data), self._missing)
            self._missing -= count
        else:
            try:
                count = self._chunks.measure(data)
            except HttpParserError:
                return -1
        self._protocol.data_received(data[:count])
        return count

    def pause_writing(self) -> None:
        """Tell aiohttp that the client is not reading."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Tell aiohttp that the client has read the buffered data."""
        self._protocol.resume_writing()

    def disconnect(self) -> None:
        """Detach from the real connection. Further writes are discarded; call ``release`` later."""
        self._is_closed = True

    def release(self) -> None:
        """Tell aiohttp that the virtual connection has closed, which cancels an unfinished handler."""
        protocol, self._protocol = self._protocol, asyncio.Protocol()
        protocol.connection_lost(None)
        if self._chunks is not None:
            self._chunks.close()

    # -- called by aiohttp and its handler ------------------------------------------------------------

    def begin_wait(self) -> None:
        """Note that the request may take minutes."""
        self.waits = True
        if not self._is_closed:
            self.owner.check_half_close()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send a part of the response."""
        if not self._is_closed:
            self.has_responded = self.has_responded or data[: len(_CONTINUE)] != _CONTINUE
            self._transport.write(data)

    def close(self) -> None:
        """End the request."""
        if not self._is_closed:
            self.owner.end_delegation(keep_alive=self.keep_alive and self.has_arrived)

    def abort(self) -> None:
        """Abort the real connection."""
        if not self._is_closed:
            self.owner.abort()

    def shed(self) -> bool:
        """Abort the real connection. Return False if it is closing already."""
        was_open = not self.is_closing()
        self.abort()
        return was_open

    def is_closing(self) -> bool:
        """Whether the virtual or the real connection is closing."""
        return self._is_closed or self._transport.is_closing()

    def pause_reading(self) -> None:
        """Stop receiving the body until the handler has consumed the buffered part."""
        if not self._is_closed:
            self.owner.pause_reading()

    def resume_reading(self) -> None:
        """Continue receiving the body."""
        if not self._is_closed:
            self.owner.resume_reading()

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that the real connection has not sent yet."""
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the real connection."""
        return self._transport.get_extra_info(name, default)
