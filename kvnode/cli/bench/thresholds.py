"""Parses thresholds such as ``p99<20ms``, and checks the document of a run against them."""

import operator
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvnode.cli.bench.histogram import PERCENTILES
from kvnode.errors import BadRequest

FAILURES: Final = ("refused", "unknown", "failed")
_UNSENT_TOLERATED: Final = 0.01
"""The share of requests that may be unsent, because a few become due just before the end of any run."""
_UNSENT_S_MAX: Final = 1.0
"""Limits that share in a long run, where it would hide an outage at the end."""
REQUESTS_MIN: Final = {
    name: round(3 / (1 - share)) for name, share in PERCENTILES.items() if share < 1
}
"""The requests that a percentile needs. With fewer, one outlier can decide it, and a run without a slow
request is not evidence at 95 % confidence (the rule of three).
"""
_SYNTAX: Final = re.compile(r"(?:([a-z]+)\.)?([a-z0-9.]+)([<>]=?)([0-9]+(?:\.[0-9]+)?)(.*)")
_RELATIONS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_UNITS: Final = {
    **{name: {"ms": 1, "s": 1000} for name in (*PERCENTILES, "gap")},
    "errors": {"%": 1},
    "rate": {"/s": 1, "": 1},
}
"""The factors of each metric's units. Measurements are in the first."""


class Threshold(NamedTuple):
    """A limit for one figure of a run."""

    text: str
    operation: str
    """Empty for all operations together."""
    metric: str
    relation: str
    limit: float

    @classmethod
    def parse(cls, text: str) -> Threshold:
        """Parse a threshold.

        Raises:
            BadRequest: The metric, its unit or the direction of the limit is invalid.
        """
        if match := _SYNTAX.fullmatch(text.replace(" ", "")):
            operation, metric, relation, number, unit = match.groups("")
            factor = _UNITS.get(metric, {}).get(unit)
            has_direction = relation.startswith(">" if metric == "rate" else "<")
            if factor and has_direction and (not operation or metric in PERCENTILES):
                return cls(match[0], operation, metric, relation, float(number) * factor)
        raise BadRequest(
            f"--threshold: {text!r} is invalid; write 'p99<20ms', 'put.max<1s', 'errors<0.1%', "
            f"'gap<2s' or 'rate>500', in quotes. The percentiles are {', '.join(PERCENTILES)}"
        )

    def measure(self, run: Mapping[str, Any]) -> float | None:
        """Return the figure, or None if the run has no sample for it."""
        figure: float | None
        if self.metric == "rate":
            figure = run["capacity"]["rate"] if "capacity" in run else run["per_second"]
        elif self.metric == "gap":
            figure = run["longest_gap_ms"]
        elif self.metric == "errors":
            figure = unsuccessful_percent(run)
        else:
            figure = self._latencies(run)[self.metric]
        return figure

    def holds(self, figure: float | None) -> bool:
        """Whether a figure exists and is within the limit."""
        return figure is not None and _RELATIONS[self.relation](figure, self.limit)

    def is_undecided(self, run: Mapping[str, Any]) -> bool:
        """Whether the percentile has too few requests, unless a lower one with enough exceeds the limit."""
        count = sent(run, self.operation)
        return count < REQUESTS_MIN.get(self.metric, 0) and all(
            self.holds(self._latencies(run)[name])
            for name, needed in REQUESTS_MIN.items()
            if needed <= count
        )

    def _latencies(self, run: Mapping[str, Any]) -> Mapping[str, float | None]:
        scope = run["operations"][self.operation] if self.operation else run
        latencies: Mapping[str, float | None] = scope["all_latency_ms"]
        return latencies


def sent(run: Mapping[str, Any], operation: str = "") -> int:
    """Return the number of requests of one operation, or of all."""
    operations = [run["operations"][operation]] if operation else run["operations"].values()
    return sum(each[name] for each in operations for name in ("answered", *FAILURES))


def undecided(run: Mapping[str, Any], thresholds: Sequence[Threshold]) -> list[str]:
    """Describe each threshold for which the run has too few requests."""
    return [
        f"{each.text} needs {REQUESTS_MIN[each.metric]:,} requests and had {sent(run, each.operation):,}"
        for each in thresholds
        if each.is_undecided(run)
    ]


def is_within_limits(run: Mapping[str, Any], thresholds: Sequence[Threshold]) -> bool:
    """Whether every figure is within its limit, regardless of the number of requests."""
    return all(each.holds(each.measure(run)) for each in thresholds)


def unsuccessful(run: Mapping[str, Any]) -> int:
    """Return the number of requests with an error or without a response."""
    return sum(each[name] for each in run["operations"].values() for name in FAILURES)


def unsuccessful_percent(run: Mapping[str, Any]) -> float | None:
    """Return the share of unsuccessful requests, or None if no request was sent."""
    return 100 * unsuccessful(run) / sent(run) if sent(run) else None


def missed_rate(run: Mapping[str, Any]) -> bool:
    """Whether a run sent fewer requests than its rate required."""
    tolerated_s = min(run["seconds"] * _UNSENT_TOLERATED, _UNSENT_S_MAX)
    tolerated = (run["settings"]["rate"] or 0) * tolerated_s
    return bool((run.get("unsent") or 0) > max(1, tolerated))


def outage_s(run: Mapping[str, Any]) -> int:
    """Return the number of whole seconds without a success in a run that has no rate, or else 0.

    Without a rate, no request becomes due during an outage, so the percentiles and errors barely show it.
    """
    if run["settings"]["rate"]:
        return 0
    whole_seconds = run.get("series", [])[: int(run["seconds"])]
    return sum(not second["answered"] for second in whole_seconds)


def misses(run: Mapping[str, Any], thresholds: Sequence[Threshold]) -> Iterator[str]:
    """Yield each reason why a run missed its target. A failure is one, unless ``errors`` has a threshold."""
    for threshold in thresholds:
        if threshold.is_undecided(run):
            continue
        figure = threshold.measure(run)
        if figure is None:
            yield f"{threshold.text} (too few successful requests)"
        elif not threshold.holds(figure):
            unit = next(iter(_UNITS[threshold.metric]))
            yield f"{threshold.text} (was {figure:,.2f} {unit})"
    if unsuccessful(run) and all(each.metric != "errors" for each in thresholds):
        reason = next(iter(run["failures"]), "no response")
        yield f"{unsuccessful(run):,} unsuccessful ({reason})"
    if missed_rate(run):
        yield f"{run['unsent']:,} requests never sent"
    if outage_s(run) and all(each.metric != "gap" for each in thresholds):
        yield f"no request succeeded for {outage_s(run)} s"
