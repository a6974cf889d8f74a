"""``kvnode operator upgrade``: checks, monitors and finalizes an upgrade."""

import asyncio
import sys
from pathlib import Path
from typing import Annotated, Any, cast

import typer

from kvnode import __version__
from kvnode.cli.cluster.diagnosis import diagnose
from kvnode.cli.connection import ClusterAccess, request_object
from kvnode.cli.durations import duration_option
from kvnode.cli.output import (
    Output,
    OutputOption,
    ask,
    emit_json,
    emit_table,
    emit_text,
    exit_unless_zero,
    fail,
    finish_effect,
    print_message,
)
from kvnode.cli.upgrade.remarks import Kind, Remark
from kvnode.cli.upgrade.steps import steps_between
from kvnode.client import KvnodeClient
from kvnode.common.net.documents.operator import UpgradeJson
from kvnode.common.process.imports import quick_imports
from kvnode.errors import BadRequest, Reason
from kvnode.server.core.features import RELEASES

app = typer.Typer(help="Check, monitor and finalize an upgrade.", no_args_is_help=True)


@app.command("check")
def check(
    cluster: ClusterAccess,
    node: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FILE]... [-- COMMAND]",
            help="The node's configuration files. After --, its further flags or its whole command line.",
        ),
    ] = None,
    stop_all: Annotated[
        bool, typer.Option("--stop-all", help="All nodes will stop before the first is upgraded.")
    ] = False,
    helm_release: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help="The release's description, as the chart's Job mounts it."
        ),
    ] = None,
    timeout: Annotated[
        float, duration_option(least=0.1, help="Timeout for each response of the cluster.")
    ] = 10.0,
    output: OutputOption = Output.text,
) -> None:
    """Check an upgrade to this version, and print the steps that concern a node and its cluster.

    Run it with the new version on each host, as the node's user and with its KVNODE_* variables, before you
    stop the node. It changes nothing. Exits with 1 if the node would not start or clients would be locked
    out. What it cannot decide passes, including a cluster that is down. Without --http-addr, it queries the
    node at the port in its settings. With ACLs, give it a token with operator:read and agent:read.

    Examples: kvnode operator upgrade check /etc/kvnode/kvnode.toml ·
    kvnode operator upgrade check -- consul agent -config-dir=/etc/consul.d
    """
    with quick_imports("rich"):
        from kvnode.cli.upgrade import checks, facts

    del timeout  # ``cluster`` has it
    if helm_release is None:
        upgrade = facts.on_host(node or [], cluster, stops_all=stop_all)
    else:
        upgrade = facts.in_job(helm_release, cluster)
    remarks = checks.check(upgrade)
    is_blocked = any(each.kind is Kind.BLOCKER for each in remarks)
    if output is Output.json:
        listed = [each._asdict() for each in remarks]
        emit_json({"passed": not is_blocked, "version": __version__, "remarks": listed})
    else:
        lines = [f"{each.kind.capitalize()}: {each.text}" for each in remarks]
        emit_text("\n".join([*lines, _verdict(remarks), ""]))
    exit_unless_zero(int(is_blocked))


def _verdict(remarks: list[Remark]) -> str:
    kinds = {each.kind for each in remarks}
    if Kind.BLOCKER in kinds:
        return f"Do not upgrade to kvnode {__version__} yet. Nothing was changed."
    scope = ", as far as it could be checked" if Kind.UNDECIDED in kinds else ""
    return f"Nothing blocks the upgrade to kvnode {__version__}{scope}."


@app.command("status")
def status(
    cluster: ClusterAccess,
    output: OutputOption = Output.text,
) -> None:
    """Print each member's version and feature level, and the progress of an upgrade.

    A cluster with mixed versions uses only the features of the oldest one. Until the upgrade is
    finalized, every node can be rolled back to the previous version.

    Examples: kvnode operator upgrade status · kvnode operator upgrade status -o json
    """
    found = _read_status(cluster)
    if output is Output.json:
        emit_json(found)
        return
    rows = [
        (
            member["name"],
            member["version"] or "-",
            member["level"],
            "alive" if member["connected"] else "failed",
            "leader" if member["leader"] else "follower",
        )
        for member in found["members"]
    ]
    emit_table(("name", "version", "level", "status", "role"), rows)
    print_message(_summary(found))


def _summary(found: UpgradeJson) -> str:
    level, next_level = found["level"], found["next_level"]
    versions = sorted({member["version"] for member in found["members"] if member["version"]})
    if level == next_level and len(versions) > 1:
        return f"the cluster's feature level is {level}; the members run {' and '.join(versions)}"
    if level == next_level:
        return f"the cluster's feature level is {level}; no upgrade is pending"
    start = f"the cluster's feature level is {level}, and {next_level} is next"
    if found["remaining_s"] is not None:
        minutes, seconds = divmod(int(found["remaining_s"]), 60)
        return (
            f"{start}, in {minutes} min {seconds} s. Until then every member can be rolled back to "
            f"{RELEASES.get(level, 'the previous version')}; "
            "kvnode operator upgrade finalize raises the level now"
        )
    return f"{start}; waiting for: {found['waiting_for']}"


@app.command("finalize")
def finalize(
    cluster: ClusterAccess,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask on a terminal.")] = False,
    output: OutputOption = Output.text,
) -> None:
    """Finalize the upgrade, which enables the new features. Rollback is no longer possible afterwards.

    It first names what finalizing changes for this cluster, repeats the warnings of kvnode status, and asks
    on a terminal. Exits with 1, and changes nothing, if you decline, or a member is too old or unreachable.

    Examples: kvnode operator upgrade finalize
    """
    before = _read_status(cluster)
    level = before["level"]
    # The queried node may lack a connection that the leader has.
    supported = [each["level"] for each in before["members"] if each["connected"]]
    next_level = min(supported, default=before["next_level"])
    if next_level > level:
        for line in _consequences(cluster, level, next_level):
            print_message(line)
        if not yes and sys.stdin is not None and sys.stdin.isatty() and not ask("Finalize?"):
            fail("the upgrade was not finalized")
    final = cluster.call(lambda kv: _request(kv, "/upgrade/finalize", "POST"))["level"]
    state = f"the cluster's feature level is {final}"
    finish_effect(output, final != level, f"finalized the upgrade: {state}", state, level=final)


def _consequences(cluster: ClusterAccess, level: int, next_level: int) -> list[str]:
    """Return the lines that describe a raise of the feature level."""
    from kvnode.cli.upgrade.cluster_state import query_settings

    settings = list(cluster.call(query_settings).values())
    return [
        f"Finalizing raises the feature level from {level} to {next_level}. Afterwards, you can go back "
        "to the previous version only by restoring a snapshot.",
        *(f"Step: {text}" for text in steps_between(level, next_level, settings)),
        *(f"Warning: {text}" for text in asyncio.run(diagnose(cluster)).warnings),
    ]


def _read_status(cluster: ClusterAccess) -> UpgradeJson:
    return cast(UpgradeJson, cluster.call(lambda kv: _request(kv, "/upgrade")))


async def _request(kv: KvnodeClient, path: str, method: str = "GET") -> dict[str, Any]:
    try:
        return await request_object(kv, path, method)  # finalizing is idempotent
    except BadRequest as error:
        if error.reason == Reason.UNKNOWN_ROUTE:
            fail("operator upgrade requires a kvnode server")
        fail(str(error))
