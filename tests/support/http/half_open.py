"""A TLS client that can half-close and keep reading, which neither asyncio nor ``ssl.SSLSocket``
supports.
"""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Self

CLOSINGS = ("close_notify", "close_notify and FIN", "FIN")


class HalfOpen:
    """One TLS connection to a local port."""

    def __init__(self, port: int, context: ssl.SSLContext, *, receive_bytes: int = 0) -> None:
        self._port = port
        self._receive_bytes = receive_bytes
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")

    async def __aenter__(self) -> Self:
        endpoint = socket.socket()
        if self._receive_bytes:
            endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self._receive_bytes)
        endpoint.setblocking(False)
        await asyncio.get_running_loop().sock_connect(endpoint, ("127.0.0.1", self._port))
        self._reader, self.writer = await asyncio.open_connection(sock=endpoint)
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self.send()
                self._incoming.write(await self._reader.read(65536))
            else:
                self.send()
                return self

    async def __aexit__(self, *_: object) -> None:
        self.writer.close()
        with suppress(OSError):
            await self.writer.wait_closed()

    def encrypt(self, data: bytes) -> bytes:
        """Return the records of ``data`` without sending them."""
        self._tls.write(data)
        return self._outgoing.read()

    def send(self, data: bytes = b"", *, close: str = "") -> None:
        """Send ``data`` and optionally one of ``CLOSINGS`` in a single write."""
        if data:
            self._tls.write(data)
        if "close_notify" in close:
            with suppress(ssl.SSLError):
                self._tls.unwrap()
        self.writer.write(self._outgoing.read())
        if "FIN" in close:
            self.writer.write_eof()

    async def read(self) -> bytes:
        """Return everything until the server closes its side.

        Raises:
            ssl.SSLError: The server sent an alert.
        """
        found = bytearray()
        while True:
            try:
                chunk = self._tls.read(65536)
            except ssl.SSLWantReadError:
                more = await self._reader.read(65536)
                assert more, "the connection ended without a close_notify"
                self._incoming.write(more)
            except ssl.SSLZeroReturnError:
                return bytes(found)
            else:
                if not chunk:
                    return bytes(found)
                found += chunk
