"""``kvnode operator upgrade``: progress of a rolling upgrade, and finalizing it."""

from contextlib import suppress
from typing import Any, cast

import typer

from kvnode.cli.connection import ClusterAccess, request_object
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish_effect,
    print_message,
)
from kvnode.client import KvnodeClient
from kvnode.common.net.documents.operator import UpgradeJson
from kvnode.errors import BadRequest, Reason

app = typer.Typer(help="Monitor and finalize a rolling upgrade.", no_args_is_help=True)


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
    found = cast(UpgradeJson, cluster.call(lambda kv: _request(kv, "/upgrade")))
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
            f"{start}, in {minutes} min {seconds} s. Until then every member can be rolled back; "
            "kvnode operator upgrade finalize raises the level now"
        )
    return f"{start}; waiting for: {found['waiting_for']}"


@app.command("finalize")
def finalize(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """Finalize the upgrade, which enables the new features. Rollback is no longer possible afterwards.

    Exits with 1, and changes nothing, if a member is too old or unreachable.

    Examples: kvnode operator upgrade finalize
    """
    before = None
    with suppress(BadRequest):  # finalizing then reports the error
        before = cluster.call(lambda kv: request_object(kv, "/upgrade"))["level"]
    level = cluster.call(lambda kv: _request(kv, "/upgrade/finalize", "POST"))["level"]
    state = f"the cluster's feature level is {level}"
    finish_effect(output, level != before, f"finalized the upgrade: {state}", state, level=level)


async def _request(kv: KvnodeClient, path: str, method: str = "GET") -> dict[str, Any]:
    try:
        return await request_object(kv, path, method)  # finalizing is idempotent
    except BadRequest as error:
        if error.reason == Reason.UNKNOWN_ROUTE:
            fail("operator upgrade requires a kvnode server of 0.2.0 or newer")
        fail(str(error))
