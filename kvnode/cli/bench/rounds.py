"""The measurements of one round of a run. Their spread tells a change from noise."""

from collections import defaultdict
from typing import Any

from kvnode.cli.bench.histogram import LatencyHistogram
from kvnode.cli.bench.plan import Operation


class Round:
    """The requests that completed within one round."""

    def __init__(self) -> None:
        """Create an empty round."""
        self.unsuccessful = 0
        self._operations: defaultdict[Operation, LatencyHistogram] = defaultdict(LatencyHistogram)

    def add(self, operation: Operation, latency_s: float) -> None:
        """Record a successful request."""
        self._operations[operation].add(latency_s)

    def document(self, seconds: float) -> dict[str, Any]:
        """Return the figures that a comparison tests."""
        overall = LatencyHistogram.merged(self._operations.values())
        return {
            "per_second": round(overall.count / seconds, 1),
            "unsuccessful": self.unsuccessful,
            "p99_ms": overall.percentiles_ms(self.unsuccessful)["p99"],
            "p50_ms": {op.value: times.document()["p50"] for op, times in self._operations.items()},
        }
