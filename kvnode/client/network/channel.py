"""A TCP or TLS connection that waits through ``runtime``.

TLS uses memory buffers, because a context cannot wrap sockets once gevent has patched them after its
creation, as under ``gunicorn --preload``.
"""

import math
import os
import socket
import ssl
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain, zip_longest
from typing import Any, Final

from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.scope import Expired
from kvnode.client.network.resolver import Addresses
from kvnode.common.net.keepalive import enable_keepalive, expect_body

_BLOCK_BYTES: Final = 64 << 10
_LINE_BYTES_MAX: Final = 1 << 20
_ATTEMPT_DELAY_S: Final = 0.25
"""How long an address is tried alone before the next one is tried too (RFC 8305 §5)."""


class Channel:
    """One connection. Its methods raise ``OSError``, or ``Expired`` at a time limit."""

    def __init__(self, sock: socket.socket) -> None:
        """Take ownership of a non-blocking socket."""
        self._socket, self._process = sock, os.getpid()
        weakref.finalize(self, _close, sock, self._process).atexit = False
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._unread = bytearray()
        self.expect_body = partial(expect_body, sock)
        self.deadline = math.inf
        """The monotonic time at which every wait expires."""
        self.silence_s = math.inf
        """The limit of a single wait."""

    async def start_tls(self, context: ssl.SSLContext, server_name: str) -> None:
        """Perform the TLS handshake, which verifies the server."""
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)
        await self._complete(self._tls.do_handshake)
        await self._send(self._outgoing.read())

    def is_reusable(self) -> bool:
        """Whether an idle connection belongs to this process, and the server has not closed it."""
        try:
            if self._process == os.getpid() and not self._unread:
                self._socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    async def sendall(self, data: bytes) -> None:
        """Send all bytes."""
        runtime.check_cancelled()
        if self._tls is not None and data:
            await self._complete(partial(self._tls.write, data))
            data = self._outgoing.read()
        await self._send(data)

    async def read(self, limit: int | None) -> bytes:
        """Return up to ``limit`` bytes. Only without a limit may the stream end, which returns none."""
        if not self._unread:
            await self._fill(may_end=limit is None)
        data = bytes(self._unread[:limit])
        del self._unread[:limit]
        return data

    async def read_line(self) -> str:
        """Return a line without its ending. Raise ``ValueError`` if it is too long."""
        while (end := self._unread.find(b"\n")) < 0:
            if len(self._unread) > _LINE_BYTES_MAX:
                raise ValueError("a line is too long")
            await self._fill()
        return (await self.read(end + 1)).decode(errors="replace").rstrip("\r\n")

    def close(self) -> None:
        """Close the connection, unless it belongs to the parent of a fork."""
        _close(self._socket, self._process)

    async def _fill(self, *, may_end: bool = False) -> None:
        data = b""
        if self._tls is None:
            data = await self._receive()
        else:
            with suppress(ssl.SSLEOFError):  # HTTP's framing detects a truncated response
                data = await self._complete(partial(self._tls.read, _BLOCK_BYTES))
        if not data and not may_end:
            raise ConnectionError("the server closed it")
        self._unread += data

    async def _complete[T](self, operation: Callable[[], T]) -> T:
        while True:
            with suppress(ssl.SSLWantReadError):
                return operation()
            await self._send(self._outgoing.read())
            if data := await self._receive():
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

    async def _send(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            with suppress(BlockingIOError):
                rest = rest[self._socket.send(rest) :]
            if rest:
                await self._wait(write=True)

    async def _receive(self) -> bytes:
        while True:
            await self._wait(write=False)
            with suppress(BlockingIOError):
                return self._socket.recv(_BLOCK_BYTES)

    async def _wait(self, *, write: bool) -> None:
        limit_s = min(self.silence_s, self.deadline - time.monotonic())
        if limit_s <= 0 or not await runtime.wait_for([self._socket], limit_s, write=write):
            raise Expired


async def connect(
    addresses: Addresses, timeout_s: float, context: ssl.SSLContext | None, server_name: str
) -> Channel:
    """Connect to the first address that accepts, with TLS if there is a context (RFC 8305)."""
    families = dict.fromkeys(address[0] for address in addresses)
    columns = ([each for each in addresses if each[0] == family] for family in families)
    untried = deque(filter(None, chain(*zip_longest(*columns))))  # the families alternate
    while True:
        channel = Channel(await _race(untried, timeout_s))
        try:
            if context is not None:
                channel.deadline = time.monotonic() + timeout_s
                await channel.start_tls(context, server_name)
        except BaseException as error:
            channel.close()
            # After a TLS error, the next address would only hide the reason.
            if not untried or not isinstance(error, ConnectionError | Expired):
                raise
        else:
            return channel


async def _race(untried: deque[tuple[Any, ...]], timeout_s: float) -> socket.socket:
    """Start one attempt after another, and return the first socket that connects."""
    failure = OSError("the host name has no address")
    pending: list[socket.socket] = []
    try:
        while untried or pending:
            runtime.check_cancelled()
            if untried:
                family, kind, protocol, _, address = untried.popleft()
                sock = None
                try:
                    sock = socket.socket(family, kind, protocol)
                    sock.setblocking(False)
                    enable_keepalive(sock)
                    with suppress(BlockingIOError):
                        sock.connect(address)
                except OSError as error:
                    failure = error
                    if sock is not None:
                        sock.close()
                    continue
                pending.append(sock)
            limit_s = _ATTEMPT_DELAY_S if untried else timeout_s
            if sock := await runtime.wait_for(pending, limit_s, write=True):
                pending.remove(sock)
                if not (number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                    return sock
                failure = OSError(number, os.strerror(number))
                sock.close()
            elif not untried:
                raise Expired
        raise failure
    finally:
        for sock in pending:
            sock.close()


def _close(sock: socket.socket, process: int) -> None:
    with suppress(OSError):
        if process != os.getpid():
            sock.detach()  # a daemon may have closed the descriptor and reused its number
        else:
            sock.shutdown(socket.SHUT_RDWR)  # a forked child may have a copy
    sock.close()
