"""``kvnode acl binding-rule``: manages the binding rules of auth methods."""

import json
from typing import Annotated, cast

import typer

from kvnode.cli.acl import objects
from kvnode.cli.acl.grants import repeatable
from kvnode.cli.acl.login_advice import warn_about_binding
from kvnode.cli.acl.login_text import format_explanation
from kvnode.cli.acl.objects import Description, Display, Format, FormatOption, Id, NoMerge
from kvnode.cli.acl.text import Item
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.inputs import argument_text, key_values
from kvnode.cli.output import emit_json, emit_text, fail
from kvnode.client import KvnodeClient
from kvnode.client.results import parse_object
from kvnode.common.net.documents.acl import LoginExplanationJson
from kvnode.common.text.decoding import trim

app = typer.Typer(
    help="Manage binding rules, which decide the permissions of a login.", no_args_is_help=True
)

Method = Annotated[str, typer.Option("--method", metavar="NAME", help="Name of the auth method.")]
BindType = Annotated[
    str, typer.Option("--bind-type", help="service, node, role, policy or templated-policy.")
]
BindName = Annotated[
    str, typer.Option("--bind-name", help="Name to bind. It can contain ${value.CLAIM}.")
]
BindVars = Annotated[
    list[str] | None, repeatable("--bind-vars", "KEY=VALUE", "Variable of the templated policy")
]
BindPattern = Annotated[
    str | None,
    typer.Option(
        "--bind-pattern",
        metavar="REGEX",
        help="Bind only the claim's values that match it entirely; its group captures the name.",
    ),
]
Selector = Annotated[
    str | None, typer.Option("--selector", help="Expression that a login must match.")
]


@app.command("create")
def create(
    cluster: ClusterAccess,
    *,
    method: Method,
    bind_name: BindName,
    bind_type: BindType = "service",
    bind_vars: BindVars = None,
    bind_pattern: BindPattern = None,
    selector: Selector = None,
    description: Description = None,
    display: Display,
) -> None:
    """Create a binding rule.

    To give each group team-NAME a template, pass --bind-type templated-policy, --bind-vars
    'name=${list.groups}' and --bind-pattern 'team-(.+)'.

    Examples: kvnode acl binding-rule create --method pods --bind-type role --bind-name '${value.team}'
    """
    fields = objects.given(
        AuthMethod=method, BindType=bind_type, BindName=bind_name, Selector=selector,
        BindVars=key_values("--bind-vars", bind_vars) or None, Description=description,
        BindPattern=bind_pattern,
    )  # fmt: skip
    display.show("binding-rule", cluster.call(lambda kv: kv.acl_create("binding-rule", fields)))
    warn_about_binding(fields)


@app.command("read")
def read(cluster: ClusterAccess, rule_id: Id, display: Display) -> None:
    """Print a binding rule."""
    display.show("binding-rule", cluster.call(lambda kv: objects.find(kv, "binding-rule", rule_id)))


@app.command("update")
def update(
    cluster: ClusterAccess,
    *,
    rule_id: Id,
    bind_name: BindName = "",
    bind_type: BindType = "",
    bind_vars: BindVars = None,
    bind_pattern: BindPattern = None,
    selector: Selector = None,
    description: Description = None,
    no_merge: NoMerge = False,
    display: Display,
) -> None:
    """Change a binding rule."""
    fields = objects.given(
        BindType=bind_type or None, BindName=bind_name or None, Selector=selector,
        BindVars=key_values("--bind-vars", bind_vars) or None, Description=description,
        BindPattern=bind_pattern,
    )  # fmt: skip

    def change(_: KvnodeClient, old: Item) -> Item:
        base = {"AuthMethod": old["AuthMethod"], "BindType": "service"} if no_merge else old
        return objects.replacing(old, base | fields)

    rule = objects.update(cluster, "binding-rule", rule_id, "", change)
    display.show("binding-rule", rule)
    warn_about_binding(rule)


@app.command("delete")
def delete(cluster: ClusterAccess, rule_id: Id, output: FormatOption = Format.text) -> None:
    """Delete a binding rule. Tokens from earlier logins keep their permissions."""
    objects.delete(cluster, "binding-rule", rule_id, "", output)


@app.command("list")
def list_(cluster: ClusterAccess, *, method: Method = "", display: Display) -> None:
    """List the binding rules, optionally of one auth method."""
    filters = {"authmethod": method} if method else {}
    objects.show_list(cluster, "binding-rule", display, **filters)


@app.command("explain")
def explain(
    cluster: ClusterAccess,
    *,
    method: Method = "",
    claims: Annotated[
        str,
        typer.Option(metavar="JSON", help="A provider's claims; - reads stdin and @FILE a file."),
    ] = "",
    accessor_id: Annotated[
        str, typer.Option(metavar="ID", help="Token of a person's login, or a prefix of its ID.")
    ] = "",
    bearer_token_file: Annotated[str, typer.Option(help="File with an application's JWT.")] = "",
    output: FormatOption = Format.text,
) -> None:
    """Show which binding rules match a login or a set of claims, and why the others do not.

    It applies the current rules, creates no token, and requires acl:read. Exits with 1 if the login would
    fail.

    Examples: kvnode acl binding-rule explain --method sso --claims '{"groups": ["/shop"]}' ·
    kvnode acl binding-rule explain --accessor-id 5f1c09a2
    """
    if sum(map(bool, (claims, accessor_id, bearer_token_file))) != 1:
        fail("pass one of --claims, --accessor-id and --bearer-token-file", code=2)
    if not (method or accessor_id):
        fail("--method is required, except with --accessor-id", code=2)
    fields: Item = {"AuthMethod": method}
    if bearer_token_file:
        fields["BearerToken"] = trim(argument_text(f"@{bearer_token_file}"))
    if claims:
        try:
            fields["Claims"] = json.loads(argument_text(claims))
        except ValueError as error:
            fail(f"--claims is not JSON: {error}; to read a file, pass @FILE", code=2)

    async def request(kv: KvnodeClient) -> LoginExplanationJson:
        if accessor_id:
            fields["AccessorID"] = (await objects.find(kv, "token", accessor_id))["AccessorID"]
        body = json.dumps(fields).encode()
        reply = await kv.requester.request("POST", "/v1/acl/login/explain", body=body, safe=True)
        return cast(LoginExplanationJson, parse_object(reply.body))

    explanation = cluster.call(request)
    if output is Format.json:
        emit_json(explanation)
    else:
        emit_text(format_explanation(explanation))
    if explanation["Error"]:
        raise typer.Exit(1)
