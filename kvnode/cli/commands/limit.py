"""``kvnode limit``: the request rates of single tokens and addresses."""

from typing import Annotated

import typer

from kvnode.cli.cluster.address_users import confirm_address
from kvnode.cli.cluster.clients import cluster_usage
from kvnode.cli.cluster.limits import (
    describe_client,
    describe_rate,
    lift_limit,
    list_limits,
    set_limit,
)
from kvnode.cli.connection import ClusterAccess, list_if_available
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    finish_effect,
    print_message,
)
from kvnode.common.net.addresses import canonical_ip, is_ip
from kvnode.common.net.documents.usage import ClusterTokenJson
from kvnode.errors import NotNow, PermissionDenied

app = typer.Typer(help="Slow down the requests of one token or address.", no_args_is_help=True)

_Client = Annotated[
    str,
    typer.Argument(
        help="A token's accessor ID or an IP address, as kvnode usage --clients shows them."
    ),
]


def _parse_rate(text: str) -> float:
    try:
        rate = float(text.removesuffix("/s"))
    except ValueError:
        rate = 0.0
    if rate > 0:
        return rate
    raise typer.BadParameter("pass a positive number of requests per second, such as 50 or 0.1")


@app.command("set")
def set_(
    cluster: ClusterAccess,
    client: _Client,
    rate: Annotated[
        float,
        typer.Option(
            parser=_parse_rate,
            metavar="RATE",
            help="The requests per second that each node starts, such as 50 or 0.1.",
        ),
    ],
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Limit an address without confirmation.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Limit the request rate of a token or an address. Further requests wait instead of failing.

    Renewals, unchanged heartbeats and releases never wait. The limit of a token from a login also covers
    other logins with the same auth method and permissions. For an address, the command first shows who uses
    it, and asks for confirmation.

    Examples: kvnode limit set 6f1c2a9e-0b7d-4c35-9a41-52e8d3b7c610 --rate 50
    """
    client, shown = canonical_ip(client), describe_rate(rate)
    if is_ip(client):
        confirm_address(cluster, client, f"Limit all clients at {client} to {shown}?", yes=yes)
    seen = None if is_ip(client) else _seen_token(cluster, client)
    if seen is not None:
        client = seen["Accessor"]
    has_changed = cluster.call(lambda kv: set_limit(kv, client, rate, may_be_deleted=bool(seen)))
    if seen is not None and seen["Status"] == "deleted" and not seen["LimitPerSecond"]:
        print_message(
            "kvnode: warning: the token is deleted, so the limit does not cover a new token or login"
        )
    limits = cluster.call(lambda kv: list_if_available(kv, "/limits")) or []
    name = next(
        (describe_client(one) for one in limits if one["Client"].lower() == client.lower()), client
    )
    done, reason = f"limited {name} to {shown}", f"{name} already has this limit"
    finish_effect(output, has_changed, done, reason, client=client)


@app.command("list")
def list_(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """List the limits in force. Rates are per node.

    Examples: kvnode limit list · kvnode limit list -o json
    """
    limits = cluster.call(list_limits)
    if output is Output.json:
        emit_json(limits)
        return
    rows = [
        [one["Client"], one["Kind"], f"{one['RequestsPerSecond']:.10g}", one["Description"] or "-"]
        for one in limits
    ]
    emit_table(("client", "kind", "requests/s", "description"), rows)


@app.command("delete")
def delete(cluster: ClusterAccess, client: _Client, output: OutputOption = Output.text) -> None:
    """Lift the limit of a token or an address. Its waiting requests are served.

    Exits with 1 if the client is neither an address, an existing token nor in kvnode limit list.

    Examples: kvnode limit delete 192.0.2.7
    """
    has_changed = cluster.call(lambda kv: lift_limit(kv, client))
    done, reason = f"lifted the limit of {client}", f"{client} has no limit"
    finish_effect(output, has_changed, done, reason, client=client)


def _seen_token(cluster: ClusterAccess, accessor: str) -> ClusterTokenJson | None:
    """Return a token's recent usage, or None. This distinguishes a deleted token from a mistyped ID."""
    try:
        usage = cluster_usage(cluster)
    except NotNow, PermissionDenied:
        return None
    tokens = [] if usage is None else usage["Tokens"]
    return next((token for token in tokens if token["Accessor"].lower() == accessor.lower()), None)
