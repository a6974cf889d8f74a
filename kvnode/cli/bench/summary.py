"""Reads the JSON document of a run, and derives the figures that reports and comparisons show."""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from math import inf, isfinite
from typing import Any, Final, NamedTuple

from kvnode.cli.bench.answer import answer
from kvnode.cli.bench.capacity import RateStep
from kvnode.cli.bench.lateness import generator_limit, is_starved
from kvnode.cli.bench.limits import node_label
from kvnode.cli.bench.thresholds import (
    FAILURES,
    Threshold,
    missed_rate,
    outage_s,
    unsuccessful,
    unsuccessful_percent,
)
from kvnode.cli.bench.verdict import Verdict
from kvnode.cli.bench.verdicts import verdicts
from kvnode.errors import BadRequest

PERCENTILES: Final = ("p50", "p90", "p99", "p99.9", "max")
OPERATION_COLUMNS: Final = (
    "operation", "answered", "per second", *(f"{name} ms" for name in PERCENTILES), *FAILURES,
)  # fmt: skip
SERVER_COLUMNS: Final = ("node", "core used", "waited for a core", "disk busy", "mean sync ms")
STEP_COLUMNS: Final = ("rate", "per second", "p50 ms", "p99 ms", "unsuccessful", "target")


class Point(NamedTuple):
    """One second of a run. The latencies are None if no request succeeded."""

    per_second: float
    unsuccessful: float
    connections_lost: float
    p50_ms: float | None
    p99_ms: float | None
    max_ms: float | None


@dataclass(frozen=True, slots=True)
class RunSummary:
    """The results of a run. Those of earlier versions of kvnode leave some attributes empty."""

    name: str
    date: datetime | None
    server: str
    answer: Verdict
    verdicts: dict[str, Verdict]
    steps: list[RateStep]
    """The steps of a capacity search, by rate."""
    thresholds: list[Threshold]
    lateness_ms: dict[str, float | None]
    """The load generator's lateness by percentile."""
    is_generator_limit: bool
    is_generator_starved: bool
    unserved: dict[str, float]
    """The percentages of the load that were not served, by description. The latencies do not show them."""
    lost_keys: int
    rounds: dict[str, list[float]]
    """The value in each round for some labels of ``figures``. A latency is infinite if it is a failure."""
    leader_changes: list[float]
    """The seconds into the run at which a new leader was seen."""
    operations: list[tuple[str, ...]]
    """A row of ``OPERATION_COLUMNS`` for each operation."""
    servers: list[tuple[str, ...]]
    """A row of ``SERVER_COLUMNS`` for each node that reported its usage."""
    settings: dict[str, str]
    load: dict[str, object]
    """The settings in a comparable format. The mix is each operation's fraction of the requests."""
    figures: dict[str, float]
    """The totals and the figures of each operation, by label."""
    series: list[Point]
    histogram: dict[float, int]
    """The number of successful requests by the upper limit of their latency in milliseconds."""
    warnings: list[str]
    failures: list[str]
    """Each failure message with its count."""

    @classmethod
    def parse(cls, name: str, data: bytes) -> RunSummary:
        """Parse the output of ``kvnode bench --output json``, in UTF-8, UTF-16 or UTF-32.

        Raises:
            BadRequest: The data is not such a document.
        """
        try:
            return cls.of(name, json.loads(data))
        except (ValueError, KeyError, TypeError, AttributeError, ArithmeticError) as error:
            reason = f"it has no field {error}" if isinstance(error, KeyError) else error
            raise BadRequest(
                f"{name} is not the output of kvnode bench --output json: {reason}"
            ) from None

    @classmethod
    def of(cls, name: str, document: Mapping[str, Any]) -> RunSummary:
        """Summarize a document of ``Results``."""
        histogram: Counter[float] = Counter()
        for operation in document["operations"].values():
            for item in operation.get("histogram", ()):
                histogram[_number(item["up_to_ms"])] += int(_number(item["count"]))
        failures = [f"{count} x {reason}" for reason, count in document["failures"].items()]
        return cls(
            name,
            date=datetime.fromisoformat(document["date"]) if "date" in document else None,
            server=str(document.get("server") or ""),
            answer=answer(document),
            verdicts=verdicts(document),
            steps=sorted(
                RateStep(**step) for step in document.get("capacity", {}).get("steps", ())
            ),
            thresholds=[*map(Threshold.parse, document.get("thresholds", ()))],
            lateness_ms=dict(document.get("generator", {}).get("lateness_ms", {})),
            is_generator_limit=bool(generator_limit(document)),
            is_generator_starved=is_starved(document),
            unserved=_unserved(document),
            lost_keys=len(document.get("verified", {}).get("lost", ())),
            rounds=_rounds(document),
            leader_changes=[_number(at) for at in document.get("leader_changes_s", ())],
            operations=[_row(*item) for item in document["operations"].items()],
            servers=[*map(_server_row, document.get("servers", ()))],
            settings={key: _setting(value) for key, value in document["settings"].items()},
            load={**document["settings"], "mix": _fractions(document["settings"]["mix"])},
            figures={label: _number(figure) for label, figure in _figures(document)},
            series=list(_series(document)),
            histogram=dict(sorted(histogram.items())),
            warnings=list(_warnings(document)),
            failures=failures,
        )


def _number(value: Any) -> float:
    if not isfinite(value) or value < 0:
        raise ValueError(f"{value} is out of range")
    return float(value)


def _setting(value: object) -> str:
    if isinstance(value, dict):
        return ",".join(f"{name}={weight}" for name, weight in value.items())
    if isinstance(value, list):
        return ", ".join(value)
    return "unlimited" if value is None else str(value)


def _fractions(mix: Mapping[str, int]) -> dict[str, float]:
    return {name: weight / sum(mix.values()) for name, weight in mix.items() if weight}


def _unserved(document: Mapping[str, Any]) -> dict[str, float]:
    unsent = document["unsent"] if missed_rate(document) else 0
    due = document["requests"] + unsuccessful(document) + unsent
    return {
        "unsuccessful requests": unsuccessful_percent(document) or 0.0,
        "requests that were never sent": 100 * unsent / max(1, due),
        "seconds without a success": 100 * outage_s(document) / max(1, document["seconds"]),
    }


def _rounds(document: Mapping[str, Any]) -> dict[str, list[float]]:
    values: dict[str, list[float]] = {}
    for each in document.get("rounds", ()):
        figures = {
            "total per second": each["per_second"],
            "total p99 ms": each["p99_ms"],
            **{f"{name} p50 ms": latency for name, latency in each["p50_ms"].items()},
        }
        for label, figure in figures.items():
            values.setdefault(label, []).append(inf if figure is None else _number(figure))
    return values


def _row(name: str, figures: Mapping[str, Any]) -> tuple[str, ...]:
    return (
        name,
        str(figures["answered"]),
        f"{figures['per_second']:,.0f}",
        *(
            f"{figures['latency_ms'][column]:.2f}" if figures["answered"] else "-"
            for column in PERCENTILES
        ),
        *(str(figures[outcome]) for outcome in FAILURES),
    )


def _server_row(server: Mapping[str, Any]) -> tuple[str, ...]:
    shares = (server[name] for name in ("cpu", "cpu_wait", "disk_busy"))
    return (
        node_label(server),
        *("-" if share is None else f"{share:.0%}" for share in shares),
        format_figure(server["sync_ms"]),
    )


def _figures(document: Mapping[str, Any]) -> Iterator[tuple[str, float]]:
    operations = document["operations"]
    yield "total per second", document["per_second"]
    yield "unsuccessful", unsuccessful(document)
    yield "connections lost", document["connections_lost"]
    if document["longest_gap_ms"] is not None:
        yield "longest gap between writes ms", document["longest_gap_ms"]
    for name, operation in operations.items():
        yield f"{name} per second", operation["per_second"]
        if operation["answered"]:
            for percentile in ("p50", "p99", "max"):
                yield f"{name} {percentile} ms", operation["latency_ms"][percentile]
    optional = {
        "total p99 ms": document.get("all_latency_ms", {}).get("p99"),
        "generator lateness p99 ms": document.get("generator", {})
        .get("lateness_ms", {})
        .get("p99"),
        "capacity per second": document.get("capacity", {}).get("rate"),
    }
    yield from ((label, figure) for label, figure in optional.items() if figure is not None)


def _series(document: Mapping[str, Any]) -> Iterator[Point]:
    for number, second in enumerate(document.get("series", ())):
        length_s = min(1.0, document["seconds"] - number)
        if length_s >= 0.5 or (length_s > 0 and not number):  # a short remainder has a noisy rate
            latencies = (second[name] for name in ("p50_ms", "p99_ms", "max_ms"))
            yield Point(
                _number(second["answered"] / length_s),
                _number(second["unsuccessful"]),
                _number(second["connections_lost"]),
                *(None if latency is None else _number(latency) for latency in latencies),
            )


def _warnings(document: Mapping[str, Any]) -> Iterator[str]:
    rate, seconds = document["settings"]["rate"], document["seconds"]
    if document.get("interrupted"):
        yield f"the results cover {seconds:.1f} of {document['settings']['duration_s']:g} s"
    if missed_rate(document):
        unsent = document["unsent"]
        yield (
            f"missed --rate {rate:g}: {unsent:,} of {rate * seconds:,.0f} requests were never sent; "
            "the cluster or this client is saturated, or --connections is too low"
        )


def format_figure(figure: float | None) -> str:
    """Format a figure with at most two decimals."""
    if figure is None:
        return "-"
    return f"{figure:,.0f}" if figure >= 100 or figure % 1 == 0 else f"{figure:.2f}"


def step_rows(steps: Sequence[RateStep]) -> Iterator[list[str]]:
    """Yield a row of ``STEP_COLUMNS`` for each step."""
    for step in steps:
        figures = (step.rate, step.per_second, step.p50_ms, step.p99_ms, step.unsuccessful)
        yield [*map(format_figure, figures), step.result]
