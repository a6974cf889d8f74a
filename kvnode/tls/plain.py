"""A listener for ports without TLS."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from kvnode.net.addresses import listen_hosts

ACCEPTS_PER_ITERATION = 64
"""Limit on additional accepts per event-loop iteration. Each takes about 50 µs."""


class PlainListener:
    """Listens on one port at one or more addresses. Call ``start``, then ``close``."""

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol], waiting_max: int = 0) -> None:
        """Create the listener. It does not listen until ``start`` is called.

        uvloop accepts only one connection per event-loop iteration, so on a busy node a health probe
        could wait a second behind a burst of new clients. If ``waiting_max`` is set, each accept
        therefore triggers further ones. At most that many accepted connections wait for their protocol
        at a time.
        """
        self._make_protocol = make_protocol
        self._waiting_max = waiting_max
        self._waiting: set[asyncio.Task[None]] = set()
        self._sockets: list[socket.socket] = []
        """Duplicates of the servers' listening sockets, for the additional accepts."""
        self._is_due = False
        self._servers: list[asyncio.Server] = []
        self.port = 0
        """The bound port, set by ``start``."""

    async def start(self, hosts: str, port: int, backlog: int = 100) -> None:
        """Start listening on ``hosts`` (see ``kvnode.net.addresses.listen_hosts``). Port 0 picks a free
        port.

        Raises:
            OSError: An address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        self.port = port
        try:
            for host in listen_hosts(hosts):
                server = await loop.create_server(
                    partial(self._accepted, loop), host, self.port, backlog=backlog
                )
                self._servers.append(server)
                if self._waiting_max:
                    for each in server.sockets:
                        self._sockets.append(each.dup())
                        self._sockets[-1].setblocking(False)
                self.port = server.sockets[0].getsockname()[1]
        except OSError:
            self.close()
            raise

    def _accepted(self, loop: asyncio.AbstractEventLoop) -> asyncio.Protocol:
        if self._sockets and not self._is_due:
            self._is_due = True
            loop.call_soon(self._accept_more)
        return self._make_protocol()

    def _accept_more(self) -> None:
        self._is_due = False
        for listening in self._sockets:
            with suppress(OSError):  # backlog is empty; the loop's server handles other errors
                for _ in range(min(ACCEPTS_PER_ITERATION, self._waiting_max - len(self._waiting))):
                    task = asyncio.create_task(self._connect(listening.accept()[0]))
                    self._waiting.add(task)
                    task.add_done_callback(self._waiting.discard)

    async def _connect(self, accepted: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._make_protocol, accepted)
        except OSError:
            accepted.close()

    def close(self) -> None:
        """Stop listening, but leave open connections alone. Idempotent."""
        for server in self._servers:
            server.close()
        while self._sockets:
            self._sockets.pop().close()

    async def wait_closed(self) -> None:
        """Wait until the loop has closed the sockets."""
        await asyncio.gather(*self._waiting)
        for server in self._servers:
            await server.wait_closed()
