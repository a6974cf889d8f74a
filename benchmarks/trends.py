"""Decides whether the resources and the latency of a long run level off.

The first third of the run is a warm-up. A quantity levels off if its median in the last third exceeds its
median in the middle third by no more than a tolerance. Only samples between events count, because a fault
fills a volume or delays requests on purpose.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import pairwise
from operator import ne
from statistics import median
from typing import NamedTuple

LATENCY = "p99 ms"
SAMPLES_MIN = 10
"""The number of samples at rest that each of the two thirds needs for a verdict."""


class Quantity(NamedTuple):
    """A sampled value that must level off."""

    key: str
    title: str
    tolerance: float
    """The accepted growth, as a fraction."""
    combine: Callable[[Sequence[float]], float] = max
    """Reduces the servers' values to one that stays the same when leadership or clients move."""
    is_reset_by_restart: bool = False


MEMORY = Quantity("private MiB", "Private memory of the largest server, MiB", 0.05, max, True)
QUANTITIES = (
    MEMORY,
    Quantity("descriptors", "Descriptors of all servers", 0.05, sum, True),
    Quantity("volume %", "Use of the fullest volume, %", 0.05),
    Quantity(LATENCY, "p99 latency, ms", 0.25),
)


@dataclass(frozen=True)
class Sample:
    """Each server's resources at one time, and the latency since the previous sample."""

    minute: float
    values: dict[str, list[float]]
    boots: list[int]
    """The number of times that each server has started."""


@dataclass(frozen=True)
class Event:
    """A fault with its recovery, a backup, a rotation or an upgrade. The times are minutes."""

    kind: str
    began: float
    ended: float


@dataclass
class Recording:
    """The samples and events of one run, in the order of time."""

    samples: list[Sample] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)

    @property
    def minutes(self) -> float:
        return self.samples[-1].minute

    def at_rest(self) -> list[Sample]:
        """Return the samples whose interval overlaps no event."""
        return [
            sample
            for previous, sample in pairwise(self.samples)
            if not any(
                event.began < sample.minute and previous.minute < event.ended
                for event in self.events
            )
        ]


class Outcome(StrEnum):
    """The result for one quantity. Only ``LEVEL`` passes."""

    LEVEL = "levels off"
    GROWS = "grows"
    TOO_SHORT = "unknown: too few samples at rest"
    RESTARTED = "unknown: every server restarted"


class Verdict(NamedTuple):
    """A quantity's outcome, with its medians in the middle and the last third if they are known."""

    quantity: Quantity
    outcome: Outcome
    medians: tuple[float, ...] = ()


def series(samples: Sequence[Sample], quantity: Quantity) -> list[tuple[float, float]]:
    """Return the minute and the value of each sample that has the quantity."""
    return [
        (sample.minute, quantity.combine(sample.values[quantity.key]))
        for sample in samples
        if quantity.key in sample.values
    ]


def assess(recording: Recording, quantities: Sequence[Quantity] = QUANTITIES) -> list[Verdict]:
    """Return a verdict for each quantity."""
    return [_assess(recording, quantity) for quantity in quantities]


def _assess(recording: Recording, quantity: Quantity) -> Verdict:
    third = recording.minutes / 3
    samples = [sample for sample in recording.at_rest() if sample.minute > third]
    points = series(samples, quantity)
    middle = [value for minute, value in points if minute <= 2 * third]
    last = [value for minute, value in points if minute > 2 * third]
    if min(len(middle), len(last)) < SAMPLES_MIN:
        return Verdict(quantity, Outcome.TOO_SHORT)
    before, after = median(middle), median(last)
    if after > before * (1 + quantity.tolerance):
        outcome = Outcome.GROWS
    elif quantity.is_reset_by_restart and all(
        map(ne, samples[0].boots, samples[-1].boots, strict=False)
    ):
        outcome = Outcome.RESTARTED
    else:
        outcome = Outcome.LEVEL
    return Verdict(quantity, outcome, (before, after))


def table(verdicts: Sequence[Verdict]) -> str:
    """Return the verdicts as a Markdown table."""
    lines = [
        "| Median at rest | Middle third | Last third | Change | Limit | Verdict |",
        "|---|---:|---:|---:|---:|---|",
    ]
    for quantity, outcome, medians in verdicts:
        figures = "- | - | -"
        if medians:
            before, after = medians
            figures = f"{before:.1f} | {after:.1f} | {after / before - 1:+.1%}"
        lines.append(f"| {quantity.title} | {figures} | {quantity.tolerance:+.0%} | {outcome} |")
    return "\n".join(lines)
