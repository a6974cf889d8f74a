"""Detects a node that accepts connections but does not respond, such as a frozen process.

A shorter timeout for each attempt would also abort requests that are merely slow. Instead, a node with an
overdue request is probed, and its requests are abandoned only if the probe times out too.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from kvnode.client.concurrency.scope import CURRENT, CancelScope
from kvnode.client.routes import Reply
from kvnode.errors import KvnodeError, Timeout

OVERDUE_S: Final = 3.0
"""The time without a response after which a node is probed, and the interval between probes."""
PROBE_S: Final = 2.0
"""The timeout of a probe."""


class NodeStalled(Timeout):
    """A node has responded neither to a request nor to a probe."""


class StallDetector:
    """Watches the requests to one node. The overdue requests of an event loop share one probe."""

    def __init__(self, origin: str, probe: Callable[[float], Awaitable[object]]) -> None:
        """``probe`` sends a trivial request to the node at ``origin``, with the given timeout."""
        self._origin = origin
        self._probe = probe
        self._overdue: dict[
            asyncio.AbstractEventLoop, tuple[set[asyncio.Timeout], asyncio.Task[None]]
        ] = {}
        """The overdue requests of each event loop, and the task that probes for them."""

    async def watch(self, request: Awaitable[Reply], wait_s: float) -> Reply:
        """Return the response to a request, which the server may hold for ``wait_s``.

        Raises:
            NodeStalled: The node has stalled. The request may still take effect.
        """
        if (scope := CURRENT.get()) is not None:
            with scope.alarm(wait_s + OVERDUE_S, partial(self._probe_in, scope)):
                return await request
        loop, limit = asyncio.get_running_loop(), asyncio.timeout(None)
        timer = loop.call_later(wait_s + OVERDUE_S, self._suspect, loop, limit)
        try:
            async with limit:
                return await request
        except TimeoutError:
            if not limit.expired():
                raise
            raise self._failure() from None
        finally:
            timer.cancel()
            if loop in self._overdue:
                limits, task = self._overdue[loop]
                limits.discard(limit)
                if not limits:
                    task.cancel()
                    del self._overdue[loop]

    def _probe_in(self, scope: CancelScope) -> float:
        if scope.run(self._has_stalled()):
            raise self._failure()
        return OVERDUE_S

    def _suspect(self, loop: asyncio.AbstractEventLoop, limit: asyncio.Timeout) -> None:
        if loop not in self._overdue:
            limits: set[asyncio.Timeout] = set()
            self._overdue[loop] = limits, loop.create_task(self._keep_probing(limits))
        self._overdue[loop][0].add(limit)

    async def _keep_probing(self, limits: set[asyncio.Timeout]) -> None:
        while True:
            if await self._has_stalled():
                while limits:
                    limits.pop().reschedule(0)
            await asyncio.sleep(OVERDUE_S)

    async def _has_stalled(self) -> bool:
        try:
            await self._probe(PROBE_S)
        except KvnodeError as error:
            # A node that is shutting down rejects connections, but completes its requests.
            return isinstance(error, Timeout)
        return False

    def _failure(self) -> NodeStalled:
        return NodeStalled(f"{self._origin}: no response in time", took_effect="unknown")
