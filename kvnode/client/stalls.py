"""Detects a node that accepts connections but does not respond, such as a frozen process.

A shorter timeout for each attempt would also abort requests that are merely slow. Instead, a node with an
overdue request is probed, and its requests are abandoned only if the probe times out too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kvnode.client.routes import Reply
from kvnode.errors import KvnodeError, Timeout

OVERDUE_S: Final = 3.0
"""The time without a response after which a node is probed, and the interval between probes."""
PROBE_S: Final = 2.0
"""The timeout of a probe."""


class StallDetector:
    """Watches the requests to one node. All overdue requests share one probe."""

    def __init__(self, origin: str, probe: Callable[[float], Awaitable[object]]) -> None:
        """``probe`` sends a trivial request to the node at ``origin``, with the given timeout."""
        self._origin = origin
        self._probe = probe
        self._overdue: set[asyncio.Timeout] = set()
        self._task: asyncio.Task[None] | None = None

    async def watch(self, request: Awaitable[Reply], wait_s: float) -> Reply:
        """Return the response to a request, which the server may hold for ``wait_s``.

        Raises:
            Timeout: The node has stalled. The request may still take effect.
        """
        limit = asyncio.timeout(None)
        timer = asyncio.get_running_loop().call_later(wait_s + OVERDUE_S, self._suspect, limit)
        try:
            async with limit:
                return await request
        except TimeoutError:
            if not limit.expired():
                raise
            raise Timeout(f"{self._origin}: no response in time", took_effect="unknown") from None
        finally:
            timer.cancel()
            self._overdue.discard(limit)
            if self._task is not None and not self._overdue:
                self._task.cancel()
                self._task = None

    def _suspect(self, limit: asyncio.Timeout) -> None:
        self._overdue.add(limit)
        if self._task is None:
            self._task = asyncio.create_task(self._keep_probing())

    async def _keep_probing(self) -> None:
        while True:
            try:
                await self._probe(PROBE_S)
            except Timeout:
                while self._overdue:
                    self._overdue.pop().reschedule(0)
            except KvnodeError:
                pass  # a node that is shutting down rejects connections, but completes its requests
            await asyncio.sleep(OVERDUE_S)
