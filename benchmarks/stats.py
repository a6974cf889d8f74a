"""Pure functions that summarize measurements as medians, ranges and ratios."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import NamedTuple


class Cell(NamedTuple):
    """A load that is applied to every system: workload, target and number of connections."""

    workload: str
    target: str
    connections: int


class Spread(NamedTuple):
    """The median, minimum and maximum over all rounds."""

    median: float
    least: float
    greatest: float

    @classmethod
    def of(cls, figures: Sequence[float]) -> Spread:
        """Summarize one value per round. There must be at least one."""
        assert figures
        return cls(median(figures), min(figures), max(figures))


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One measurement: one cell, one system, one round."""

    cell: Cell
    system: str
    round: int
    per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    """CPU time of all three nodes per request, in microseconds."""
    foreign_cpu: float
    """Mean number of cores used during the measurement by processes other than the systems and wrk."""
    void: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """One cell of one system over all rounds; the spreads are None when every round is void."""

    cell: Cell
    system: str
    rounds: int
    """Number of rounds that are not void."""
    voids: tuple[str, ...]
    per_s: Spread | None
    p50_ms: Spread | None
    p99_ms: Spread | None
    cpu_us: Spread | None
    foreign_cpu: Spread | None
    ratios: Mapping[str, Spread]
    """kvnode's throughput divided by that of each other system, by name. Empty except in kvnode's
    summary.
    """


def ratio_spread(samples: Iterable[Sample], cell: Cell, system: str, peer: str) -> Spread | None:
    """Return the spread of the per-round ratios of ``system``'s throughput to ``peer``'s.

    Rounds in which either is missing or void are skipped, and the result is None if no round remains.
    The median of ratios, unlike the ratio of medians, cancels out a slowdown that affects both systems
    in one round.
    """
    by_round: dict[int, dict[str, float]] = {}
    for sample in samples:
        if sample.cell == cell and sample.void is None and sample.per_s > 0:
            by_round.setdefault(sample.round, {})[sample.system] = sample.per_s
    ratios = [of[system] / of[peer] for of in by_round.values() if system in of and peer in of]
    return Spread.of(ratios) if ratios else None


def summarize(samples: Sequence[Sample]) -> list[Summary]:
    """Return one summary per cell and system, in the order of their first sample."""
    pairs = list(dict.fromkeys((sample.cell, sample.system) for sample in samples))
    systems = list(dict.fromkeys(system for _, system in pairs))
    return [_summary(samples, cell, system, systems) for cell, system in pairs]


def _summary(samples: Sequence[Sample], cell: Cell, system: str, systems: Sequence[str]) -> Summary:
    mine = [sample for sample in samples if (sample.cell, sample.system) == (cell, system)]
    good = [sample for sample in mine if sample.void is None]

    def spread(field: str) -> Spread | None:
        return Spread.of([getattr(sample, field) for sample in good]) if good else None

    ratios = {
        peer: found
        for peer in systems
        if system == "kvnode" and peer != system
        if (found := ratio_spread(samples, cell, system, peer)) is not None
    }
    return Summary(
        cell=cell,
        system=system,
        rounds=len(good),
        voids=tuple(sample.void for sample in mine if sample.void is not None),
        per_s=spread("per_s"),
        p50_ms=spread("p50_ms"),
        p99_ms=spread("p99_ms"),
        cpu_us=spread("cpu_us"),
        foreign_cpu=spread("foreign_cpu"),
        ratios=ratios,
    )
