"""A TCP or TLS connection for ``http.client``, whose waits obey the current ``Scope``.

TLS uses memory buffers, because a context cannot wrap sockets once gevent has patched them after its
creation, as under ``gunicorn --preload``.
"""

from __future__ import annotations

import io
import math
import os
import socket
import ssl
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from kvnode.client.scope import current_scope
from kvnode.net.keepalive import enable_keepalive

T = TypeVar("T")

_BLOCK_BYTES: Final = 64 << 10


class Channel:
    """One connection. Its methods raise ``OSError``, or ``Expired`` at a time limit."""

    def __init__(self, sock: socket.socket) -> None:
        """Take ownership of a socket that is not connected yet."""
        self._socket = sock
        self._process = os.getpid()
        weakref.finalize(self, _close, sock, self._process).atexit = False
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.deadline = math.inf
        """The monotonic time at which every wait expires."""
        self.silence_s = math.inf
        """The limit of a single wait."""
        self.may_end = False
        """Whether the end of the stream is expected. ``http.client`` would accept a truncated response."""

    def connect(self, address: Any) -> None:
        """Establish the TCP connection."""
        current_scope().check()
        self._socket.setblocking(False)
        enable_keepalive(self._socket)
        with suppress(BlockingIOError):
            self._socket.connect(address)
        self._wait(write=True)
        if number := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(number, os.strerror(number))

    def start_tls(self, context: ssl.SSLContext, server_name: str) -> None:
        """Perform the TLS handshake, which verifies the server."""
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)
        self._complete(self._tls.do_handshake)
        self._send(self._outgoing.read())

    def is_reusable(self) -> bool:
        """Whether an idle connection belongs to this process, and the server has not closed it."""
        try:
            if self._process == os.getpid():
                self._socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def sendall(self, data: bytes) -> None:
        """Send all bytes."""
        current_scope().check()
        if self._tls is not None and data:
            self._complete(partial(self._tls.write, data))
            data = self._outgoing.read()
        self._send(data)

    def receive(self, size: int) -> bytes:
        """Return up to ``size`` bytes, or none at the end of the stream."""
        if self._tls is None:
            return self._receive(size)
        try:
            return self._complete(partial(self._tls.read, size))
        except ssl.SSLEOFError:  # HTTP's framing detects a truncated response
            return b""

    def makefile(self, _mode: str) -> io.BufferedReader[io.RawIOBase]:
        """Return a reader for one response. Closing it leaves the connection open."""
        return io.BufferedReader(_Reader(self), _BLOCK_BYTES)

    def close(self) -> None:
        """Close the connection, unless it belongs to the parent of a fork."""
        _close(self._socket, self._process)

    def _complete(self, operation: Callable[[], T]) -> T:
        while True:
            with suppress(ssl.SSLWantReadError):
                return operation()
            self._send(self._outgoing.read())
            if data := self._receive(_BLOCK_BYTES):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

    def _send(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            with suppress(BlockingIOError):
                rest = rest[self._socket.send(rest) :]
            if rest:
                self._wait(write=True)

    def _receive(self, size: int) -> bytes:
        while True:
            self._wait(write=False)
            with suppress(BlockingIOError):
                return self._socket.recv(size)

    def _wait(self, *, write: bool) -> None:
        scope = current_scope()
        with scope.timeout(min(self.silence_s, self.deadline - time.monotonic())):
            scope.wait_for(self._socket, write=write)


def _close(sock: socket.socket, process: int) -> None:
    with suppress(OSError):
        if process != os.getpid():
            sock.detach()  # a daemon may have closed the descriptor and reused its number
        else:
            sock.shutdown(socket.SHUT_RDWR)  # a forked child may have a copy
    sock.close()


class _Reader(io.RawIOBase):
    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._channel.receive(min(len(buffer), _BLOCK_BYTES))
        if not data and not self._channel.may_end:
            raise ConnectionError("the server closed it")
        buffer[: len(data)] = data
        return len(data)
