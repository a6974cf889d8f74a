"""``kvnode acl policy``: manages ACL policies."""

from dataclasses import dataclass
from typing import Annotated

import typer

from kvnode.cli.acl import objects
from kvnode.cli.acl.grants import repeatable
from kvnode.cli.acl.objects import Description, Display, Format, FormatOption, Id, Name, NoMerge
from kvnode.cli.acl.text import Item
from kvnode.cli.acl.undo import undo_command
from kvnode.cli.connection import ClusterAccess

app = typer.Typer(help="Manage policies, which contain rules.", no_args_is_help=True)


@dataclass(frozen=True)
class _Options:
    """The options that ``create`` and ``update`` share."""

    description: Description = None
    rules: Annotated[
        str | None,
        typer.Option("--rules", help="Rules in HCL or JSON; - reads stdin and @FILE reads a file."),
    ] = None
    datacenters: Annotated[
        list[str] | None,
        repeatable("--valid-datacenter", "NAME", "Datacenter in which the policy applies"),
    ] = None
    force: objects.Force = False

    def fields(self, name: str) -> Item:
        """Return the API's fields for the options that were given."""
        return objects.given(
            Name=name or None,
            Description=self.description,
            Rules=objects.read_rules(self.rules, force=self.force),
            Datacenters=self.datacenters or None,
        )


@app.command("create")
def create(cluster: ClusterAccess, name: Name, options: _Options, display: Display) -> None:
    """Create a policy.

    Examples: kvnode acl policy create --name shop --rules 'key_prefix "shop/" { policy = "write" }' ·
    kvnode acl policy create --name shop --rules @shop.hcl
    """
    fields = objects.with_checked_rules("policy", options.fields(name), None, force=options.force)
    display.show("policy", cluster.call(lambda kv: kv.acl_create("policy", fields)))


@app.command("read")
def read(cluster: ClusterAccess, *, policy_id: Id = "", name: Name = "", display: Display) -> None:
    """Print a policy with its rules."""
    display.show("policy", cluster.call(lambda kv: objects.find(kv, "policy", policy_id, name)))


@app.command("update")
def update(
    cluster: ClusterAccess,
    *,
    policy_id: Id = "",
    name: Name = "",
    options: _Options,
    no_merge: NoMerge = False,
    yes: objects.Yes = False,
    display: Display,
) -> None:
    """Change a policy. With --id, --name renames it."""
    fields = options.fields(name)
    updated = objects.update(
        cluster,
        "policy",
        policy_id,
        name,
        lambda _, old: objects.with_checked_rules(
            "policy", fields if no_merge else old | fields, old, force=options.force
        ),
        yes=yes,
    )
    display.show("policy", updated)


app.command("undo")(undo_command("policy"))


@app.command("delete")
def delete(
    cluster: ClusterAccess,
    policy_id: Id = "",
    name: Name = "",
    output: FormatOption = Format.text,
    yes: objects.Yes = False,
) -> None:
    """Delete a policy. Tokens and roles that link it lose its rules."""
    objects.delete(cluster, "policy", policy_id, name, output, yes=yes)


@app.command("list")
def list_(cluster: ClusterAccess, display: Display) -> None:
    """List the policies, without their rules."""
    objects.show_list(cluster, "policy", display)
