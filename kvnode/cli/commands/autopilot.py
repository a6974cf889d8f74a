"""``kvnode operator autopilot``: member health and the automatic removal of dead servers."""

import json
from typing import Annotated, cast

import typer

from kvnode.cli.connection import ClusterAccess, request_object
from kvnode.cli.durations import duration_option, go_duration
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish,
    finish_effect,
    print_message,
)
from kvnode.client import KvnodeClient
from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.common.net.documents.operator import AutopilotStateJson, ServerStateJson

app = typer.Typer(
    help="Inspect and configure autopilot, which monitors the members.", no_args_is_help=True
)

_CONFIGURATION = "/v1/operator/autopilot/configuration"
_STATE = "/v1/operator/autopilot/state"


@app.command("get-config")
def get_config(
    cluster: ClusterAccess,
    output: OutputOption = Output.text,
) -> None:
    """Print the autopilot configuration.

    Examples: kvnode operator autopilot get-config
    """
    found = cluster.call(lambda kv: request_object(kv, _CONFIGURATION))
    if output is Output.json:
        emit_json(found)
    else:
        rows = [(name, json.dumps(value).strip('"')) for name, value in found.items()]
        emit_table(("parameter", "value"), rows)


@app.command("set-config")
def set_config(
    cluster: ClusterAccess,
    cleanup_dead_servers: Annotated[
        bool | None,
        typer.Option(
            "--cleanup-dead-servers/--no-cleanup-dead-servers",
            help="Remove servers that have been unreachable for --dead-server-grace-s.",
        ),
    ] = None,
    last_contact_threshold: Annotated[
        float | None,
        duration_option(
            help="Time without contact after which a member is unhealthy, such as 200ms."
        ),
    ] = None,
    max_trailing_logs: Annotated[
        int | None,
        typer.Option(min=0, help="Number of log entries that a healthy member may lag behind."),
    ] = None,
    min_quorum: Annotated[
        int | None,
        typer.Option(
            min=0, help="Minimum number of voters that remain when dead servers are removed."
        ),
    ] = None,
    server_stabilization_time: Annotated[
        float | None,
        duration_option(
            help="How long a new node must keep up before it becomes a voter, such as 10s."
        ),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """Change the given autopilot parameters. Exits with 1 if they were changed concurrently.

    Examples: kvnode operator autopilot set-config --server-stabilization-time 10s
    """
    wanted = {
        "CleanupDeadServers": cleanup_dead_servers,
        "LastContactThreshold": go_duration(last_contact_threshold),
        "MaxTrailingLogs": max_trailing_logs,
        "MinQuorum": min_quorum,
        "ServerStabilizationTime": go_duration(server_stabilization_time),
    }
    changes = {name: value for name, value in wanted.items() if value is not None}
    if not changes:
        fail("nothing to change", code=2)

    async def change(kv: KvnodeClient) -> bool | None:
        """Return whether a parameter had another value, or None if the compare-and-set failed."""
        found = await request_object(kv, _CONFIGURATION)
        body = json.dumps(found | changes).encode()
        query = [("cas", str(found["ModifyIndex"]))]
        reply = await kv.requester.request("PUT", _CONFIGURATION, query, body=body)
        if reply.body.strip() != b"true":
            return None
        return any(_comparable(found[name]) != _comparable(changes[name]) for name in changes)

    has_changed = cluster.call(change)
    if has_changed is None:
        finish(output, "", "the parameters were changed concurrently; check them and try again")
    else:
        reason = "the parameters already have these values"
        finish_effect(output, has_changed, "the parameters were changed", reason)


def _comparable(value: object) -> object:
    return parse_duration_ns(value) if isinstance(value, str) else value


@app.command("health")
def health(
    cluster: ClusterAccess,
    output: OutputOption = Output.text,
) -> None:
    """Print the health of the members as the leader sees it. Exits with 1 if one is unhealthy.

    Examples: kvnode operator autopilot health · kvnode operator autopilot health -o json
    """
    found = cast(AutopilotStateJson, cluster.call(lambda kv: request_object(kv, _STATE)))
    if output is Output.json:
        emit_json(found)
    else:
        servers = sorted(found["Servers"].values(), key=lambda server: server["Name"])
        emit_table(
            ("name", "address", "role", "status", "contact", "index", "since", "voter", "health"),
            [_health_row(server) for server in servers],
        )
        print_message(f"failure tolerance: {found['FailureTolerance']}")
    if not found["Healthy"]:
        raise typer.Exit(1)


def _health_row(server: ServerStateJson) -> tuple[object, ...]:
    return (
        server["Name"],
        server["Address"],
        "leader" if server["Status"] == "leader" else "follower",
        server["NodeStatus"],
        server["LastContact"],
        server["LastIndex"],
        server["StableSince"],
        "true" if server["Status"] in ("leader", "voter") else "false",
        "healthy" if server["Healthy"] else "UNHEALTHY",
    )
