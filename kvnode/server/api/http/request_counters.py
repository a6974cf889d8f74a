"""Counts responses and their latencies. ``metrics`` exports them."""

from typing import Final

from kvnode.common.process.histogram import Histogram

BLOCKING: Final = "blocking"
STREAM: Final = "stream"
OVERLOAD: Final = "overload"
"""The route label of a request that an overloaded node rejects. It counts as client traffic."""


class _Series:
    """The counters of one method on one route."""

    __slots__ = ("durations", "statuses", "untimed")

    def __init__(self) -> None:
        self.statuses: dict[int, int] = {}
        self.durations = Histogram()
        self.untimed = {BLOCKING: 0, STREAM: 0}


class ClientTraffic:
    """The totals of the requests that applications send, without probes and operators' requests."""

    def __init__(self) -> None:
        self.durations = {"read": Histogram(), "write": Histogram()}
        self.requests = {"read": 0, "write": 0, BLOCKING: 0, STREAM: 0}
        self.errors = 0
        """The number of responses with a 5xx status."""

    def add(self, method: str, series: _Series) -> None:
        """Add the counters of one method on one route."""
        kind = "write" if method in ("PUT", "POST", "DELETE") else "read"
        self.durations[kind].add(series.durations)
        self.requests[kind] += sum(series.durations.counts)
        for untimed, count in series.untimed.items():
            self.requests[untimed] += count
        self.errors += sum([count for status, count in series.statuses.items() if status >= 500])


class RequestCounters:
    """Counts responses. The labels come from the route table, so their number is limited."""

    __slots__ = ("_routes", "client_routes", "exceeded", "fast")

    def __init__(self) -> None:
        self._routes: dict[str, dict[str, _Series]] = {}
        self.client_routes: frozenset[str] = frozenset()
        """The routes that applications use."""
        self.fast = 0
        """The number of responses from the fast path."""
        self.exceeded = {"connections": 0, "read": 0, "write": 0}
        """How often each per-client limit was exceeded."""

    def observe(
        self, route: str, method: str, status: int, seconds: float, untimed: str = ""
    ) -> None:
        """Count one response.

        ``untimed`` is ``BLOCKING`` or ``STREAM`` if the client determines how long the request takes. Its
        duration is then not a latency, and is not recorded.
        """
        methods = self._routes.get(route)
        if methods is None:
            methods = self._routes[route] = {}
        series = methods.get(method)
        if series is None:
            series = methods[method] = _Series()
        series.statuses[status] = series.statuses.get(status, 0) + 1
        if untimed:
            series.untimed[untimed] += 1
        else:
            series.durations.observe(seconds)

    @property
    def counts(self) -> dict[tuple[str, str, int], int]:
        """The number of responses by route, method and status."""
        return {
            (route, method, status): count
            for route, methods in self._routes.items()
            for method, series in methods.items()
            for status, count in series.statuses.items()
        }

    def durations(self) -> dict[str, Histogram]:
        """Return the latencies of each route."""
        totals = {route: Histogram() for route in self._routes}
        for route, methods in self._routes.items():
            for series in methods.values():
                totals[route].add(series.durations)
        return totals

    def client_traffic(self) -> ClientTraffic:
        """Return the totals over the routes that applications use."""
        traffic = ClientTraffic()
        for route, methods in self._routes.items():
            if route in self.client_routes or route == OVERLOAD:
                for method, series in methods.items():
                    traffic.add(method, series)
        return traffic
