"""The connection pools of one destination: one for each event loop of the application, and a plain one."""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable
from importlib import import_module
from ssl import SSLContext
from typing import TYPE_CHECKING, Final

from kvnode.client.concurrency import runtime
from kvnode.client.environment import basic_authorization
from kvnode.client.network.destination import Destination
from kvnode.client.network.login import Login
from kvnode.client.network.plain import PlainPool
from kvnode.client.network.transport import HttpTransport
from kvnode.client.routes import base_url

if TYPE_CHECKING:  # slow to import
    from kvnode.client.network.connections import Connections

_CONNECTIONS: Final = "kvnode.client.network.connections"


async def load_aiohttp() -> None:
    """Import aiohttp in another thread, because the first import would stall the event loop."""
    if _CONNECTIONS not in sys.modules:
        await asyncio.to_thread(import_module, _CONNECTIONS)


class Pools:
    """Opens each pool on first use. All of them share one login."""

    def __init__(
        self,
        destination: Destination,
        tls: Callable[[], SSLContext] | None,
        server_name: str | None,
        connect_timeout_s: float,
    ) -> None:
        self._settings = (tls, server_name, connect_timeout_s)
        self._token = destination.token
        bases = [base_url(address) for address in destination.addresses]
        has_own_password = any(base.user or base.password for base in bases)
        self._headers = basic_authorization("" if has_own_password else destination.http_auth)
        self.anonymous = PlainPool(*self._settings, headers=self._headers, keep_alive=False)
        """Sends each request on a connection of its own, without the client's token."""
        self.login: Login | None = None
        if destination.login:
            self.login = Login(*destination.login, bases, self.anonymous.send)
        self._plain: PlainPool | None = None
        self._by_loop: dict[
            asyncio.AbstractEventLoop, tuple[Connections, AsyncGenerator[None]]
        ] = {}

    async def current(self) -> HttpTransport:
        """Return the pool that the running coroutine can use."""
        if not (runtime.is_blocking() or runtime.is_in_background()):
            return await self.of_loop()
        return self.plain()

    def plain(self) -> PlainPool:
        """Return the pool that works with any event loop, and without one."""
        if (pool := self._plain) is None:
            pool = self._plain = PlainPool(
                *self._settings, self._token, self.login, headers=self._headers, keep_alive=True
            )
        return pool

    async def of_loop(self) -> Connections:
        """Return the pool of the running event loop."""
        await load_aiohttp()
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            from kvnode.client.network.connections import Connections, open_pool

            pool = Connections(open_pool(self._token, self.login, self._headers), *self._settings)
            closer = _close_with_loop(pool)
            self._by_loop[loop] = pool, closer
            await anext(closer)
            await self._close_pools(None)
            return pool
        return self._by_loop[loop][0]

    async def close(self) -> None:
        """Log out and close the pools. The pool of another event loop is closed when that loop ends."""
        plain, self._plain = self._plain, None
        try:
            if self.login is not None:
                await self.login.log_out()
        finally:
            if plain is not None:
                await plain.close()
            await self._close_pools(runtime.running_loop())

    async def _close_pools(self, running: asyncio.AbstractEventLoop | None) -> None:
        """Close the pool of the given loop, and those of closed loops."""
        for loop in self._by_loop.copy():
            if (loop is running or loop.is_closed()) and (entry := self._by_loop.pop(loop, None)):
                await entry[1].aclose()


async def _close_with_loop(pool: Connections) -> AsyncGenerator[None]:
    """Close a pool at the end of ``asyncio.run``, whose only hook is that it closes generators."""
    try:
        yield
    finally:
        await pool.close()
