"""Renders one run, or two side by side, as a self-contained HTML page."""

from collections.abc import Iterable, Iterator, Sequence
from html import escape
from math import ceil
from typing import Final

from kvnode.cli.bench.charts import Axis, ChartMarker, Trace, bar_chart, line_chart, time_chart
from kvnode.cli.bench.comparison import compare, side_by_side
from kvnode.cli.bench.summary import (
    OPERATION_COLUMNS,
    SERVER_COLUMNS,
    STEP_COLUMNS,
    RunSummary,
    step_rows,
)
from kvnode.cli.bench.verdict import Verdict

_COLORS: Final = ("#2f7ed8", "#e07b00", "#b04fc4")
"""One color for each series. A comparison has one for each run, and dashes for its series."""
_DASHES: Final = ("none", "6 4", "2 3")
_STYLE: Final = """
:root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif }
body { max-width: 60rem; margin: 2rem auto; padding: 0 1rem }
h2 { font-size: 1.1rem; margin: 1.8rem 0 .2rem }
figure { margin: 0 }
figcaption span { margin-right: 1.2rem; white-space: nowrap }
text { fill: currentColor; font-size: 12px }
.grid { stroke: #8884 }
.event { stroke: currentColor; stroke-dasharray: 4 3 }
h1 { font-size: 1.5rem; overflow-wrap: anywhere }
header { margin: .5rem 0; padding: .4rem 1rem; border-left: 5px solid #888; background: #8881 }
header.passed { border-color: #2e9e5b; background: #2e9e5b18 }
header.failed { border-color: #d93b3b; background: #d93b3b18 }
header.warning { border-color: #d99a1b; background: #d99a1b18 }
header h2, header p { margin: .15rem 0 }
section { overflow-x: auto }
table { border-collapse: collapse; font-variant-numeric: tabular-nums }
th, td { padding: .15rem .55rem; border-bottom: 1px solid #8884; text-align: right }
th:first-child, td:first-child { text-align: left; padding-left: 0 }
"""


def render(runs: Sequence[RunSummary]) -> str:
    """Return the report of one or two runs."""
    names = [run.name for run in runs]
    title = escape(f"kvnode bench: {' and '.join(names)}")
    settings = dict.fromkeys(name for run in runs for name in run.settings)
    parts = [
        '<!doctype html>\n<html lang="en">\n<meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<title>{title}</title>\n<style>{_STYLE}</style>\n<h1>{title}</h1>",
        _banner(compare(*runs)) if len(runs) == 2 else "",
        *map(_headline, runs),
        *(_capacity(run) for run in runs if run.steps),
        *_results(runs),
        *(
            _table(f"Nodes of {run.name}", SERVER_COLUMNS, run.servers)
            for run in runs
            if run.servers
        ),
        *_charts(runs),
        _table(
            "Settings",
            ["", *names],
            ([name, *(run.settings.get(name, "-") for run in runs)] for name in settings),
        ),
    ]
    for run in runs:
        if notes := [*run.warnings, *run.failures]:
            items = "".join(f"<li>{escape(note)}</li>" for note in notes)
            parts.append(f"<h2>Warnings and failures of {escape(run.name)}</h2><ul>{items}</ul>")
    return "\n".join(parts) + "\n</html>\n"


def _headline(run: RunSummary) -> str:
    figures = run.figures
    text = f"<b>{figures['total per second']:,.0f} operations per second</b>, "
    text += f"{figures['unsuccessful']:,.0f} with an error or no response"
    if gap := figures.get("longest gap between writes ms"):
        text += f", at most {gap:,.0f} ms between two acknowledged writes"
    if run.leader_changes:
        text += ". A new leader was seen at " + ", ".join(f"{at:g} s" for at in run.leader_changes)
    facts = [run.name, run.server, f"{run.date:%Y-%m-%d %H:%M %Z}" if run.date else ""]
    verdicts = sorted(run.verdicts.values(), key=lambda verdict: verdict.state != "failed")
    summary = f"<p>{escape(' · '.join(filter(None, facts)))}<br>\n{text}.</p>"
    return "\n".join([_banner(run.answer), *map(_banner, verdicts), summary])


def _banner(verdict: Verdict) -> str:
    detail = f"<p>{escape(verdict.detail)}</p>" if verdict.detail else ""
    return f'<header class="{verdict.state}"><h2>{escape(verdict.text)}</h2>{detail}</header>'


def _capacity(run: RunSummary) -> str:
    rates = [step.rate for step in run.steps]
    traces = [
        Trace("p50", _COLORS[0], [step.p50_ms for step in run.steps]),
        Trace("p99", _COLORS[1], [step.p99_ms for step in run.steps]),
    ]
    traces += [
        Trace(each.text, "#888", [each.limit] * len(rates), _DASHES[1])
        for each in run.thresholds
        if each.metric in ("p50", "p99") and not each.operation
    ]
    capacity = run.figures.get("capacity per second")
    events = [ChartMarker("capacity", capacity)] if capacity else []
    axis = Axis("requests per second", rates, ceil(max(rates)))
    chart = line_chart("Latency in milliseconds by load", axis, traces, events, logarithmic=True)
    table = _table(f"Steps of {run.name}", STEP_COLUMNS, step_rows(run.steps))
    rate = escape(run.settings["rate"].removesuffix(".0"))
    return f"{chart}\n{table}\n<p>The figures below are for {rate} requests per second.</p>"


def _results(runs: Sequence[RunSummary]) -> Iterator[str]:
    if len(runs) == 1:
        yield _table("Operations", OPERATION_COLUMNS, runs[0].operations)
        return
    headings, *rows = side_by_side(runs)
    yield _table("Comparison", headings, rows)
    for run in runs:
        yield _table(f"Operations of {run.name}", OPERATION_COLUMNS, run.operations)


def _charts(runs: Sequence[RunSummary]) -> Iterator[str]:
    is_single = len(runs) == 1

    def named(run: RunSummary, label: str) -> str:
        return label if is_single else f"{run.name}: {label}"

    def traces(**labels: str) -> list[Trace]:
        return [
            Trace(
                named(run, label),
                _COLORS[series if is_single else number],
                [getattr(point, field) for point in run.series],
                _DASHES[0 if is_single else series],
            )
            for number, run in enumerate(runs)
            for series, (field, label) in enumerate(labels.items())
        ]

    events = [
        ChartMarker(named(run, "new leader"), at) for run in runs for at in run.leader_changes
    ]
    if any(run.series for run in runs):
        rates = traces(per_second="successful operations per second")
        yield time_chart("Throughput", rates, events)
        latencies = traces(p50_ms="p50", p99_ms="p99", max_ms="max")
        yield time_chart("Latency in milliseconds", latencies, events, logarithmic=True)
        failures = traces(unsuccessful="unsuccessful", connections_lost="connections lost")
        if any(any(trace.values) for trace in failures):
            yield time_chart("Failures per second", failures, events)
    if limits := sorted({limit for run in runs for limit in run.histogram}):
        bars = [
            Trace(run.name, color, [run.histogram.get(limit) for limit in limits])
            for run, color in zip(runs, _COLORS, strict=False)
        ]
        labels = [f"≤ {limit:,g}" for limit in limits]
        yield bar_chart("Operations by latency", "milliseconds", labels, bars)


def _table(title: str, headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def row(tag: str, cells: Sequence[str]) -> str:
        return "<tr>" + "".join(f"<{tag}>{escape(cell)}</{tag}>" for cell in cells) + "</tr>\n"

    body = "".join(row("td", cells) for cells in rows)
    table = f"<table>\n{row('th', headings)}{body}</table>"
    return f"<section><h2>{escape(title)}</h2>\n{table}</section>"
