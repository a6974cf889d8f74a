"""The listening socket of a port without TLS."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from kvnode.net.addresses import listen_hosts

ACCEPTS_PER_TURN = 64
"""Each takes some 50 µs."""


class PlainListener:
    """Listens on one port of one or several addresses. ``start``, then ``close``."""

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol], waiting_max: int = 0) -> None:
        """Make a listener that does not listen yet; each connection gets a protocol of its own.

        uvloop accepts one connection in each turn. Behind a crowd that connects to a busy node, a health
        probe would wait for a second; so further ones are accepted with it, of which ``waiting_max`` may be
        without their protocol at a time.
        """
        self._make_protocol = make_protocol
        self._waiting_max = waiting_max
        self._waiting: set[asyncio.Task[None]] = set()
        self._sockets: list[socket.socket] = []
        """Those of the servers once more."""
        self._is_due = False
        self._servers: list[asyncio.Server] = []
        self.port = 0
        """The port, once started."""

    async def start(self, hosts: str, port: int, backlog: int = 100) -> None:
        """Listen, see ``kvnode.net.addresses.listen_hosts``; port 0 takes a free one.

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
            with suppress(OSError):  # nobody waits; the loop's own server meets any other error too
                for _ in range(min(ACCEPTS_PER_TURN, self._waiting_max - len(self._waiting))):
                    task = asyncio.create_task(self._connect(listening.accept()[0]))
                    self._waiting.add(task)
                    task.add_done_callback(self._waiting.discard)

    async def _connect(self, accepted: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._make_protocol, accepted)
        except OSError:
            accepted.close()

    def close(self) -> None:
        """Stop listening; connections stay. Idempotent."""
        for server in self._servers:
            server.close()
        while self._sockets:
            self._sockets.pop().close()

    async def wait_closed(self) -> None:
        """Wait until the loop has closed the sockets."""
        await asyncio.gather(*self._waiting)
        for server in self._servers:
            await server.wait_closed()
