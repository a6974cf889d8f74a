"""``kvnode event``: fires a user event."""

from typing import Annotated

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import Output, OutputOption, confirm
from kvnode.client.routes import path_segment


def event(
    cluster: ClusterAccess,
    name: Annotated[str, typer.Option(metavar="NAME", help="Name of the event.")],
    payload: Annotated[str, typer.Argument(help="Payload of the event.")] = "",
    node: Annotated[str, typer.Option(metavar="REGEX", help="Only nodes with this name.")] = "",
    service: Annotated[
        str, typer.Option(metavar="REGEX", help="Only nodes with this service.")
    ] = "",
    tag: Annotated[str, typer.Option(metavar="REGEX", help="Tag that --service must have.")] = "",
    output: OutputOption = Output.text,
) -> None:
    """Fire a user event.

    Examples: kvnode event --name deploy v42
    """
    path = f"/v1/event/fire/{path_segment(name, 'event name')}"
    filters = {"node": node or None, "service": service or None, "tag": tag or None}
    fired = cluster.call(lambda kv: kv.request("PUT", path, params=filters, body=payload)).json()
    confirm(output, f"Event ID: {fired['ID']}", id=fired["ID"])
