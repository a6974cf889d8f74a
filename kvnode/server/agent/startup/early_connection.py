"""A client's connection that waits for the HTTP server, and then moves to that server's event loop.

The connection itself moves, instead of being proxied, so that the server sees the client's address and
certificate.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final, cast

from kvnode.common.tls.transport import TlsTransport

_BUFFER_BYTES: Final = 64 * 1024
"""Further input waits in the socket."""


class EarlyConnection(asyncio.Protocol):
    """Buffers a connection's input until ``serve_with`` or ``resume`` gives it to a server."""

    def __init__(
        self,
        on_request: Callable[[EarlyConnection, bytes], None],
        on_lost: Callable[[EarlyConnection], None],
    ) -> None:
        """``on_request`` receives the first request line, and ``on_lost`` reports a disconnect."""
        self._on_lost = on_lost
        self._on_request: Callable[[EarlyConnection, bytes], None] | None = on_request
        self._transport = cast("asyncio.Transport", None)
        self._is_made = False
        self._received = b""
        self._detached: socket.socket | None = None

    @property
    def is_open(self) -> bool:
        """Whether the connection is established and not closing."""
        return self._is_made and not self._transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        self._transport = cast("asyncio.Transport", transport)
        self._is_made = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the disconnect."""
        self._on_lost(self)

    def data_received(self, data: bytes) -> None:
        """Buffer the input, and report the request line once it is complete."""
        self._received += data
        if len(self._received) >= _BUFFER_BYTES:
            self._transport.pause_reading()
        if (on_request := self._on_request) is not None and b"\n" in data:
            self._on_request = None
            on_request(self, self._received.partition(b"\n")[0])

    def eof_received(self) -> bool:
        """Stay open for a client that half-closes after its request, but not for a check of the port."""
        return bool(self._received)

    def serve_with(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Pass the connection and its input to a protocol on the current event loop."""
        if not self.is_open:
            return
        protocol = make_protocol()
        self._transport.set_protocol(protocol)
        self._transport.resume_reading()
        protocol.connection_made(self._transport)
        if self._received:
            protocol.data_received(self._received)

    def detach(self) -> None:
        """Remove the open connection from the current event loop. Call ``resume`` or ``close`` next."""
        self._on_request = None
        self._detached = self._transport.get_extra_info("socket").dup()
        tls = self._tls
        transport = self._transport if tls is None else tls.socket_transport
        transport.set_protocol(asyncio.Protocol())
        transport.abort()

    async def resume(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Serve a detached connection on the current event loop."""
        assert self._detached is not None, "not detached"
        loop = asyncio.get_running_loop()
        try:
            await loop.connect_accepted_socket(lambda: self._tls or self, self._detached)
        except OSError:  # the client has disconnected
            self.close()
            return
        self._detached = None
        self.serve_with(make_protocol)

    def close(self) -> None:
        """Close a connection that was detached and has not been resumed."""
        if self._detached is not None:
            self._detached.close()

    @property
    def _tls(self) -> TlsTransport | None:
        transport: object = self._transport
        return transport if isinstance(transport, TlsTransport) else None
