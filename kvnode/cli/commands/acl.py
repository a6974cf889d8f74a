"""``kvnode acl``: the group of the ACL commands, with ``bootstrap`` and ``set-agent-token``."""

from dataclasses import replace
from typing import Annotated

import typer

from kvnode.cli.acl.objects import Display, Format, FormatOption
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.inputs import argument_text
from kvnode.cli.output import Output, OutputOption, confirm, fail, print_message
from kvnode.client.routes import path_segment
from kvnode.common.text.decoding import trim
from kvnode.errors import PermissionDenied, Reason

app = typer.Typer(help="Manage ACL policies, roles, tokens and auth methods.", no_args_is_help=True)


@app.command("bootstrap")
def bootstrap(
    cluster: ClusterAccess,
    file: Annotated[
        str, typer.Argument(help="File with a UUID to use as the secret, or - for stdin.")
    ] = "",
    output: FormatOption = Format.text,
) -> None:
    """Create the first management token. This succeeds only once, so store the secret.

    Examples: kvnode acl bootstrap · kvnode acl bootstrap management-token
    """
    secret = trim(argument_text(file if file == "-" else f"@{file}")) if file else ""
    if file and not secret:
        fail(f"{file} is empty; it must contain a UUID", code=2)
    body = {"BootstrapSecret": secret} if secret else None
    anonymous = replace(cluster, token="", auth_method="")  # they may no longer be valid
    try:
        reply = anonymous.call(lambda kv: kv.request("PUT", "/v1/acl/bootstrap", json=body))
    except PermissionDenied as error:
        if error.reason != Reason.ALREADY_BOOTSTRAPPED:
            raise
        fail(
            f"{error}. If you have no management token, write the reset index to the file "
            "acl-bootstrap-reset in this node's data directory, and try again"
        )
    Display(output=output).show("token", reply.json())


@app.command("set-agent-token")
def set_agent_token(
    cluster: ClusterAccess,
    kind: Annotated[str, typer.Argument(help="default or dns.")],
    secret: Annotated[str, typer.Argument(help="Secret; - reads stdin and @FILE reads a file.")],
    output: OutputOption = Output.text,
) -> None:
    """Set one node's token for DNS queries, or for requests without a token.

    It lasts until the next reload or restart, unless acl_enable_token_persistence is set.

    Examples: kvnode acl set-agent-token dns @dns-token
    """
    cluster.require_one_address()
    path, body = f"/v1/agent/token/{path_segment(kind, 'kind')}", {"Token": argument_text(secret)}
    cluster.call(lambda kv: kv.request("PUT", path, json=body))
    if kind not in ("default", "acl_token", "dns", "dns_token"):
        print_message(f'warning: the "{kind}" token has no effect; only default and dns are used')
    confirm(output, f'ACL token "{kind}" set successfully')
