"""A latency histogram with buckets that are 2 % wide, for percentiles in constant memory."""

from bisect import bisect_left
from collections.abc import Iterable
from math import ceil, log
from operator import add
from typing import Final

PERCENTILES: Final = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99, "p99.9": 0.999, "max": 1.0}
_GROWTH: Final = 1.02
_LOG_GROWTH: Final = log(_GROWTH)
_MIN_S: Final = 1e-6
_BUCKETS: Final = 1200
"""Enough buckets for about five hours."""
_BINS_MS: Final = [digit * 10**power / 100 for power in range(10) for digit in (1, 2, 5)]


class LatencyHistogram:
    """A histogram of durations in seconds. Percentiles are accurate to 2 %; min, max, mean and count
    are exact.
    """

    __slots__ = ("_buckets", "count", "greatest", "least", "total")

    def __init__(self) -> None:
        """Create an empty histogram."""
        self._buckets = [0] * _BUCKETS
        self.count = 0
        self.total = 0.0
        self.least = 0.0
        self.greatest = 0.0

    def add(self, seconds: float) -> None:
        """Record a duration. One below a microsecond goes into the first bucket."""
        bucket = ceil(log(seconds / _MIN_S) / _LOG_GROWTH) if seconds > _MIN_S else 0
        self._buckets[min(bucket, _BUCKETS - 1)] += 1
        self.least = min(self.least, seconds) if self.count else seconds
        self.greatest = max(self.greatest, seconds)
        self.count += 1
        self.total += seconds

    @classmethod
    def merged(cls, parts: Iterable[LatencyHistogram]) -> LatencyHistogram:
        """Return a histogram with the durations of all parts."""
        whole = cls()
        for part in parts:
            if part.count:
                whole._buckets = [*map(add, whole._buckets, part._buckets, strict=True)]
                whole.least = min(whole.least, part.least) if whole.count else part.least
                whole.greatest = max(whole.greatest, part.greatest)
                whole.count += part.count
                whole.total += part.total
        return whole

    def percentile(self, share: float) -> float:
        """Return the duration at quantile ``share`` (0 to 1), or 0 if the histogram is empty."""
        return self._at_rank(ceil(share * self.count))

    def _at_rank(self, wanted: int) -> float:
        seen = 0
        for bucket, count in enumerate(self._buckets):
            seen += count
            if count and seen >= wanted:
                return min(_MIN_S * _GROWTH**bucket, self.greatest)
        return self.greatest

    def percentiles_ms(self, failures: int = 0) -> dict[str, float | None]:
        """Return ``PERCENTILES`` with ``failures`` ranked slowest. One without a sample is None."""
        figures: dict[str, float | None] = dict.fromkeys(PERCENTILES)
        for name, share in PERCENTILES.items():
            rank = ceil(share * (self.count + failures))
            if 0 < rank <= self.count:
                figures[name] = round(self._at_rank(rank) * 1000, 3)
        return figures

    def bins(self) -> list[dict[str, float]]:
        """Return the non-empty bins of the series 1, 2, 5, 10 ms and so on, by upper limit."""
        counts: dict[float, int] = {}
        for bucket, count in enumerate(self._buckets):
            if count:
                limit = _BINS_MS[bisect_left(_BINS_MS, _MIN_S * _GROWTH ** (bucket - 0.5) * 1000)]
                counts[limit] = counts.get(limit, 0) + count
        return [{"up_to_ms": limit, "count": count} for limit, count in counts.items()]

    def document(self) -> dict[str, float]:
        """Return the minimum, mean, percentiles and maximum in milliseconds."""
        figures = {
            "min": self.least,
            "mean": self.total / self.count if self.count else 0.0,
            "p50": self.percentile(0.5),
            "p90": self.percentile(0.9),
            "p99": self.percentile(0.99),
            "p99.9": self.percentile(0.999),
            "max": self.greatest,
        }
        return {name: round(seconds * 1000, 3) for name, seconds in figures.items()}
