"""``kvnode health``: shows the health of services and their instances."""

import dataclasses
import time
from collections import Counter
from collections.abc import Sequence
from typing import Annotated, Any, Final

import typer

from kvnode.cli.cluster.stability import COLUMNS, Stabilities, read_stability
from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.connection import ClusterAccess, Stale
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_line,
    emit_table,
    emit_text,
    fail,
)
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import HealthCheck, ServiceInstance
from kvnode.client.routes import Consistency
from kvnode.client.upkeep import watching
from kvnode.client.wording import token_lacks

_STATUSES: Final = ("critical", "warning", "passing")
_OUTPUT_CHARACTERS: Final = 200


def health(
    cluster: ClusterAccess,
    service: Annotated[str, typer.Argument(help="Service whose instances to show.")] = "",
    watch: Annotated[
        bool, typer.Option("--watch", help="Print the instances after each change, until Ctrl-C.")
    ] = False,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """Show the health of all services, or the instances of one with the reasons why they fail.

    Failing entries come first. Exits with 1 if an instance is critical or the service does not exist.

    unchanged_for is the time for which the checks have at least kept their status, and changes_10m counts
    the status changes that the node has seen in 10 minutes. A service shows its least stable instance.

    Examples: kvnode health · kvnode health web · kvnode health web --watch
    """
    consistency: Consistency = "stale" if stale else "default"
    if watch and not service:
        fail("--watch requires a service", code=2)
    if watch:
        cluster.call(lambda kv: _watch(kv, service, consistency, output))
        return
    if service:
        found = cluster.call(
            lambda kv: kv.instances(service, passing=False, consistency=consistency)
        )
        if not found:
            fail(f"no such service: {service}, or {token_lacks('node:read')} for its nodes")
        changes = cluster.call(lambda kv: read_stability(kv, service, stale=stale))
        if output is Output.json:
            emit_json([_as_json(each) | changes.of_instance(each)._asdict() for each in found])
        else:
            _print_instances(found, changes)
        raise typer.Exit(int(any(instance.status == "critical" for instance in found)))
    changes = cluster.call(lambda kv: read_stability(kv, "", stale=stale))
    counts = changes.statuses or cluster.call(lambda kv: _count(kv, consistency))
    if not counts:  # the cluster itself is a service, so ACLs filtered the list
        fail("no service is visible to this token, which needs service:read and node:read")
    names = sorted(counts, key=lambda name: (_STATUSES.index(_worst(counts[name])), name))
    if output is Output.json:
        emit_json(
            [
                {"service": name}
                | {s: counts[name][s] for s in _STATUSES}
                | changes.of_service(name)._asdict()
                for name in names
            ]
        )
    else:
        rows = [
            (name, _worst(counts[name]), _summary(counts[name]), *changes.of_service(name).cells())
            for name in names
        ]
        emit_table(("service", "status", "instances", *COLUMNS), rows)
    raise typer.Exit(int(any(count["critical"] for count in counts.values())))


async def _count(kv: KvnodeClient, consistency: Consistency) -> dict[str, Counter[str]]:
    """Count the visible instances of each service by status, with one request for each service."""
    names = list(await kv.services(consistency=consistency))

    async def count(name: str) -> Counter[str]:
        found = await kv.instances(name, passing=False, consistency=consistency)
        return Counter(instance.status for instance in found)

    counts = dict(zip(names, await map_concurrently(count, names), strict=True))
    if names and not all(counts.values()) and not await kv.nodes(consistency=consistency):
        return {}
    return {name: count for name, count in counts.items() if count}


async def _watch(kv: KvnodeClient, service: str, consistency: Consistency, output: Output) -> None:
    await kv.leader()  # reports a wrong address, which the watch would retry forever
    # ``watch_instances`` ignores the output of checks, so it would miss a new reason.
    changes = watching.watch(
        lambda index: kv.read_instances(
            service, passing=False, consistency=consistency, index=index, wait_s=watching.WAIT_S
        ),
        key=lambda instances: [(each, _reasons(each)) for each in instances],
    )
    async for found in changes:
        if output is Output.json:
            emit_line([_as_json(instance) for instance in found])
            continue
        summary = _summary(Counter(each.status for each in found)) if found else "no instances"
        emit_text(f"{time.strftime('%H:%M:%S')} {service}: {summary}\n")
        if found:
            _print_instances(found)


def _worst(count: Counter[str]) -> str:
    return next(status for status in _STATUSES if count[status])


def _summary(count: Counter[str]) -> str:
    failing = [status for status in _STATUSES[:2] if count[status]]
    return ", ".join(f"{count[s]} of {count.total()} {s}" for s in failing or ["passing"])


def _as_json(instance: ServiceInstance) -> dict[str, Any]:
    return dataclasses.asdict(instance) | {"status": instance.status}


def _reasons(instance: ServiceInstance) -> list[str]:
    reasons = [
        f"{check.name}: {' '.join((check.output or check.notes).split()) or _without_output(check)}"
        for check in instance.checks
        if check.status != "passing"
    ]
    return [text[:_OUTPUT_CHARACTERS] for text in reasons]


def _without_output(check: HealthCheck) -> str:
    """Describe a failing check that has neither output nor notes."""
    from kvnode.server.core.catalog.check_kinds import PROBED_TYPES  # slow to import

    if check.type in PROBED_TYPES:  # a failed probe always has output
        return "no result yet"
    if check.status != "critical" or check.create_index != check.modify_index:
        return "no output"
    # A failure without a note does not change a new TTL check, which is already critical.
    return "no result yet, or no output" if check.type == "ttl" else "no result yet"


def _print_instances(found: Sequence[ServiceInstance], changes: Stabilities | None = None) -> None:
    rows: list[tuple[str, ...]] = []
    for each in sorted(found, key=lambda instance: _STATUSES.index(instance.status)):
        host = f"[{each.address}]" if ":" in each.address else each.address
        first, *others = _reasons(each) or [""]
        address = f"{host}:{each.port}" if each.port else host
        more = changes.of_instance(each).cells() if changes else ()
        rows.append((each.service_id, each.node, address, each.status, first, *more))
        rows += [("", "", "", "", reason, *[""] * len(more)) for reason in others]
    emit_table(("id", "node", "address", "status", "reason", *(COLUMNS if changes else ())), rows)
