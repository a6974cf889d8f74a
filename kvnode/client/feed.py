"""Follows a change feed over all nodes of the cluster.

The only state of a ``ChangeFeed`` is its ``position``, the id of the last event. Whenever a stream ends,
breaks, falls silent or reports that its node has no leader, the feed resumes from that position at the next
address. It therefore yields every change once, whatever happens to nodes and connections. It ends only with
``Compacted``, after it was disconnected for longer than changes are retained.
"""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, nullcontext
from ssl import SSLContext
from typing import TYPE_CHECKING, Final, Self
from urllib.parse import quote

from yarl import URL

from kvnode.client.concurrency import callbacks, runtime
from kvnode.client.events import Event, EventParser
from kvnode.client.network.transport import HttpTransport
from kvnode.client.origin import has_server_headers
from kvnode.client.results import Change, parse_change, parse_compacted, parse_entry
from kvnode.client.routes import Outgoing, display_url, route_url
from kvnode.common.net.backoff import Backoff
from kvnode.common.net.error_texts import is_leaderless_comment
from kvnode.errors import (
    BadRequest,
    ForeignResponse,
    KvnodeError,
    NoLeader,
    NotNow,
    PeerUnreachable,
)

if TYPE_CHECKING:  # slow to import
    import aiohttp

SILENCE_S: Final = 50.0
"""A node that sends nothing for three heartbeats is considered dead."""
_PAUSE_S: Final = 0.1
_PAUSE_MAX_S: Final = 3.0


class ChangeFeed:
    """A stream of the changes under a prefix. Iterate with ``async for change in feed``.

    Create one with ``KvnodeClient.changes``. Close it with ``aclose``, or use it as a context manager.

    Attributes:
        position: The ID of the last event, including heartbeats, or empty before the first. It covers
            every change yielded so far. Pass it as ``since`` to resume in a later feed.
        ready: Whether the feed has caught up with the state at the time when it connected.
        reconnects: How often the feed has reconnected.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession
        | Callable[[], Awaitable[aiohttp.ClientSession | HttpTransport]],
        ssl: SSLContext | bool,
        bases: Sequence[URL],
        prefix: str,
        *,
        since: str | int | None,
        initial: bool,
        stale: bool,
        connect_timeout_s: float,
        silence_s: float = SILENCE_S,
        server_name: str | None = None,
        on_status: Callable[[NotNow | None], object] | None = None,
    ) -> None:
        """Create the feed without connecting. See ``KvnodeClient.changes`` for the arguments.

        ``session`` can be a coroutine function that opens one. It is called when iteration starts.
        """

        async def connect() -> HttpTransport:
            pool = await session() if callable(session) else session
            if isinstance(pool, HttpTransport):
                return pool
            from kvnode.client.network.connections import Connections

            return Connections(pool, lambda: ssl, server_name, connect_timeout_s)

        self._connect = connect
        self._path = "/v1/watch/" + quote(prefix, safe="/", errors="surrogateescape")
        wanted = (("initial", initial), ("stale", stale))
        self._query = [(name, "") for name, is_wanted in wanted if is_wanted]
        self._silence_s = silence_s
        self._on_status = on_status or self._log_status
        self._failures = 0
        """The number of connections that failed since the feed last caught up."""
        self._bases = bases
        self._backoff = Backoff(_PAUSE_S, _PAUSE_MAX_S)
        self._changes = self._run()
        self._is_closed = False
        self._has_connected = False
        self._reading: asyncio.Timeout | None = None
        """Interrupts the task that is waiting for a change."""
        self.position = "" if since is None else str(since)
        self.ready = False
        self.reconnects = 0

    def __aiter__(self) -> Self:
        """Return the feed itself, so all iterators share one position."""
        return self

    async def __anext__(self) -> Change:
        """Return the next change. After a cancellation or timeout, the next call resumes from
        ``position``.

        Raises:
            Compacted: The changes after ``position`` are no longer retained.
            BadRequest: The server rejected the request.
        """
        while (change := await self._next()) is None:
            pass
        return change

    async def catch_up(self) -> tuple[Change, ...]:
        """Wait until the feed is ``ready``, and return the changes up to that point.

        With ``initial``, the result is the complete initial state, with each key once. Iteration continues
        with the first later change. Call this before iterating. A cancellation discards the changes that
        were received so far.
        """
        changes: list[Change] = []
        connection = self.reconnects
        while not self.ready:
            change = await self._next()
            if connection != self.reconnects and changes and not changes[-1].event_id:
                changes.clear()  # an interrupted initial state starts again
            connection = self.reconnects
            if change is not None:
                changes.append(change)
        return tuple(changes)

    async def _next(self) -> Change | None:
        """Return the next change, or None when a connection has caught up."""
        if self._reading is not None:
            raise BadRequest("another task is already reading this feed")
        if self._is_closed:
            raise StopAsyncIteration
        reading = self._reading = None if runtime.is_blocking() else asyncio.timeout(None)
        try:
            async with reading or nullcontext():
                return await anext(self._changes)
        except KvnodeError:
            self._is_closed = True
            raise
        except BaseException as error:
            if reading is not None and reading.expired() and isinstance(error, TimeoutError):
                raise StopAsyncIteration from None
            self.reconnects += 1  # the interrupted stream has ended
            self._changes = self._run()
            if isinstance(error, StopAsyncIteration):  # an earlier event loop has closed it
                return None
            raise
        finally:
            self._reading = None

    async def __aenter__(self) -> Self:
        """Return the feed."""
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Close the feed."""
        await self.aclose()

    async def aclose(self) -> None:
        """Close the feed. Idempotent; it ends the iteration of another task."""
        self._is_closed = True
        if self._reading is not None and not self._reading.expired():
            self._reading.reschedule(0)
        await runtime.poll(lambda: self._reading is None)
        await self._changes.aclose()

    # -- the loop -----------------------------------------------------------------------------------

    async def _run(self) -> AsyncGenerator[Change | None]:
        connections = None
        while True:
            try:
                connections = connections or await self._connect()
                base = self._bases[self.reconnects % len(self._bases)]
                async with aclosing(self._follow(connections, base)) as changes:
                    async for change in changes:
                        yield change
            except NotNow as error:
                # Reading changes nothing, so every failure is retried.
                await callbacks.call(self._on_status, error)
            self.reconnects += 1
            await runtime.sleep(self._backoff.next())

    async def _follow(self, connections: HttpTransport, base: URL) -> AsyncGenerator[Change | None]:
        """Yield the changes of one connection, and raise ``NotNow`` with the reason when it ends."""
        url = route_url(base, self._path, self._query)
        request = Outgoing(
            "GET", url, None, {"Last-Event-ID": self.position} if self.position else {}
        )
        async with connections.stream(request, silence_s=self._silence_s) as response:
            # At first, a bare 404 may be from Consul, which lacks the route.
            if (
                self._has_connected
                and response.status == 404
                and not has_server_headers(response.headers)
            ):
                raise ForeignResponse(
                    f"{display_url(base)}: HTTP 404 from a server other than kvnode"
                )
            await response.require_success(url)
            self._has_connected = True
            parser = EventParser()
            while data := await response.read():
                for event in parser.feed(data):
                    change = self._take(event)
                    if event.name == "ready":
                        await callbacks.call(self._on_status, None)
                    if change is not None or event.name == "ready":
                        yield change
                    elif is_leaderless_comment(event.comment):
                        raise NoLeader(f"{display_url(base)}: the node is cut off from the leader")
            raise PeerUnreachable(f"{display_url(base)}: the node closed the change feed")

    def _log_status(self, error: NotNow | None) -> None:
        """Log an outage once, after every address has failed."""
        self._failures = 0 if error is None else self._failures + 1
        if self._failures == len(self._bases) + 1:
            runtime.LOG.warning("kvnode: %s; the change feed keeps reconnecting", error)

    def _take(self, event: Event) -> Change | None:
        """Advance the position, and return the event's change if it has one."""
        change = None
        if event.name in {"set", "delete"}:
            change = parse_change(event.id, event.data)
        elif event.name == "entry":
            change = parse_entry(event.data)
        elif event.name == "compacted":
            raise parse_compacted(event.data)
        elif event.name == "ready":
            self.ready = True
        if change is not None or event.comment == "up to date":
            self._backoff.reset()
        self.position = event.id or self.position
        return change
