"""Counts responses and their latencies. ``metrics`` exports them."""

from __future__ import annotations

from typing import Final

BUCKETS_S: Final[tuple[float, ...]] = (
    0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0
)  # fmt: skip
"""The upper bounds of the latency histogram's buckets, in seconds."""


class _Route:
    """The counters of one route."""

    __slots__ = ("buckets", "counts", "seconds")

    def __init__(self) -> None:
        self.counts: dict[str, dict[int, int]] = {}
        """The number of responses by method and status."""
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.seconds = 0.0


class RequestCounters:
    """Counts responses. The labels come from the route table, so their number is limited."""

    __slots__ = ("_routes", "exceeded", "fast")

    def __init__(self) -> None:
        self._routes: dict[str, _Route] = {}
        self.fast = 0
        """The number of responses from the fast path."""
        self.exceeded = {"connections": 0, "read": 0, "write": 0}
        """How often each per-client limit was exceeded."""

    def observe(self, route: str, method: str, status: int, seconds: float) -> None:
        """Count one response."""
        counters = self._routes.get(route)
        if counters is None:
            counters = self._routes[route] = _Route()
        counts = counters.counts.get(method)
        if counts is None:
            counts = counters.counts[method] = {}
        counts[status] = counts.get(status, 0) + 1
        at = 0
        while at < len(BUCKETS_S) and BUCKETS_S[at] < seconds:
            at += 1
        counters.buckets[at] += 1
        counters.seconds += seconds

    @property
    def counts(self) -> dict[tuple[str, str, int], int]:
        """The number of responses by route, method and status."""
        return {
            (route, method, status): count
            for route, counters in self._routes.items()
            for method, counts in counters.counts.items()
            for status, count in counts.items()
        }

    @property
    def durations(self) -> dict[str, list[float]]:
        """For each route: the count of each bucket, the count above all buckets, and the total seconds."""
        return {route: [*each.buckets, each.seconds] for route, each in self._routes.items()}
