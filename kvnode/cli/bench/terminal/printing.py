"""Prints the results of a benchmark, and writes its report."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import Annotated, Any

import typer

from kvnode.cli.bench.report import render
from kvnode.cli.bench.summary import (
    OPERATION_COLUMNS,
    SERVER_COLUMNS,
    STEP_COLUMNS,
    RunSummary,
    step_rows,
)
from kvnode.cli.bench.verdict import Verdict
from kvnode.cli.output import Output, emit_json, emit_table, print_message

_LOST_WRITES_PRINTED_MAX = 10
_HISTOGRAM_COLUMNS = 40

HtmlOption = Annotated[
    Path | None,
    typer.Option("--html", dir_okay=False, help="Also write a report with plots to this file."),
]


def print_run(document: dict[str, Any], output: Output, html: Path | None) -> bool:
    """Print the answer, the verdicts and the figures of a run. Return False if a verdict is fatal."""
    run = RunSummary.of(document["settings"]["addresses"][0], document)
    if output is Output.json:
        emit_json(document)
    with suppress(OSError):  # after SIGHUP the terminal is gone, but stdout may be a file
        _print_conclusions(run, document)
    if output is Output.text and run.steps:
        emit_table(STEP_COLUMNS, step_rows(run.steps))
    elif output is Output.text:
        emit_table(OPERATION_COLUMNS, run.operations)
        _print_totals(document)
        _print_servers(run)
        _print_histogram(run.histogram)
    write_html([run], html)
    return not any(verdict.is_fatal for verdict in run.verdicts.values())


def _print_conclusions(run: RunSummary, document: dict[str, Any]) -> None:
    print_verdicts(run)
    for lost in document.get("verified", {}).get("lost", [])[:_LOST_WRITES_PRINTED_MAX]:
        print_message(
            "LOST {key}: write {acknowledged} was acknowledged, found {found}".format(**lost)
        )
    print_warnings(run)
    print_message("")


def print_warnings(run: RunSummary, prefix: str = "") -> None:
    """Print the warnings of a run. A loss also has a verdict, but scripts match this wording."""
    for warning in run.warnings:
        print_message(f"kvnode: warning: {prefix}{warning}")
    if run.lost_keys:
        print_message(f"kvnode: warning: {prefix}{run.lost_keys} keys lost an acknowledged write")


def print_verdicts(run: RunSummary, prefix: str = "") -> None:
    """Print the answer and the verdicts of a run, except for a verification that was not requested."""
    print_verdict(run.answer, prefix)
    for subject, verdict in run.verdicts.items():
        if subject != "verification" or verdict.message:
            print_verdict(verdict, prefix)


def print_verdict(verdict: Verdict, prefix: str = "") -> None:
    """Print a verdict and its detail to standard error."""
    print_message(prefix + (verdict.message or verdict.text))
    if verdict.detail:
        print_message(f"  {verdict.detail}")


def write_html(runs: Sequence[RunSummary], path: Path | None) -> None:
    """Write the report if a path is given."""
    if path:
        path.write_text(render(runs), encoding="utf-8", errors="backslashreplace")
        print_message(f"wrote {path}")


def _print_servers(run: RunSummary) -> None:
    for name, *figures in run.servers:
        pairs = zip(SERVER_COLUMNS[1:], figures, strict=True)
        print_message(f"{name}: " + ", ".join(map(" ".join, pairs)))


def _print_histogram(histogram: Mapping[float, int]) -> None:
    total, tallest = sum(histogram.values()), max(histogram.values(), default=0)
    for limit, count in histogram.items():
        bar = "#" * ceil(count / tallest * _HISTOGRAM_COLUMNS)
        print_message(f"{f'<= {limit:,g} ms':>13} {count:10,} {count / total:7.2%}  {bar}")


def _print_totals(document: dict[str, Any]) -> None:
    total = f"{document['requests']} responses in {document['seconds']:.1f} s"
    total += f", {document['per_second']:,.0f} per second"
    gap = document["longest_gap_ms"]
    print_message(
        total + (f"; longest gap between two acknowledged writes {gap:.0f} ms" if gap else "")
    )
    nodes = ", ".join(f"{name} {count}" for name, count in document["nodes"].items())
    if nodes:
        print_message(f"served by: {nodes}")
    for second in document["leader_changes_s"]:
        print_message(f"the leader changed at {second} s")
    if document["connections_lost"]:
        print_message(f"connections lost: {document['connections_lost']}")
    for reason, count in document["failures"].items():
        print_message(f"{count} x {reason}")
    generator = document["generator"]
    if (late_ms := generator["lateness_ms"]["p99"]) is not None:
        count = generator["processes"]
        busiest = f" (the busiest of {count} processes)" if count > 1 else ""
        print_message(
            f"load generator{busiest}: {generator['cpu']:.0%} of a core, {late_ms:.1f} ms late at p99"
        )
