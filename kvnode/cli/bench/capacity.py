"""Searches for the highest rate that meets a target: it doubles the rate until a miss, and then bisects.

A step with too few requests for a percentile is repeated for longer, if the result would rest on it.
"""

from collections.abc import Sequence
from math import ceil, inf
from typing import Any, Final, NamedTuple

from kvnode.cli.bench.lateness import generator_limit, response_s
from kvnode.cli.bench.limits import USAGE_FIELDS
from kvnode.cli.bench.thresholds import (
    REQUESTS_MIN,
    Threshold,
    is_within_limits,
    misses,
    undecided,
    unsuccessful,
)
from kvnode.errors import BadRequest

STEPS_MAX: Final = 30
REPEAT_MAX_S: Final = 300.0
_REPEAT_MARGIN: Final = 1.25
"""The share of each operation in a step is random."""
_FIRST_RATE: Final = 100.0
_PRECISION: Final = 1.05
_FUTILE_FACTOR: Final = 8
"""The search ends if the first rate misses the target even when it is divided by this."""
_BUSY_SHARE: Final = 0.8
_SLOWDOWN: Final = 1.25


class RateStep(NamedTuple):
    """The result at one rate."""

    rate: float
    per_second: float
    p50_ms: float | None
    p99_ms: float | None
    unsuccessful: int
    missed: list[str]
    undecided: Sequence[str] = ()
    """The thresholds for which the step had too few requests."""

    @property
    def result(self) -> str:
        """Whether the step met the target, and otherwise why not."""
        if self.missed:
            return "missed: " + ", ".join(self.missed)
        return "undecided: " + ", ".join(self.undecided) if self.undecided else "met"


class CapacitySearch:
    """Run the load of ``next_step`` and ``note`` its document, until there is no next step."""

    def __init__(self, thresholds: Sequence[Threshold], first_rate: float, max_rate: float) -> None:
        """Create the search. A rate of 0 selects the default.

        Raises:
            BadRequest: The thresholds contain no target.
        """
        self._target = [each for each in thresholds if each.metric != "rate"]
        if not self._target:
            raise BadRequest("--find-capacity needs a target, such as --threshold 'p99<20ms'")
        self._max_rate = max_rate or inf
        self.first_rate = min(first_rate or _FIRST_RATE, self._max_rate)
        self._steps: dict[float, RateStep] = {}
        self._runs: dict[float, dict[str, Any]] = {}
        self._is_met: dict[float, bool] = {}
        """For an undecided step, whether its figures were within the limits."""
        self._repeated: set[float] = set()

    def next_step(self) -> tuple[float, float] | None:
        """Return the rate of the next step and its least duration in seconds, or None at the end."""
        if self._needs_repeat(self._lowest_missed):
            return self._repeat(self._lowest_missed)
        if rate := self._next_rate():
            return rate, 0.0
        return self._repeat(self._highest_met) if self._needs_repeat(self._highest_met) else None

    def note(self, run: dict[str, Any]) -> RateStep:
        """Judge and record a finished step. It replaces an earlier one at the same rate."""
        rate = run["settings"]["rate"]
        latency = run["all_latency_ms"]
        step = RateStep(
            rate,
            run["per_second"],
            latency["p50"],
            latency["p99"],
            unsuccessful(run),
            list(misses(run, self._target)),
            undecided(run, self._target),
        )
        if rate in self._steps:
            self._repeated.add(rate)
        self._is_met[rate] = not step.missed and is_within_limits(run, self._target)
        self._steps[rate] = step
        self._runs[rate] = run
        return step

    def document(self) -> dict[str, Any]:
        """Return the field ``capacity``, with the fields of the best step if one met the target."""
        missed = self._runs.get(self._lowest_missed)
        capacity = {
            "rate": self._highest_met or None,
            "target": [each.text for each in self._target],
            "limit": self._limit(),
            "steps": [step._asdict() for step in self._steps.values()],
            "lowest_miss": missed and {name: missed[name] for name in USAGE_FIELDS},
        }
        return self._runs.get(self._highest_met, {}) | {"capacity": capacity}

    @property
    def _highest_met(self) -> float:
        return max((rate for rate, is_met in self._is_met.items() if is_met), default=0.0)

    @property
    def _lowest_missed(self) -> float:
        return min((rate for rate, is_met in self._is_met.items() if not is_met), default=inf)

    def _next_rate(self) -> float | None:
        met, missed = self._highest_met, self._lowest_missed
        if not self._steps:
            return self.first_rate
        if not met:
            return missed / 2 if missed > self.first_rate / _FUTILE_FACTOR else None
        if met >= self._max_rate or missed <= met * _PRECISION or len(self._steps) >= STEPS_MAX:
            return None
        return min(met * 2, (met + missed) / 2, self._max_rate)

    def _is_undecided(self, rate: float) -> bool:
        step = self._steps.get(rate)
        return bool(step and step.undecided and not step.missed)

    def _needs_repeat(self, rate: float) -> bool:
        return self._is_undecided(rate) and rate not in self._repeated

    def _repeat(self, rate: float) -> tuple[float, float]:
        mix = self._runs[rate]["settings"]["mix"]
        total = sum(mix.values())
        requests = max(
            REQUESTS_MIN.get(each.metric, 0) * total / mix.get(each.operation, total)
            for each in self._target
        )
        return rate, min(REPEAT_MAX_S, ceil(requests * _REPEAT_MARGIN / rate))

    def _limit(self) -> str:
        if self.next_step():
            return "interrupted"
        run = self._runs.get(self._lowest_missed)
        if run is None:
            return "max_rate"
        if self._is_undecided(self._lowest_missed):
            return "too_few_requests"
        if unsuccessful(run):
            return "cluster"
        if generator_limit(run):
            return "generator"
        # A saturated server also occupies all connections, but each of its responses takes longer.
        is_busy = run["busy_connections"] >= run["settings"]["connections"] * _BUSY_SHARE
        unloaded_s = min(map(response_s, self._runs.values()))
        return "connections" if is_busy and response_s(run) < unloaded_s * _SLOWDOWN else "cluster"
