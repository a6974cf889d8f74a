"""Ratios are computed per round, and percentiles account for delayed requests."""

import pytest

from benchmarks.processes import HarnessError
from benchmarks.stats import Cell, Sample, Throughput, median_of, percentile, ratio

CELL = Cell("keys", "put", 32)


def samples(**rates: list[float | None]) -> list[Sample]:
    return [
        Sample(CELL, system, number, per_s, 1, 2, 3, 4, 0)
        for system, rounds in rates.items()
        for number, per_s in enumerate(rounds)
        if per_s is not None
    ]


def test_ratio_is_taken_within_rounds():
    assert ratio(samples(kvnode=[100, 50, 90], etcd=[200, 100, 100]), CELL, "etcd") == (
        0.5,
        0.5,
        0.9,
    )


def test_round_without_both_systems_has_no_ratio():
    assert ratio(samples(kvnode=[100, 100], etcd=[None, 400]), CELL, "etcd") == (0.25, 0.25, 0.25)
    assert ratio(samples(kvnode=[100, None], etcd=[None, 400]), CELL, "etcd") is None


def test_median_covers_one_system():
    found = samples(kvnode=[1, 2, 9], etcd=[50])
    assert median_of(found, CELL, "kvnode", "per_s") == 2
    assert median_of(found, CELL, "consul", "per_s") is None


def test_one_long_stall_raises_the_99th_percentile():
    result = Throughput.of([0.001] * 999 + [1.0], seconds=2.0, connections=1)
    assert (result.responses, result.p50_ms) == (1000, pytest.approx(1))
    assert result.p99_ms > 900


def test_percentile_is_the_value_at_its_rank():
    values = list(range(200, 0, -1))
    assert (percentile(values, 0.5), percentile(values, 0.99)) == (100, 198)
    assert percentile([7], 0.5) == percentile([7], 0.99) == 7


def test_percentile_of_nothing_invalidates_the_measurement():
    with pytest.raises(HarnessError, match="too short"):
        percentile([], 0.5)
