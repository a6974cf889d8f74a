"""``kvnode operator upgrade``: progress of a rolling upgrade, and finalizing it."""

from __future__ import annotations

from typing import Any

import typer

from kvnode.cli.connection import Cluster, ask_object
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish,
    say,
)
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest

app = typer.Typer(help="The members' versions, and the way back.", no_args_is_help=True)


@app.command("status")
def status(
    cluster: Cluster,
    output: OutputOption = Output.text,
) -> None:
    """Print each member's version and feature level, and what the cluster waits for.

    A cluster of several versions uses what the oldest one understands. Until its level is raised, every node
    can go back to the version before.

    Examples: kvnode operator upgrade status · kvnode operator upgrade status -o json
    """
    found = cluster.ask(lambda kv: _ask(kv, "/upgrade"))
    if output is Output.json:
        emit_json(found)
        return
    rows = [
        (
            member["name"],
            member["version"] or "-",
            member["level"],
            "alive" if member["connected"] else "failed",
            "leader" if member["leader"] else "",
        )
        for member in found["members"]
    ]
    emit_table(("name", "version", "level", "status", "role"), rows)
    say(_sentence(found))


def _sentence(found: dict[str, Any]) -> str:
    level, next_level = found["level"], found["next_level"]
    if level == next_level:
        return f"the cluster's feature level is {level}: nothing is waited for"
    start = f"the cluster's feature level is {level}, and {next_level} is next"
    if found["remaining_s"] is not None:
        minutes, seconds = divmod(int(found["remaining_s"]), 60)
        return (
            f"{start}, in {minutes} min {seconds} s. Until then every member can go back to the version "
            "before; kvnode operator upgrade finalize ends that now"
        )
    return f"{start}; waiting for: {found['waiting_for']}"


@app.command("finalize")
def finalize(cluster: Cluster, output: OutputOption = Output.text) -> None:
    """Let the cluster use now what its new version brings. No member can go back to an older one after that.

    Exit code 1 while a member is too old or not heard of; nothing is changed then.

    Examples: kvnode operator upgrade finalize
    """
    found = cluster.ask(lambda kv: _ask(kv, "/upgrade/finalize", "POST"))
    level = found["level"]
    finish(output, f"the cluster's feature level is {level}", level=level)


async def _ask(kv: KvnodeClient, path: str, method: str = "GET") -> dict[str, Any]:
    try:
        return await ask_object(kv, path, method)  # raising a level twice is raising it once
    except BadRequest as error:
        if "HTTP 404" in str(error):
            fail(
                "this node is too old to know of upgrades: ask one that was upgraded (--http-addr)"
            )
        fail(str(error))
