"""A listener for ports without TLS."""

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from kvnode.common.net.addresses import listen_hosts
from kvnode.common.scheduling.tasks import spawn

ACCEPTS_PER_ITERATION = 64
"""Limit on additional accepts per event-loop iteration. Each takes about 50 µs."""
SERVERS_PER_SOCKET = 8
"""This many servers share a busy socket, so that the loop accepts as many connections per iteration."""
BURST_ITERATIONS = 2
"""The additional accepts begin when the servers have fallen behind for more than this many iterations."""


class PlainListener:
    """Listens on one port at one or more addresses. Call ``start``, then ``close``."""

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol], waiting_max: int = 0) -> None:
        """Create the listener. It does not listen until ``start`` is called.

        uvloop accepts only one connection per event-loop iteration, so on a busy node a health probe
        could wait a second behind a burst of new clients. If ``waiting_max`` is set, several servers
        therefore share each socket, and a burst triggers additional accepts, which cost several times as
        much. At most ``waiting_max`` of those connections wait for their protocol at a time.
        """
        self._make_protocol = make_protocol
        self._waiting_max = waiting_max
        self._waiting: set[asyncio.Task[None]] = set()
        self._sockets: list[socket.socket] = []
        """Duplicates of the servers' listening sockets, for the additional accepts."""
        self._accepts = 0
        """The connections that the servers have accepted in this iteration."""
        self._full_iterations = 0
        """The consecutive iterations in which every server accepted a connection."""
        self._servers: list[asyncio.Server] = []
        self.port = 0
        """The bound port, set by ``start``."""

    async def start(
        self, hosts: str, port: int, backlog: int = 100, bound: Sequence[socket.socket] = ()
    ) -> None:
        """Start listening on ``hosts`` (see ``net.addresses.listen_hosts``). Port 0 picks a free
        port. If another listener has ``bound`` the sockets already, duplicates of those are used.

        Raises:
            OSError: An address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        self.port = port
        accepted = partial(self._accepted, loop)

        async def add(server: asyncio.Server) -> None:
            self._servers.append(server)
            if self._waiting_max:
                for each in server.sockets:
                    self._sockets.append(each.dup())
                    self._sockets[-1].setblocking(False)
                    for _ in range(SERVERS_PER_SOCKET - 1):
                        self._servers.append(
                            await loop.create_server(accepted, sock=each.dup(), backlog=backlog)
                        )
            self.port = server.sockets[0].getsockname()[1]

        try:
            for listening in bound:
                await add(await loop.create_server(accepted, sock=listening.dup(), backlog=backlog))
            for host in () if bound else listen_hosts(hosts):
                await add(await loop.create_server(accepted, host, self.port, backlog=backlog))
        except OSError:
            self.close()
            raise

    def duplicate_sockets(self) -> list[socket.socket]:
        """Return duplicates of the listening sockets, which keep the port open after ``close``."""
        unique = {each.getsockname(): each for server in self._servers for each in server.sockets}
        return [each.dup() for each in unique.values()]

    def _accepted(self, loop: asyncio.AbstractEventLoop) -> asyncio.Protocol:
        if self._sockets:
            if not self._accepts:
                loop.call_soon(self._accept_more)
            self._accepts += 1
        return self._make_protocol()

    def _accept_more(self) -> None:
        is_full, self._accepts = self._accepts >= SERVERS_PER_SOCKET, 0
        self._full_iterations = self._full_iterations + 1 if is_full else 0
        if self._full_iterations <= BURST_ITERATIONS:
            return
        for listening in self._sockets:
            with suppress(OSError):  # backlog is empty; the loop's server handles other errors
                for _ in range(min(ACCEPTS_PER_ITERATION, self._waiting_max - len(self._waiting))):
                    task = spawn(self._connect(listening.accept()[0]), name="accept")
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
