"""The results of measurements, and pure functions that summarize them."""

import math
from collections.abc import Iterable, Sequence
from statistics import median
from typing import NamedTuple

from benchmarks.processes import HarnessError

Figures = dict[str, float]
"""The results of a fixed-rate load. Each name ends with the unit."""


class Throughput(NamedTuple):
    """The result of one run of a load generator, in which every response was verified."""

    responses: int
    seconds: float
    p50_ms: float
    p99_ms: float

    @classmethod
    def of(cls, latencies_s: Sequence[float], seconds: float, connections: int) -> Throughput:
        """Summarize latencies with wrk's correction for coordinated omission.

        A slow response delays the requests that would have followed it, so those are added as samples.
        """
        interval = seconds * connections / len(latencies_s)
        samples = list(latencies_s)
        for latency in latencies_s:
            samples += [latency - n * interval for n in range(1, int(latency / interval))]
        samples.sort()
        p50, p99 = (samples[int(len(samples) * share)] * 1e3 for share in (0.5, 0.99))
        return cls(len(latencies_s), seconds, p50, p99)


class Cell(NamedTuple):
    """One row of a table."""

    suite: str
    load: str
    connections: int


class Sample(NamedTuple):
    """A valid measurement of one cell on one system."""

    cell: Cell
    system: str
    round: int
    per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    """CPU time of all three nodes per request."""
    client_cpu_us: float
    """CPU time of the load generator per request, including its start-up."""
    other_cores: float
    """Mean number of cores that unrelated processes used."""
    memory_mib: float = 0.0
    """Peak resident memory of the largest node."""


class Measurement(NamedTuple):
    """A valid measurement of one fixed-rate load on one system."""

    suite: str
    load: str
    system: str
    round: int
    figures: Figures


class Ratio(NamedTuple):
    """A comparison with another system over all rounds. Above 1, kvnode is better."""

    median: float
    least: float
    greatest: float


def ratio(samples: Iterable[Sample], cell: Cell, peer: str) -> Ratio | None:
    """Return kvnode's ratio to ``peer``, or None if no round has a valid measurement of both.

    The median of ratios, unlike the ratio of medians, cancels out a slowdown that affects both systems
    in one round.
    """
    rounds: dict[int, dict[str, float]] = {}
    for sample in samples:
        if sample.cell == cell:
            rounds.setdefault(sample.round, {})[sample.system] = sample.per_s
    found = [of["kvnode"] / of[peer] for of in rounds.values() if "kvnode" in of and peer in of]
    return Ratio(median(found), min(found), max(found)) if found else None


def cost_ratio(measurements: Iterable[Measurement], figure: str) -> Ratio | None:
    """Return Consul's figure divided by kvnode's, for the measurements of one load.

    The result is None if no round has both figures, or if kvnode's is always zero.
    """
    rounds: dict[int, dict[str, float]] = {}
    for measurement in measurements:
        rounds.setdefault(measurement.round, {})[measurement.system] = measurement.figures[figure]
    ratios = [
        costs["consul"] / costs["kvnode"]
        for costs in rounds.values()
        if "consul" in costs and costs.get("kvnode")
    ]
    return Ratio(median(ratios), min(ratios), max(ratios)) if ratios else None


def percentile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that is at least as large as ``share`` of the values.

    Raises:
        HarnessError: There are no values.
    """
    if not values:
        raise HarnessError("the measurement is too short to have a percentile")
    return sorted(values)[math.ceil(len(values) * share) - 1]


def median_of(samples: Iterable[Sample], cell: Cell, system: str, field: str) -> float | None:
    """Return the median of a field over all rounds, or None if every round is void."""
    found = [getattr(each, field) for each in samples if (each.cell, each.system) == (cell, system)]
    return float(median(found)) if found else None
