"""Durations are counted in the bucket of their upper bound."""

from kvnode.common.process.histogram import Histogram


def test_bounds_are_inclusive_and_histograms_add_up() -> None:
    first, second = Histogram((1.0, 2.0)), Histogram((1.0, 2.0))
    for seconds in (0.0, 1.0, 1.5, 9.0):
        first.observe(seconds)
    second.observe(2.0)
    first.add(second)
    assert (first.counts, first.sum_s) == ([2, 2, 1], 13.5)
