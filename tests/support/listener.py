"""Closes an asyncio server while clients still connect to it."""

import asyncio


class Listener:
    """Stops accepting before it closes the server.

    Otherwise, asyncio would leak a connection that it has just accepted (python/cpython#109564).
    """

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server

    def close(self) -> None:
        loop = self._server.get_loop()
        loop.remove_reader(self._server.sockets[0].fileno())
        loop.call_soon(self._server.close)
