"""``kvnode bench``: measures the throughput and latency of a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections.abc import Iterator
from typing import Annotated, Any, NamedTuple

import typer

from kvnode.bench.keys import LostWrite
from kvnode.bench.load import Load
from kvnode.bench.plan import BenchPlan, Operation
from kvnode.bench.results import Results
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
_LOST_WRITES_PRINTED_MAX = 10


def bench(
    cluster: Cluster,
    mix: Annotated[
        str,
        typer.Option(
            "--mix",
            help="Operations and their weights, such as put=20,get=80, or just put. Operations: "
            "put, get (linearizable), stale, delete, list.",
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
    output: OutputOption = Output.text,
) -> None:
    """Measure the throughput and latency of a cluster.

    Progress goes to stderr and the result to stdout. Connections are spread over all addresses in
    --http-addr and fail over to the next one, so you can kill nodes during the run. The result includes
    the longest gap between acknowledged writes.

    The keys are --prefix and eight digits. Other keys are never changed or deleted: if one has such a name,
    the command exits with 2.

    With ACLs, the token must be able to write under --prefix. --auth-method is not supported.

    Exits with 1 if no request succeeded or, with --verify, if an acknowledged write was lost or could
    not be read back.

    Examples: kvnode bench · kvnode bench --mix put -c 128 -d 30 --verify ·
    kvnode bench --rate 500 --http-addr localhost:8500,localhost:8501,localhost:8502 --output json
    """
    if cluster.auth_method and not cluster.token:
        raise BadRequest("kvnode bench cannot log in with an auth method; pass a token instead")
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
    results, lost, unverified = run(plan, verify=verify, keep=keep, quiet=quiet)
    document = results.document()
    if verify:
        document["verified"] = {
            "keys": 0 if unverified else plan.keys,
            "lost": [item._asdict() for item in lost],
        }
    if output is Output.json:
        emit_json(document)
    else:
        _print(document)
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


def parse_mix(text: str) -> dict[Operation, int]:
    """Parse ``put=20,get=80``. An operation without a number has weight 1.

    Raises:
        BadRequest: An operation is unknown, or a weight is not a number.
    """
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


class BenchReport(NamedTuple):
    """The result of a benchmark run."""

    results: Results
    lost: list[LostWrite]
    unverified: str
    """The reason why verification was not possible, or empty."""


def run(plan: BenchPlan, *, verify: bool, keep: bool, quiet: bool) -> BenchReport:
    """Run all phases in a new event loop, using uvloop if it is installed.

    An interrupt cancels the run and deletes its keys.
    """
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(_phases(plan, verify=verify, keep=keep, quiet=quiet))


async def _phases(plan: BenchPlan, *, verify: bool, keep: bool, quiet: bool) -> BenchReport:
    load = Load(plan)
    if not quiet:
        print_message(f"writing {plan.keys} keys under {plan.prefix} …")
    await load.fill()
    task = asyncio.ensure_future(load.run())
    try:
        if quiet:
            await task
        else:
            await _show(load.results, task)
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await load.clean()
        raise
    lost: list[LostWrite] = []
    unverified = ""
    try:
        lost = await load.verify() if verify else []
    except PeerUnreachable as error:
        unverified = str(error)
    if not keep and (left := await load.clean()):
        print_message(f"kvnode: warning: {left} keys under {plan.prefix} could not be deleted")
    return BenchReport(load.results, lost, unverified)


async def _show(results: Results, task: asyncio.Future[None]) -> None:
    """Print progress once per second: in place on a terminal, and otherwise as separate lines."""
    with _line() as show:
        before, at = 0, time.monotonic()
        while not (await asyncio.wait({task}, timeout=_PROGRESS_INTERVAL_S))[0]:
            now, succeeded = time.monotonic(), results.answered
            unsuccessful = sum(stats.unanswered.total() for stats in results.tallies.values())
            parts = [
                f"{results.seconds:6.1f} s",
                f"{(succeeded - before) / (now - at):9,.0f} /s",
                *(
                    f"{op.value} p99 {stats.times.percentile(0.99) * 1000:.1f} ms"
                    for op, stats in results.tallies.items()
                ),
                f"{unsuccessful} unsuccessful" if unsuccessful else "",
            ]
            show("  ".join(filter(None, parts)))
            before, at = succeeded, now
    await task


@contextlib.contextmanager
def _line() -> Iterator[Any]:
    if not sys.stderr.isatty():
        yield print_message
        return
    from rich.console import Console
    from rich.live import Live

    with Live(console=Console(stderr=True), transient=True) as live:
        yield lambda text: live.update(text)


def _print(document: dict[str, Any]) -> None:
    shown = ("p50", "p90", "p99", "p99.9", "max")
    failure_columns = ("refused", "unknown", "failed")
    rows = [
        (
            name,
            figures["answered"],
            f"{figures['per_second']:,.0f}",
            *(f"{figures['latency_ms'][column]:.2f}" for column in shown),
            *(figures[outcome] for outcome in failure_columns),
        )
        for name, figures in document["operations"].items()
    ]
    emit_table(
        (
            "operation",
            "answered",
            "per second",
            *(f"{column} ms" for column in shown),
            *failure_columns,
        ),
        rows,
    )
    total = f"{document['requests']} responses in {document['seconds']:.1f} s"
    total += f", {document['per_second']:,.0f} per second"
    gap = document["longest_gap_ms"]
    print_message(
        total + (f"; longest gap between two acknowledged writes {gap:.0f} ms" if gap else "")
    )
    nodes = ", ".join(f"{name} {count}" for name, count in document["nodes"].items())
    if nodes:
        print_message(f"served by: {nodes}")
    if document["connections_lost"]:
        print_message(f"connections lost: {document['connections_lost']}")
    for reason, count in document["failures"].items():
        print_message(f"{count} x {reason}")
