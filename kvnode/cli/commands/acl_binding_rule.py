"""``kvnode acl binding-rule``: manages the binding rules of auth methods."""

from __future__ import annotations

from typing import Annotated

import typer

from kvnode.cli import acl_objects as objects
from kvnode.cli.acl_grants import repeatable
from kvnode.cli.acl_objects import Description, Display, Format, FormatOption, Id, NoMerge
from kvnode.cli.acl_text import Item
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import key_values
from kvnode.client import KvnodeClient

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
Selector = Annotated[
    str | None, typer.Option("--selector", help="Expression that a login must match.")
]


@app.command("create")
def create(
    cluster: Cluster,
    *,
    method: Method,
    bind_name: BindName,
    bind_type: BindType = "service",
    bind_vars: BindVars = None,
    selector: Selector = None,
    description: Description = None,
    display: Display,
) -> None:
    """Create a binding rule.

    Examples: kvnode acl binding-rule create --method pods --bind-type role --bind-name '${value.team}' ·
    kvnode acl binding-rule create --method pods --bind-type templated-policy --bind-name team
    --bind-vars 'name=${list.groups}'
    """
    fields = objects.given(
        AuthMethod=method, BindType=bind_type, BindName=bind_name, Selector=selector,
        BindVars=key_values("--bind-vars", bind_vars) or None, Description=description,
    )  # fmt: skip
    display.show("binding-rule", cluster.call(lambda kv: kv.acl_create("binding-rule", fields)))


@app.command("read")
def read(cluster: Cluster, rule_id: Id, display: Display) -> None:
    """Print a binding rule."""
    display.show("binding-rule", cluster.call(lambda kv: objects.find(kv, "binding-rule", rule_id)))


@app.command("update")
def update(
    cluster: Cluster,
    *,
    rule_id: Id,
    bind_name: BindName = "",
    bind_type: BindType = "",
    bind_vars: BindVars = None,
    selector: Selector = None,
    description: Description = None,
    no_merge: NoMerge = False,
    display: Display,
) -> None:
    """Change a binding rule."""
    fields = objects.given(
        BindType=bind_type or None, BindName=bind_name or None, Selector=selector,
        BindVars=key_values("--bind-vars", bind_vars) or None, Description=description,
    )  # fmt: skip

    def change(_: KvnodeClient, old: Item) -> Item:
        return (
            {"AuthMethod": old["AuthMethod"], "BindType": "service"} if no_merge else old
        ) | fields

    display.show("binding-rule", objects.update(cluster, "binding-rule", rule_id, "", change))


@app.command("delete")
def delete(cluster: Cluster, rule_id: Id, output: FormatOption = Format.text) -> None:
    """Delete a binding rule. Tokens from earlier logins keep their permissions."""
    objects.delete(cluster, "binding-rule", rule_id, "", output)


@app.command("list")
def list_(cluster: Cluster, *, method: Method = "", display: Display) -> None:
    """List the binding rules, optionally of one auth method."""
    filters = {"authmethod": method} if method else {}
    objects.show_list(cluster, "binding-rule", display, **filters)
