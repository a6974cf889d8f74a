"""``kvnode status``: shows the nodes and the problems of a cluster, once or as a live view."""

import asyncio
import sys
import time
from collections.abc import Callable
from typing import Annotated, Final

import typer

from kvnode.cli.cluster.diagnosis import diagnose
from kvnode.cli.cluster.limits import describe_client, describe_rate
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.durations import duration_option
from kvnode.cli.formatting import table
from kvnode.cli.output import Output, OutputOption, emit, emit_json, emit_line, emit_text
from kvnode.common.diagnosis import Diagnosis, is_up, is_voter
from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.common.net.documents.usage import LimitJson, describe_if_full
from kvnode.common.process.histogram import quantile

_COUNTERS: Final = ("reads", "writes", "errors")
_QUANTILES: Final = {"p50": 0.5, "p99": 0.99}
_CLEAR_SCREEN: Final = b"\x1b[H\x1b[2J"
_MISSING: Final = "-"

Traffic = dict[str, dict[str, float | None]]
"""The request rates, and the latency quantiles in seconds, by node ID."""


def status(
    cluster: ClusterAccess,
    watch: Annotated[
        bool, typer.Option("--watch", help="Refresh until Ctrl-C, with request rates and latency.")
    ] = False,
    interval: Annotated[float, duration_option(least=0.1, help="Time between refreshes.")] = 2.0,
    timeout: Annotated[
        float, duration_option(least=0.1, help="Timeout for the node's response.")
    ] = 1.4,
    output: OutputOption = Output.text,
) -> None:
    """Show each node's role, lag, disk space and version, and explain any problem.

    This works without a leader. Lag is counted in log entries. With ACLs, the token needs operator:read.
    Exits with 1 if there is a problem. A warning, such as a certificate that expires soon, is not a problem.
    Neither are the client limits and the full or nearly full quotas that it lists.
    The number of voters that can fail counts only those that store writes and reach each other.

    Examples: kvnode status · kvnode status --watch
    """
    del timeout  # ``cluster`` has it
    if watch:
        asyncio.run(_watch(cluster, interval, output))
    found = asyncio.run(diagnose(cluster))
    if output is Output.json:
        emit_json(as_json(found))
    else:
        emit_text(as_text(found))
    raise typer.Exit(1 if found.problems else 0)


async def _watch(cluster: ClusterAccess, interval_s: float, output: Output) -> None:
    before, before_at = Diagnosis(), 0.0
    while True:
        now = time.monotonic()
        found = await diagnose(cluster)
        rates = traffic(before, found, now - before_at)
        if output is Output.json:
            emit_line(as_json(found) | {"traffic": rates})
        else:
            if sys.stdout.isatty():
                emit(_CLEAR_SCREEN, raw=True)
            emit_text(f"{time.strftime('%H:%M:%S')} {as_text(found, rates)}\n")
        before, before_at = found, now
        await asyncio.sleep(max(0.0, now + interval_s - time.monotonic()))


def traffic(before: Diagnosis, after: Diagnosis, elapsed_s: float) -> Traffic:
    """Return the traffic between two samples. A node that restarted in between is omitted."""
    earlier = {node.node_id: node for node in before.nodes if node.latency}
    found: Traffic = {}
    for node in after.nodes:
        old = earlier.get(node.node_id)
        if old is None or not node.latency:
            continue
        counts = {name: getattr(node, name) - getattr(old, name) for name in _COUNTERS}
        if min(counts.values()) < 0:
            continue
        buckets = [
            (bound, count - old_count)
            for (bound, count), (_, old_count) in zip(node.latency, old.latency, strict=False)
        ]
        found[node.node_id] = {
            **{f"{name}/s": count / elapsed_s for name, count in counts.items()},
            **{name: quantile(buckets, fraction) for name, fraction in _QUANTILES.items()},
        }
    return found


def as_json(found: Diagnosis) -> dict[str, object]:
    """Return the document of ``--output json``."""
    return {
        "healthy": not found.problems,
        "leader": found.leader or None,
        "nodes": [node.as_json() for node in found.nodes],
        "problems": [problem._asdict() for problem in found.problems],
        "warnings": found.warnings,
        "limits": found.limits,
        "full_quotas": found.full_quotas,
        "failure_tolerance": max(0, found.tolerance),
        "last_backup": found.last_backup,
        "notes": found.notes(time.time()),
    }


def as_text(found: Diagnosis, rates: Traffic | None = None) -> str:
    """Return a headline, a table of the nodes, the problems, warnings, limits, full quotas and notes."""
    parts = [_headline(found) + "\n"]
    if found.nodes:
        columns: dict[str, Callable[[NodeStatus], object]] = {
            "name": lambda node: node.name or "?",
            "address": lambda node: node.address,
            "role": _role,
            "voter": lambda node: str(is_voter(node)).lower(),
            "lag": lambda node: node.lag if node.reachable else _MISSING,
            "disk_free": _disk,
            "version": lambda node: node.version or _MISSING,
        }
        if rates is not None:
            del columns["address"], columns["voter"]
        elif any(node.build for node in found.nodes):
            columns["build"] = lambda node: node.build or _MISSING
        extra = [] if rates is None else [*(f"{name}/s" for name in _COUNTERS), *_QUANTILES]
        rows = [
            [cell(node) for cell in columns.values()]
            + [_figure(name, (rates or {}).get(node.node_id, {}).get(name)) for name in extra]
            for node in found.nodes
        ]
        parts.append(table([*columns, *extra], rows).decode())
    if found.problems:
        parts.append("".join(f"* {p.summary}\n  {p.action}\n" for p in found.problems))
    if found.warnings:
        parts.append("".join(f"Warning: {warning}\n" for warning in found.warnings))
    if found.limits:
        parts.append("".join(map(_limit_line, found.limits)))
    if found.full_quotas:
        parts.append("".join(f"Quota: {describe_if_full(each)}.\n" for each in found.full_quotas))
    if notes := found.notes(time.time()):
        parts.append("".join(f"{note}\n" for note in notes))
    return "\n".join(parts)


def _limit_line(limit: LimitJson) -> str:
    rate = describe_rate(limit["RequestsPerSecond"])
    return f"Limit: {limit['Kind']} {describe_client(limit)} is limited to {rate}.\n"


def _headline(found: Diagnosis) -> str:
    if any(problem.is_outage for problem in found.problems):
        if found.leader:
            return f"UNAVAILABLE: {found.leader} is the leader, but writes fail."
        return "UNAVAILABLE: " + (
            "no leader can be reached." if found.nodes else "no queried node can serve requests."
        )
    if not found.nodes:
        return "UNKNOWN: the node is ready, but the state of the others is not available."
    state, spare = "DEGRADED" if found.problems else "Healthy", found.tolerance
    if spare < 0:
        return f"{state}: {found.leader} is the leader, but the queried node reaches no majority."
    margin = f"{spare} voter{'s' * (spare > 1)} can fail" if spare else "no voter can fail"
    return f"{state}: {found.leader} is the leader, and {margin} without an outage."


def _role(node: NodeStatus) -> str:
    if not node.role:
        return "connected" if is_up(node) else "unreachable"
    if node.role in ("leader", "read-replica"):
        return node.role
    return "candidate" if "candidate" in node.role else "follower"


def _disk(node: NodeStatus) -> str:
    free, size = node.free_bytes, node.volume_bytes
    if not size:
        return _MISSING
    amount = f"{free / 2**30:.1f} GiB" if free >= 2**30 else f"{free >> 20} MiB"
    return f"{amount} ({free / size:.0%})"


def _figure(name: str, value: float | None) -> str:
    if value is None:
        return _MISSING
    return f"{value * 1000:.1f}ms" if name in _QUANTILES else f"{value:.{int(0 < value < 10)}f}"
