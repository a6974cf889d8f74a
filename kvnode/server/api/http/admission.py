"""Admission control: limits on connections, requests, and buffered request and response bytes (RC-67)."""

import asyncio
from collections.abc import Callable
from typing import Final

from kvnode.errors import Overloaded
from kvnode.server.api.http.usage import WINDOW_S, Shares, UsageTable

LARGE_RESPONSE_BYTES: Final = 8 * 1024
"""Responses up to this size are not counted, because the limit on requests already bounds their total."""
REJECTED_CONNECTIONS_MAX = 1_024
"""Connections above the limit that stay open to receive an error. A further one replaces the oldest."""
LINGER_S = 2.0
"""How long to discard input after rejecting a request that is still being sent. Closing immediately
would reset the connection, and the client might never see the response.
"""
SLOW_S = 1.0
"""Under memory pressure, a client that has not read its response for this long is disconnected."""


class AdmissionControl:
    """Counts the work in progress in both servers, so that excess requests are rejected before any work."""

    def __init__(
        self, *, connections_max: int, requests_max: int, bytes_max: int, streams_max: int = 1_000
    ) -> None:
        self.tokens = UsageTable()
        self.addresses = UsageTable()
        self.window = 0
        """The number of the current window for the rates in ``usage``."""
        self.connection_shares = Shares()
        self.stream_shares = Shares()
        self.excess: dict[object, Callable[[], bool]] = {}
        """The connections above a limit, oldest first, with a function that aborts an idle one."""
        self.connections = 0
        """All open connections, including ``excess``."""
        self.connections_max = connections_max
        self.requests = 0
        self.parked = 0
        """Blocking queries that wait for a change. The limit on watchers applies to them instead."""
        self.delayed = 0
        """Requests that wait because of ``kvnode limit``. ``throttle`` limits their number."""
        self.streams = 0
        """Open endless streams. ``streams_max`` applies to them instead of ``requests_max``."""
        self.streams_max = streams_max
        self.requests_max = requests_max
        self.body_bytes = 0
        """Received body bytes of the requests in progress."""
        self.response_bytes = 0
        """Bytes of large responses that clients have not read yet."""
        self.bytes_max = bytes_max
        """The limit for request bodies, and separately for responses."""
        self.rejected = 0
        """The number of rejections, for the metrics."""
        self._idle: asyncio.Event | None = None
        self._slow: dict[object, tuple[float, Callable[[], None]]] = {}

    def advance_usage(self, now: float) -> None:
        """Update ``window``, and drop idle users."""
        self.window = int(now // WINDOW_S)
        self.tokens.expire(self.window)
        self.addresses.expire(self.window)

    def enter(self) -> None:
        """Count the start of a request."""
        self.requests += 1

    def leave(self) -> None:
        """Count the end of a request, after its response or a disconnect."""
        self.requests -= 1
        assert self.requests >= 0, "leave() without a matching enter()"
        if self._idle is not None and not self.requests:
            self._idle.set()

    def park(self) -> None:
        """Count a request as a waiting blocking query, which does not count toward ``requests_max``."""
        self.leave()
        self.parked += 1

    def unpark(self) -> None:
        """Count a blocking query as a request in progress again."""
        self.parked -= 1
        self.enter()

    def begin_delay(self) -> None:
        """Count a request as delayed, which does not count toward ``requests_max``."""
        self.leave()
        self.delayed += 1

    def end_delay(self) -> None:
        """Count a delayed request as a request in progress again."""
        self.delayed -= 1
        self.enter()

    def check_stream_limit(self, user: str) -> Overloaded | None:
        """Return an error if no further endless stream may start, otherwise None."""
        if self.streams >= self.streams_max and not self.stream_shares.shed_for(user):
            self.rejected += 1
            return Overloaded(f"{self.streams_max} streams are open")
        return None

    def begin_stream(self) -> None:
        """Count a request as an endless stream, which does not count toward ``requests_max``."""
        self.leave()
        self.streams += 1

    def end_stream(self) -> None:
        """Count an endless stream that has ended as a request in progress again."""
        self.streams -= 1
        self.enter()

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait until no request is in progress. Return False on timeout."""
        if not self.requests:
            return True
        self._idle = asyncio.Event()
        try:
            async with asyncio.timeout(timeout_s):
                await self._idle.wait()
        except TimeoutError:
            return False
        return True

    @property
    def is_busy(self) -> bool:
        """Whether a limit on the requests in progress is reached, so that only the reserve remains."""
        return self.requests >= self.requests_max or self.body_bytes >= self.bytes_max

    def refusal(self, reserve: int = 0) -> Overloaded | None:
        """Return an error if a request would exceed the limits by more than ``reserve`` eighths."""
        if 8 * self.requests >= (8 + reserve) * self.requests_max:
            self.rejected += 1
            return Overloaded(f"{self.requests_max} requests are in progress")
        if 8 * self.body_bytes >= (8 + reserve) * self.bytes_max:
            self.rejected += 1
            return Overloaded(f"{self.bytes_max} bytes of requests are in progress")
        return None

    def reserve_response(self, size: int) -> Overloaded | None:
        """Reserve ``size`` bytes for a response and return None, or return an error if they do not fit.

        The caller releases the reservation with ``response_bytes -= size``.
        """
        if self.response_bytes + size > self.bytes_max and self.response_bytes:
            self.rejected += 1
            return Overloaded(f"{self.response_bytes} bytes of responses are waiting to be read")
        self.response_bytes += size
        return None

    def mark_slow(self, client: object, since: float, cut: Callable[[], None]) -> None:
        """Record that a client has stopped reading its response. ``cut`` aborts its connection."""
        self._slow.setdefault(client, (since, cut))

    def clear_slow(self, client: object) -> None:
        """Record that a client has resumed reading or has disconnected."""
        self._slow.pop(client, None)

    def relieve(self, now: float) -> None:
        """Disconnect the slowest clients while unread responses use more than half of the limit."""
        while self._slow and 2 * self.response_bytes > self.bytes_max:
            client, (since, cut) = next(iter(self._slow.items()))
            if now - since < SLOW_S:
                return
            del self._slow[client]
            cut()

    @property
    def is_crowded(self) -> bool:
        """Whether so many connections are open that a new one replaces an excess one."""
        return self.connections > self.connections_max + min(
            self.connections_max, REJECTED_CONNECTIONS_MAX
        )

    @property
    def is_full(self) -> bool:
        """Whether no further connection can be admitted."""
        return self.connections - len(self.excess) >= self.connections_max

    def evict_excess(self) -> None:
        """Abort the oldest excess connection that has no request in progress."""
        for connection, evict in self.excess.items():
            if evict():
                self.excess[connection] = _evicted
                return


def _evicted() -> bool:
    return False
