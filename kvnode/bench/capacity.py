"""Searches for the highest rate that meets a target: it doubles the rate until a miss, and then bisects."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any, Final, NamedTuple

from kvnode.bench.lateness import generator_limit, response_s
from kvnode.bench.thresholds import Threshold, misses, unsuccessful
from kvnode.errors import BadRequest

STEPS_MAX: Final = 30
_FIRST_RATE: Final = 100.0
_PRECISION: Final = 1.05
_FUTILE_STEPS: Final = 4
"""The search ends if this many rates, each half of the last, all miss the target."""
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

    @property
    def result(self) -> str:
        """Whether the step met the target, and otherwise why not."""
        return "missed: " + ", ".join(self.missed) if self.missed else "met"


class CapacitySearch:
    """Run the load at ``next_rate`` and ``note`` its document, until there is no next rate."""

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
        self._steps: list[RateStep] = []
        self._runs: dict[float, dict[str, Any]] = {}
        self._highest_met = 0.0
        self._lowest_missed = inf

    def next_rate(self) -> float | None:
        """Return the rate of the next step, or None at the end."""
        met, missed = self._highest_met, self._lowest_missed
        if not self._steps:
            return self.first_rate
        if not met:
            return missed / 2 if len(self._steps) < _FUTILE_STEPS else None
        if met >= self._max_rate or missed <= met * _PRECISION or len(self._steps) >= STEPS_MAX:
            return None
        return min(met * 2, (met + missed) / 2, self._max_rate)

    def note(self, run: dict[str, Any]) -> RateStep:
        """Judge and record a finished step."""
        rate = run["settings"]["rate"]
        latency = run["all_latency_ms"]
        missed = list(misses(run, self._target))
        if missed:
            self._lowest_missed = rate
        else:
            self._highest_met = rate
        step = RateStep(
            rate, run["per_second"], latency["p50"], latency["p99"], unsuccessful(run), missed
        )
        self._steps.append(step)
        self._runs[rate] = run
        return step

    def document(self) -> dict[str, Any]:
        """Return the field ``capacity``, with the fields of the best step if one met the target."""
        capacity = {
            "rate": self._highest_met or None,
            "target": [each.text for each in self._target],
            "limit": self._limit(),
            "steps": [step._asdict() for step in self._steps],
        }
        return self._runs.get(self._highest_met, {}) | {"capacity": capacity}

    def _limit(self) -> str:
        if self.next_rate() is not None:
            return "interrupted"
        run = self._runs.get(self._lowest_missed)
        if run is None:
            return "max_rate"
        if unsuccessful(run):
            return "cluster"
        if generator_limit(run):
            return "generator"
        # A saturated server also occupies all connections, but each of its responses takes longer.
        is_busy = run["busy_connections"] >= run["settings"]["connections"] * _BUSY_SHARE
        unloaded_s = min(map(response_s, self._runs.values()))
        return "connections" if is_busy and response_s(run) < unloaded_s * _SLOWDOWN else "cluster"
