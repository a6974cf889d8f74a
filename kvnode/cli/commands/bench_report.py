"""``kvnode bench-report`` shows and compares saved benchmark runs."""

from pathlib import Path
from typing import Annotated

import typer

from kvnode.cli.bench.comparison import compare, differing_settings, side_by_side
from kvnode.cli.bench.summary import RunSummary
from kvnode.cli.bench.terminal.printing import (
    HtmlOption,
    print_verdict,
    print_verdicts,
    print_warnings,
    write_html,
)
from kvnode.cli.output import Output, OutputOption, emit_json, emit_table, print_message
from kvnode.errors import BadRequest


def bench_report(
    first: Annotated[Path, typer.Argument(help="The output of kvnode bench --output json.")],
    second: Annotated[Path | None, typer.Argument(help="Another run to compare with it.")] = None,
    fail_if_slower: Annotated[
        bool,
        typer.Option(
            "--fail-if-slower",
            help="Exit with 1 if the second run is slower, or the comparison cannot rule that out.",
        ),
    ] = False,
    html: HtmlOption = None,
    output: OutputOption = Output.text,
) -> None:
    """Show a saved benchmark run, or compare two side by side.

    If both runs have --rounds 5 or more, the comparison tells a change from noise.

    Examples: kvnode bench-report before.json after.json · kvnode bench-report run.json --html run.html
    """
    if fail_if_slower and not second:
        raise BadRequest("--fail-if-slower compares two runs; name a second file")
    runs = [RunSummary.parse(str(path), path.read_bytes()) for path in (first, second) if path]
    before, after = runs[0], runs[-1]
    comparison = compare(before, after) if second else None
    if output is Output.json:
        documents = [_document(run) for run in runs]
        if comparison:
            documents[-1]["comparison"] = comparison.document()
        emit_json(documents)
    else:
        headings, *rows = side_by_side(runs)
        emit_table(headings, rows)
    for name in differing_settings(before, after):
        values = f"{before.settings[name]} and {after.settings.get(name)}"
        print_message(f"kvnode: warning: the runs differ in {name}: {values}")
    for run in runs:
        print_warnings(run, f"{run.name}: ")
        print_verdicts(run, f"{run.name}: ")
    write_html(runs, html)
    if comparison:
        print_verdict(comparison)
        if fail_if_slower and comparison.is_fatal:
            raise typer.Exit(1)


def _document(run: RunSummary) -> dict[str, object]:
    verdicts = {subject: verdict.document() for subject, verdict in run.verdicts.items()}
    return {
        "file": run.name,
        "answer": run.answer.document(),
        "figures": run.figures,
        "verdicts": verdicts,
    }
