"""The measurements of each second of a benchmark, in which a stall or a failover is visible."""

from dataclasses import dataclass, field
from math import ceil
from typing import Any

from kvnode.cli.bench.histogram import LatencyHistogram


@dataclass(slots=True)
class Second:
    """The requests that completed within one second."""

    times: LatencyHistogram = field(default_factory=LatencyHistogram)
    unsuccessful: int = 0
    connections_lost: int = 0

    def document(self, number: int) -> dict[str, Any]:
        """Return the counts, and the latencies unless no request succeeded."""
        latency = self.times.document()
        return {
            "second": number,
            "answered": self.times.count,
            "unsuccessful": self.unsuccessful,
            "connections_lost": self.connections_lost,
            **{
                f"{name}_ms": latency[name] if self.times.count else None
                for name in ("p50", "p99", "max")
            },
        }


class Series:
    """Consecutive seconds. Only the current one retains its histogram."""

    def __init__(self, duration_s: float) -> None:
        """Create an empty series. Requests that complete after ``duration_s`` count for the last second."""
        self._last = ceil(duration_s) - 1
        self._past: list[dict[str, Any]] = []
        self._current = Second()

    def at(self, elapsed_s: float) -> Second:
        """Return the second that contains ``elapsed_s``, which must not decrease between calls."""
        while len(self._past) + 1 <= elapsed_s and len(self._past) < self._last:
            self._past.append(self._current.document(len(self._past)))
            self._current = Second()
        return self._current

    def document(self, elapsed_s: float) -> list[dict[str, Any]]:
        """Return every second up to ``elapsed_s``, including those without a response."""
        current = self.at(elapsed_s)
        return [*self._past, current.document(len(self._past))]
