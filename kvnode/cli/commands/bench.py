"""``kvnode bench`` measures the throughput and latency of a cluster, and ``bench-report`` compares runs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import ceil
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from kvnode.bench.keys import LostWrite
from kvnode.bench.load import Load
from kvnode.bench.observer import observe
from kvnode.bench.plan import BenchPlan, Operation
from kvnode.bench.report import render
from kvnode.bench.summary import OPERATION_COLUMNS, RunSummary, side_by_side
from kvnode.cli.connection import Cluster
from kvnode.cli.durations import duration_option
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    print_message,
)
from kvnode.client.routes import base_url
from kvnode.errors import BadRequest, PeerUnreachable
from kvnode.process.event_loop import loop_factory

_PROGRESS_INTERVAL_S = 1.0
_INTERRUPT_GRACE_S = 1.0
_LOST_WRITES_PRINTED_MAX = 10
_HISTOGRAM_COLUMNS = 40
_PRODUCTION_MIX = "get=45,recurse=15,health=15,renew=10,put=10,register=5"

HtmlOption = Annotated[
    Path | None,
    typer.Option("--html", dir_okay=False, help="Also write a report with plots to this file."),
]


def bench(
    cluster: Cluster,
    mix: Annotated[
        str,
        typer.Option(
            "--mix",
            help="Operations and their weights, such as put=20,get=80, or just put. Operations: "
            "put, get (linearizable), stale, delete, list (10 names), recurse (100 values), txn, "
            "lock (acquire and release), watch (from a put to its watcher), health (10 instances), "
            f"register (a check update), renew (a session). production means {_PRODUCTION_MIX}.",
        ),
    ] = "put=20,get=80",
    duration_s: Annotated[
        float,
        duration_option("--duration", "-d", help="Duration of the run, such as 30 or 5m."),
    ] = 10.0,
    connections: Annotated[
        int,
        typer.Option(
            "--connections", "-c", help="Number of connections, each with one request in flight."
        ),
    ] = 32,
    rate: Annotated[
        float,
        typer.Option(
            "--rate",
            help="Total requests per second. 0 means unlimited.",
        ),
    ] = 0.0,
    keys: Annotated[int, typer.Option("--keys", help="Number of keys.")] = 1000,
    value_bytes: Annotated[
        int, typer.Option("--value-bytes", help="Size of each value in bytes.")
    ] = 100,
    prefix: Annotated[str, typer.Option("--prefix", help="Prefix of the keys.")] = "kvnode-bench/",
    verify: Annotated[
        bool,
        typer.Option(
            "--verify",
            help="Read all keys back afterwards, and exit with 1 if an acknowledged write was lost.",
        ),
    ] = False,
    keep: Annotated[
        bool, typer.Option("--keep", help="Do not delete the keys afterwards.")
    ] = False,
    timeout: Annotated[
        float,
        duration_option("--timeout", help="Timeout of each request."),
    ] = 10.0,
    seed: Annotated[
        int, typer.Option("--seed", help="Random seed, to repeat a run. 0 picks a new one.")
    ] = 0,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Do not print progress.")] = False,
    html: HtmlOption = None,
    output: OutputOption = Output.text,
) -> None:
    """Measure the throughput and latency of a cluster.

    Progress goes to stderr and the result to stdout. Connections are spread over all addresses in
    --http-addr and fail over to the next one, so you can kill nodes during the run. The result includes
    the longest gap between acknowledged writes, and in JSON the figures of each second. Ctrl-C prints the
    results so far. Any server with Consul's API can be measured.

    The keys are --prefix and eight digits. Other keys are never changed or deleted: if one has such a name,
    the command exits with 2. Some operations need a session or a catalog node with 20 services. Their names
    begin with kvnode-bench-, and they are always removed afterwards.

    With ACLs, the token must be able to write all of these. --auth-method is not supported.

    Exits with 1 if no request succeeded or, with --verify, if an acknowledged write was lost or could
    not be read back.

    Examples: kvnode bench · kvnode bench --mix put -c 128 -d 30 --verify ·
    kvnode bench --mix production --html report.html ·
    kvnode bench --rate 500 --http-addr localhost:8500,localhost:8501,localhost:8502 --output json
    """
    if cluster.auth_method and not cluster.token:
        raise BadRequest("kvnode bench cannot log in with an auth method; pass a token instead")
    if html and not os.access(html if html.exists() else html.parent, os.W_OK):
        raise BadRequest(f"--html: {html} cannot be written; check its directory and permissions")
    plan = BenchPlan(
        addresses=[base_url(part).with_user(None) for part in cluster.addresses],
        ssl=cluster.tls.context(),
        server_name=cluster.tls.server_name,
        mix=parse_mix(mix),
        connections=connections,
        duration_s=duration_s,
        rate=rate,
        keys=max(keys, connections),
        value_bytes=value_bytes,
        prefix=prefix,
        timeout_s=timeout,
        token=cluster.token,
        seed=seed,
    )
    load = Load(plan)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        try:
            if not quiet:
                print_message(f"writing {plan.keys} keys under {plan.prefix} …")
            runner.run(load.fill())
            lost, unverified = _measure(runner, load, verify=verify, quiet=quiet)
            document = load.results.document()
            if verify:
                document["verified"] = {
                    "keys": 0 if unverified else plan.keys,
                    "lost": [item._asdict() for item in lost],
                }
            _report(document, output, html)
        finally:
            for left in runner.run(load.clean(keep_keys=keep)):
                print_message(f"kvnode: warning: {left} could not be deleted")
    results = load.results
    if results.interrupted:
        fail("interrupted" + ("; the keys were not verified" if verify else ""), code=130)
    if lost:
        for item in lost[:_LOST_WRITES_PRINTED_MAX]:
            print_message(
                f"LOST {item.key}: write {item.acknowledged} was acknowledged, found {item.found}"
            )
        fail(f"{len(lost)} of {plan.keys} keys lost an acknowledged write")
    if unverified:
        fail(f"not verified: {unverified}")
    if verify:
        print_message(f"verified: all {plan.keys} keys hold their acknowledged writes")
    if not results.answered:
        fail(f"no request succeeded: {results.summarize_reasons()}")


def bench_report(
    first: Annotated[Path, typer.Argument(help="The output of kvnode bench --output json.")],
    second: Annotated[Path | None, typer.Argument(help="Another run to compare with it.")] = None,
    html: HtmlOption = None,
    output: OutputOption = Output.text,
) -> None:
    """Show a saved benchmark run, or compare two side by side.

    Examples: kvnode bench-report before.json after.json · kvnode bench-report run.json --html run.html
    """
    runs = [RunSummary.parse(str(path), path.read_bytes()) for path in (first, second) if path]
    if output is Output.json:
        emit_json([{"file": run.name, "figures": run.figures} for run in runs])
    else:
        names = [run.name for run in runs]
        emit_table(["figure", *names, *["change"] * (len(runs) - 1)], side_by_side(runs))
    for name, value in runs[0].settings.items():
        if name != "addresses" and (other := runs[-1].settings.get(name)) != value:
            print_message(f"kvnode: warning: the runs differ in {name}: {value} and {other}")
    for run in runs:
        for warning in run.warnings:
            print_message(f"kvnode: warning: {run.name}: {warning}")
    _write_html(runs, html)


def parse_mix(text: str) -> dict[Operation, int]:
    """Parse ``put=20,get=80``. An operation without a number has weight 1.

    Raises:
        BadRequest: An operation is unknown, or a weight is not a number.
    """
    if text.strip().lower() == "production":
        text = _PRODUCTION_MIX
    mix: dict[Operation, int] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, equals, weight = part.partition("=")
        try:
            operation = Operation(name.strip().lower())
            mix[operation] = int(weight) if equals else 1
        except ValueError:
            known = ", ".join(op.value for op in Operation)
            raise BadRequest(
                f"--mix: {part!r} is not an operation with a weight ({known})"
            ) from None
    return mix


class _Verification(NamedTuple):
    lost: list[LostWrite]
    impossible: str = ""
    """The reason why the keys were not verified, or empty."""


def _measure(runner: asyncio.Runner, load: Load, *, verify: bool, quiet: bool) -> _Verification:
    """Run the load and verify the keys. Ctrl-C ends either early, and marks the results as interrupted."""
    try:
        runner.run(_run_load(load, quiet=quiet))
        return _Verification(runner.run(load.verify()) if verify else [])
    except PeerUnreachable as error:
        return _Verification([], str(error))
    except KeyboardInterrupt:
        load.results.interrupted = True
        return _Verification([], "interrupted")


async def _run_load(load: Load, *, quiet: bool) -> None:
    task = asyncio.ensure_future(load.run())
    observer = asyncio.ensure_future(observe(load.plan, load.results))
    task.add_done_callback(lambda _: observer.cancel())
    try:
        await (asyncio.shield(task) if quiet else _show(load, task))
    except asyncio.CancelledError:
        load.stop()
        # A write that is still in flight could create its key again after the cleanup.
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(task, _INTERRUPT_GRACE_S)
        raise


async def _show(load: Load, task: asyncio.Future[None]) -> None:
    """Print progress once per second: as a bar on a terminal, and otherwise as separate lines."""
    results = load.results
    with _progress(load.plan.duration_s) as show:
        before, at = 0, time.monotonic()
        while not (await asyncio.wait({task}, timeout=_PROGRESS_INTERVAL_S))[0]:
            now, succeeded = time.monotonic(), results.answered
            unsuccessful = sum(stats.unanswered.total() for stats in results.tallies.values())
            parts = [
                f"{results.seconds:6.1f} s",
                f"{(succeeded - before) / (now - at):9,.0f} /s",
                f"{unsuccessful} unsuccessful" if unsuccessful else "",
                *(
                    f"{op.value} p99 {stats.times.percentile(0.99) * 1000:.1f} ms"
                    for op, stats in results.tallies.items()
                ),
            ]
            show(results.seconds, "  ".join(filter(None, parts)))
            before, at = succeeded, now
    await task


@contextlib.contextmanager
def _progress(duration_s: float) -> Iterator[Callable[[float, str], None]]:
    """Yield a function that shows the elapsed seconds and a status line."""
    if not sys.stderr.isatty():
        yield lambda _seconds, status: print_message(status)
        return
    from rich.console import Console, Group
    from rich.live import Live
    from rich.progress import Progress

    console = Console(stderr=True)
    bar = Progress(console=console)
    task = bar.add_task("measuring", total=duration_s)
    with Live(bar, console=console, transient=True, auto_refresh=False) as live:

        def show(seconds: float, status: str) -> None:
            bar.update(task, completed=seconds)
            live.update(Group(bar, status), refresh=True)

        live.refresh()
        yield show


def _print_histogram(histogram: Mapping[float, int]) -> None:
    total, tallest = sum(histogram.values()), max(histogram.values(), default=0)
    for limit, count in histogram.items():
        bar = "#" * ceil(count / tallest * _HISTOGRAM_COLUMNS)
        print_message(f"{f'<= {limit:,g} ms':>13} {count:10,} {count / total:7.2%}  {bar}")


def _report(document: dict[str, Any], output: Output, html: Path | None) -> None:
    run = RunSummary.of(document["settings"]["addresses"][0], document)
    if output is Output.json:
        emit_json(document)
    else:
        emit_table(OPERATION_COLUMNS, run.operations)
        _print_totals(document)
        _print_histogram(run.histogram)
    for warning in run.warnings:
        print_message(f"kvnode: warning: {warning}")
    _write_html([run], html)


def _write_html(runs: Sequence[RunSummary], path: Path | None) -> None:
    if path:
        path.write_text(render(runs), encoding="utf-8", errors="backslashreplace")
        print_message(f"wrote {path}")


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
