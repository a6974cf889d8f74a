"""``kvnode acl policy``: manages ACL policies."""

from __future__ import annotations

from typing import Annotated

import typer

from kvnode.cli import acl_objects as objects
from kvnode.cli.acl_grants import repeatable
from kvnode.cli.acl_objects import Description, Format, FormatOption, Id, Meta, Name, NoMerge
from kvnode.cli.acl_text import Item
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import argument_text

app = typer.Typer(help="Manage policies, which contain rules.", no_args_is_help=True)

Rules = Annotated[
    str | None,
    typer.Option("--rules", help="Rules in HCL or JSON; - reads stdin and @FILE reads a file."),
]
Datacenters = Annotated[
    list[str] | None,
    repeatable("--valid-datacenter", "NAME", "Datacenter in which the policy applies"),
]


def _fields(
    name: str, description: str | None, rules: str | None, datacenters: list[str] | None
) -> Item:
    return objects.given(
        Name=name or None,
        Description=description,
        Rules=rules and argument_text(rules),
        Datacenters=datacenters or None,
    )


@app.command("create")
def create(
    cluster: Cluster,
    name: Name,
    description: Description = None,
    rules: Rules = None,
    datacenters: Datacenters = None,
    meta: Meta = False,
    output: FormatOption = Format.text,
) -> None:
    """Create a policy.

    Examples: kvnode acl policy create --name shop --rules 'key_prefix "shop/" { policy = "write" }' ·
    kvnode acl policy create --name shop --rules @shop.hcl
    """
    fields = _fields(name, description, rules, datacenters)
    created = cluster.call(lambda kv: kv.acl_create("policy", fields))
    objects.show("policy", created, output, meta=meta)


@app.command("read")
def read(
    cluster: Cluster,
    policy_id: Id = "",
    name: Name = "",
    meta: Meta = False,
    output: FormatOption = Format.text,
) -> None:
    """Print a policy with its rules."""
    found = cluster.call(lambda kv: objects.find(kv, "policy", policy_id, name))
    objects.show("policy", found, output, meta=meta)


@app.command("update")
def update(
    cluster: Cluster,
    policy_id: Id = "",
    name: Name = "",
    description: Description = None,
    rules: Rules = None,
    datacenters: Datacenters = None,
    no_merge: NoMerge = False,
    meta: Meta = False,
    output: FormatOption = Format.text,
) -> None:
    """Change a policy. With --id, --name renames it."""
    fields = _fields(name, description, rules, datacenters)
    updated = objects.update(
        cluster, "policy", policy_id, name, lambda _, old: fields if no_merge else old | fields
    )
    objects.show("policy", updated, output, meta=meta)


@app.command("delete")
def delete(
    cluster: Cluster, policy_id: Id = "", name: Name = "", output: FormatOption = Format.text
) -> None:
    """Delete a policy. Tokens and roles that link it lose its rules."""
    objects.delete(cluster, "policy", policy_id, name, output)


@app.command("list")
def list_(cluster: Cluster, meta: Meta = False, output: FormatOption = Format.text) -> None:
    """List the policies, without their rules."""
    objects.show_list(cluster, "policy", output, meta=meta)
