"""``kvnode migrate``: checks and finishes a migration from Consul."""

from collections.abc import Callable, Collection, Coroutine, Iterator
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final, NoReturn

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.sources import OtherCredentials
from kvnode.cli.migration.comparison import (
    OTHER_PHASE,
    REMEDIES,
    Findings,
    Phase,
    Subject,
    compare_clusters,
    messages,
)
from kvnode.cli.migration.findings import Level
from kvnode.cli.migration.inventory import MARKER, ConsulInventory, KvnodeInventory
from kvnode.cli.migration.reader import (
    read_consul,
    read_default_token,
    read_first_index,
    read_kvnode,
)
from kvnode.cli.output import Output, OutputOption, emit_json, emit_lines, fail, finish_effect
from kvnode.client import KvnodeClient
from kvnode.errors import KvnodeError
from kvnode.server.core.store.encoding.catalog import PASSING
from kvnode.server.core.store.migration import NOT_MIGRATING

app = typer.Typer(help="Check and finish a migration from Consul.", no_args_is_help=True)

_SHOWN_MAX: Final = 10


@app.command("check")
def check(
    cluster: ClusterAccess,
    address: Annotated[str, typer.Argument(help="Address of a Consul server or agent.")],
    ignore: Annotated[
        list[Subject] | None,
        typer.Option(
            "--ignore",
            metavar="SUBJECT",
            help="Accept the problems of one subject of the report, such as features; repeatable.",
        ),
    ] = None,
    phase: Annotated[
        Phase,
        typer.Option(
            "--phase",
            help="With an agent on each host, compare the services while Consul's agents run, and the "
            "data after they have stopped.",
        ),
    ] = Phase.all,
    *,
    other: OtherCredentials,
    output: OutputOption = Output.text,
) -> None:
    """Report whether it is safe to switch clients from Consul to this cluster. Changes nothing.

    Compares the settings, the catalog and all data, and names what it could not compare. A difference
    blocks the switch if it could admit someone, break a client or lose a write; the others are notes.
    It prints no values of keys and no secrets. With ACLs, it needs a management token for each cluster.

    Exits with 0 if it is safe to switch, 1 if it is not, and 2 if the comparison is incomplete or the
    migration is over.

    Examples: kvnode migrate check --other-token-file consul.token http://consul.example:8500
    """
    source = other.cluster(address, cluster.timeout_s)
    consul, kvnode = _read_both(source, cluster, output, with_keys=phase is not Phase.services)
    if kvnode.keys.pairs and not kvnode.migration_index:
        _exit_incomplete(NOT_MIGRATING, output, prefix="nothing was compared. ")
    findings = compare_clusters(consul, kvnode, phase)
    problems = messages(findings, Level.PROBLEM)
    ignored = sorted(set(ignore or ()))
    if Subject.keys not in ignored:
        for key, reason in {**consul.keys.missing, **kvnode.keys.missing}.items():
            _exit_incomplete(f"cannot compare the key {key!r}: {reason}", output)
    is_safe = not any(problems[subject] for subject in Subject if subject not in ignored)
    if output is Output.json:
        emit_json(
            {
                "safe": is_safe,
                "complete": True,
                "problems": problems,
                "ignored": ignored,
                "phase": phase,
                "notes": messages(findings, Level.NOTE),
                "not_compared": messages(findings, Level.NOT_COMPARED),
            }
        )
    else:
        emit_lines([*_report(findings, ignored), *_verdict(consul, phase, is_safe=is_safe)])
    raise typer.Exit(0 if is_safe else 1)


def _read_both(
    source: ClusterAccess, target: ClusterAccess, output: Output, *, with_keys: bool
) -> tuple[ConsulInventory, KvnodeInventory]:
    """Read Consul last, so that the comparison includes as many late writes as possible."""
    first_index = _read("Consul", source, read_first_index, output)
    kvnode = _read("kvnode", target, partial(read_kvnode, with_keys=with_keys), output)
    consul = _read("Consul", source, partial(read_consul, with_keys=with_keys), output)
    consul.first_key_index = first_index
    if consul.default_policy:
        anonymous = replace(source, token="")
        consul.default_token = _read("Consul", anonymous, read_default_token, output)
    return consul, kvnode


def _read[T](
    name: str,
    cluster: ClusterAccess,
    read: Callable[[KvnodeClient], Coroutine[Any, Any, T]],
    output: Output,
) -> T:
    try:
        return cluster.call(read)
    except KvnodeError as error:
        _exit_incomplete(f"cannot read {name}: {error}", output)


def _exit_incomplete(
    reason: str, output: Output, prefix: str = "the comparison is incomplete: "
) -> NoReturn:
    if output is Output.json:
        emit_json({"safe": False, "complete": False, "error": reason})
        raise typer.Exit(2)
    fail(prefix + reason, code=2)


def _report(findings: Findings, ignored: Collection[Subject]) -> Iterator[str]:
    compared = {subject: each for subject, each in findings.items() if OTHER_PHASE not in each}
    postponed = ", ".join(subject for subject in findings if subject not in compared)
    for level, title in ((Level.NOT_COMPARED, "Not compared:"), (Level.NOTE, "Notes:")):
        lines = [
            f"- {subject}: {line}"
            for subject, texts in messages(compared, level).items()
            for line in _first(texts)
        ]
        if postponed and level is Level.NOT_COMPARED:
            lines.append(f"- {postponed}: {OTHER_PHASE.message}")
        if lines:
            yield from (title, *lines, "")
    for subject, problems in messages(compared, Level.PROBLEM).items():
        state = "ignored" if subject in ignored else f"FAILED. {REMEDIES[subject]}"
        yield f"{subject:<10}{state if problems else 'ok'}"
        yield from (f"  {line}" for line in _first(problems))


def _first(lines: list[str]) -> Iterator[str]:
    yield from lines[:_SHOWN_MAX]
    if len(lines) > _SHOWN_MAX:
        yield f"and {len(lines) - _SHOWN_MAX} more; --output json lists all"


def _verdict(consul: ConsulInventory, phase: Phase, *, is_safe: bool) -> Iterator[str]:
    data = (
        f"{len(consul.keys.pairs)} keys, {len(consul.sessions)} sessions, "
        f"{len(consul.acls)} ACL objects, {len(consul.queries)} prepared queries"
    )
    passing = {each.instance for each in consul.registrations if each.status == PASSING}
    yield {
        Phase.all: f"Compared {data} and {len(passing)} passing instances.",
        Phase.services: f"Compared {len(consul.registrations)} instances.",
        Phase.data: f"Compared {data} and the external nodes.",
    }[phase]
    if not is_safe:
        yield "It is not safe to switch."
    elif phase is Phase.services:
        yield "The services and settings match. Compare the data before you switch."
    elif phase is Phase.data:
        yield "The data matches. Switch only if --phase services has passed too."
    else:
        yield "It is safe to switch."


@app.command("finish")
def finish(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """Let the sessions from Consul expire. Run it when all clients have switched.

    After kvnode snapshot restore --migrate, a session does not expire until it has been renewed in this
    cluster, because its holder may still use Consul. This command starts the remaining TTLs, and
    protects the keys from --replace-keys.

    Examples: kvnode migrate finish
    """

    async def delete_marker(kv: KvnodeClient) -> bool:
        await kv.requester.require_kvnode("finishing a migration")
        if await kv.get(MARKER) is None:
            return False
        await kv.delete(MARKER)
        return True

    has_changed = cluster.call(delete_marker)
    finish_effect(output, has_changed, "finished the migration", "no migration is in progress")
