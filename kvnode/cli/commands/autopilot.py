"""``kvnode operator autopilot``: how the leader looks after the members."""

from __future__ import annotations

import json
from typing import Annotated

import typer

from kvnode.cli.connection import Cluster, ask_object
from kvnode.cli.durations import duration_option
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

app = typer.Typer(help="How the leader looks after the members.", no_args_is_help=True)

_CONFIGURATION = "/v1/operator/autopilot/configuration"


@app.command("get-config")
def get_config(
    cluster: Cluster,
    output: OutputOption = Output.text,
) -> None:
    """Print the parameters.

    Examples: kvnode operator autopilot get-config
    """
    found = cluster.ask(lambda kv: ask_object(kv, _CONFIGURATION))
    if output is Output.json:
        emit_json(found)
    else:
        rows = [(name, json.dumps(value).strip('"')) for name, value in found.items()]
        emit_table(("parameter", "value"), rows)


@app.command("set-config")
def set_config(
    cluster: Cluster,
    cleanup_dead_servers: Annotated[
        bool | None,
        typer.Option(
            "--cleanup-dead-servers/--no-cleanup-dead-servers",
            help="Remove members that were silent for very long.",
        ),
    ] = None,
    last_contact_threshold: Annotated[
        float | None,
        duration_option(help="Unhealthy when last heard longer ago, such as 200ms."),
    ] = None,
    max_trailing_logs: Annotated[
        int | None, typer.Option(min=0, help="Unhealthy when further behind, in entries.")
    ] = None,
    min_quorum: Annotated[
        int | None,
        typer.Option(min=0, help="So many voters must remain when dead ones are removed."),
    ] = None,
    server_stabilization_time: Annotated[
        float | None,
        duration_option(help="For so long a new node keeps up before it votes, such as 10s."),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """Change parameters; what is not given stays. Exit code 1 when somebody else changed them meanwhile.

    Examples: kvnode operator autopilot set-config --server-stabilization-time 10s
    """
    wanted = {
        "CleanupDeadServers": cleanup_dead_servers,
        "LastContactThreshold": _text(last_contact_threshold),
        "MaxTrailingLogs": max_trailing_logs,
        "MinQuorum": min_quorum,
        "ServerStabilizationTime": _text(server_stabilization_time),
    }
    changes = {name: value for name, value in wanted.items() if value is not None}
    if not changes:
        fail("nothing to change", code=2)

    async def change(kv: KvnodeClient) -> bool:
        found = await ask_object(kv, _CONFIGURATION)
        body = json.dumps(found | changes).encode()
        query = [("cas", str(found["ModifyIndex"]))]
        reply = await kv.requester.ask("PUT", _CONFIGURATION, query, body=body)
        return reply.body.strip() == b"true"

    refused = "somebody else changed the parameters meanwhile: look again"
    finish(output, "the parameters were changed", "" if cluster.ask(change) else refused)


def _text(seconds: float | None) -> str | None:
    return None if seconds is None else f"{round(seconds * 1000)}ms"


@app.command("health")
def health(
    cluster: Cluster,
    output: OutputOption = Output.text,
) -> None:
    """Print what the leader thinks of the members. Exit code 1 when one of them is unhealthy.

    Examples: kvnode operator autopilot health · kvnode operator autopilot health -o json
    """
    found = cluster.ask(lambda kv: ask_object(kv, "/v1/operator/autopilot/state"))
    if output is Output.json:
        emit_json(found)
    else:
        columns = {
            "name": "Name", "address": "Address", "role": "Status", "status": "NodeStatus",
            "contact": "LastContact", "index": "LastIndex", "since": "StableSince",
        }  # fmt: skip
        rows = [
            (*map(server.get, columns.values()), "healthy" if server["Healthy"] else "UNHEALTHY")
            for server in sorted(found["Servers"].values(), key=lambda one: str(one["Name"]))
        ]
        emit_table((*columns, "health"), rows)
        say(f"{found['FailureTolerance']} healthy voters may fail")
    if not found["Healthy"]:
        raise typer.Exit(1)
