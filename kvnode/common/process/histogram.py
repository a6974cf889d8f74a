"""A histogram of durations that is cheap enough for the request path. ``http.metrics`` exports it."""

from typing import Final, final

LATENCY_BUCKETS_S: Final[tuple[float, ...]] = (
    0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0
)  # fmt: skip


@final
class Histogram:
    """Counts durations by bucket. It has no lock: one thread may write, and any thread may read."""

    __slots__ = ("bounds_s", "counts", "sum_s")

    def __init__(self, bounds_s: tuple[float, ...] = LATENCY_BUCKETS_S) -> None:
        """Take the inclusive upper bounds of the buckets, in ascending order."""
        self.bounds_s: Final = bounds_s
        self.counts: Final = [0] * (len(bounds_s) + 1)
        """The count of each bucket (not cumulative), followed by the count above the last bound."""
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        at = 0
        for bound in self.bounds_s:
            if seconds <= bound:
                break
            at += 1  # also counts the last bound
        self.counts[at] += 1
        self.sum_s += seconds

    def add(self, other: Histogram) -> None:
        """Add the observations of a histogram that has the same buckets."""
        for at, count in enumerate(other.counts):
            self.counts[at] += count
        self.sum_s += other.sum_s


def quantile(buckets: list[tuple[float, int]], fraction: float) -> float | None:
    """Interpolate a quantile within its bucket, as Prometheus does. None if there are no samples."""
    rank, lower = fraction * sum(count for _, count in buckets), 0.0
    for upper, count in buckets:
        if count > 0 and rank <= count:
            return lower + (upper - lower) * rank / count
        rank, lower = rank - count, upper
    return None
