"""Counts answers; ``metrics`` shows them."""

from __future__ import annotations

from typing import Final

BUCKETS_S: Final[tuple[float, ...]] = (
    0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0
)  # fmt: skip
"""Upper bounds of the latency histogram, seconds."""


class _Route:
    """The answers of one route."""

    __slots__ = ("buckets", "counts", "seconds")

    def __init__(self) -> None:
        self.counts: dict[str, dict[int, int]] = {}
        """By method and status."""
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.seconds = 0.0


class Recorder:
    """Counts of answered requests. Labels come from our own route table, so they are bounded."""

    __slots__ = ("_routes", "exceeded", "fast")

    def __init__(self) -> None:
        self._routes: dict[str, _Route] = {}
        self.fast = 0
        """Answers of the lean path."""
        self.exceeded = {"connections": 0, "read": 0, "write": 0}
        """How often a client went over a limit of its own."""

    def observe(self, route: str, method: str, status: int, seconds: float) -> None:
        """Count one answer."""
        answers = self._routes.get(route)
        if answers is None:
            answers = self._routes[route] = _Route()
        counts = answers.counts.get(method)
        if counts is None:
            counts = answers.counts[method] = {}
        counts[status] = counts.get(status, 0) + 1
        at = 0
        while at < len(BUCKETS_S) and BUCKETS_S[at] < seconds:
            at += 1
        answers.buckets[at] += 1
        answers.seconds += seconds

    @property
    def counts(self) -> dict[tuple[str, str, int], int]:
        """Route, method, status -> number of answers."""
        return {
            (route, method, status): count
            for route, answers in self._routes.items()
            for method, counts in answers.counts.items()
            for status, count in counts.items()
        }

    @property
    def durations(self) -> dict[str, list[float]]:
        """Route -> one count per bucket, one above all buckets, and the sum of seconds."""
        return {route: [*each.buckets, each.seconds] for route, each in self._routes.items()}
