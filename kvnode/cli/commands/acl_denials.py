"""``kvnode acl denials``: lists the clients that lack a permission, and says whether the list is complete."""

from collections.abc import Iterator
from typing import Annotated

from kvnode.cli.cluster.clients import fetch
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.durations import duration_option, go_duration
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    exit_unless_zero,
    fail,
    print_message,
)
from kvnode.common.gocompat.go_text import format_duration
from kvnode.common.net.documents.usage import DenialsJson, DeniedClientJson


def denials(
    cluster: ClusterAccess,
    since: Annotated[
        float,
        duration_option(
            "--since",
            least=1,
            help="Period to report, such as 24h. Below 1m, it can miss clients.",
        ),
    ] = 600.0,
    output: OutputOption = Output.text,
) -> None:
    """List the clients that the default policy deny would reject, by address and token, on all members.

    Use it under the default policy warn, before you change that to deny. Clients that were actually
    denied are listed too. Exits with 0 only if there is no such client, and every member has observed
    its requests for the whole period. Requires acl:read and operator:read.

    Examples: kvnode acl denials · kvnode acl denials --since 24h
    """
    report: DenialsJson | None = fetch(cluster, "/usage/denials", since=go_duration(since))
    if report is None:
        fail("listing denials requires a kvnode server", code=2)
    clients, blind_spots = report["Clients"], list(_blind_spots(report))
    if output is Output.json:
        emit_json({**report, "Complete": not blind_spots})
    elif clients:
        headers = ("address", "token", "description", "last seen", "nodes", "lacks")
        emit_table(headers, [_row(client) for client in clients])
    for message in blind_spots:
        print_message(f"incomplete: {message}")
    if not clients and not blind_spots:
        print_message(f"no client lacked a permission in the last {_duration(since)}")
    if report["HasOlder"]:
        print_message("other clients lacked a permission before that; a longer --since lists them")
    exit_unless_zero(int(bool(clients or blind_spots)))


def _blind_spots(report: DenialsJson) -> Iterator[str]:
    """Yield each reason why a client may be missing from the report."""
    for member in report["Members"]:
        name, observed_s = member["Name"], member["ObservedSeconds"]
        if member["Error"]:
            yield f"{name} did not report its clients: {member['Error']}"
        elif member["DefaultPolicy"] not in ("warn", "deny"):
            yield f"{name} does not observe its clients; it needs ACLs with the default policy warn"
        elif observed_s < report["SinceSeconds"]:
            yield (
                f"{name} has observed its clients for only {_duration(observed_s)}; try again later"
            )
    if report["Truncated"]:
        yield "only the most recent clients are listed"


def _row(client: DeniedClientJson) -> list[object]:
    return [
        client["Address"],
        "none" if client["Anonymous"] else client["Accessor"] or "unknown",
        "-" if client["Anonymous"] else client["Description"] or "-",
        f"{_duration(client['AgeSeconds'])} ago",
        ",".join(client["Nodes"]),
        "; ".join(client["Lacks"]),
    ]


def _duration(seconds: float) -> str:
    return format_duration(int(seconds) * 10**9)
