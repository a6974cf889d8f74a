"""``kvnode acl templated-policy``: manages policy templates."""

from typing import Annotated, Final

import typer

from kvnode.cli.acl import objects
from kvnode.cli.acl.grants import Variables, templates
from kvnode.cli.acl.objects import Description, Display, Format, FormatOption, Name
from kvnode.cli.acl.text import Item
from kvnode.cli.acl.undo import undo_command
from kvnode.cli.connection import ClusterAccess
from kvnode.client import KvnodeClient
from kvnode.client.routes import path_segment
from kvnode.errors import KvnodeError

app = typer.Typer(
    help="Manage policy templates, whose rules contain the variable {{.Name}}.",
    no_args_is_help=True,
)

_KIND: Final = "templated-policy"
_RULES: Final = typer.Option(
    "--rules", help="Rules in HCL or JSON; - reads stdin and @FILE reads a file."
)


@app.command("create")
def create(
    cluster: ClusterAccess,
    *,
    name: Name,
    rules: Annotated[str, _RULES],
    description: Description = None,
    force: objects.Force = False,
    display: Display,
) -> None:
    """Create a template. In a key prefix, a slash must follow the variable.

    Examples: kvnode acl templated-policy create --name team --rules @team.hcl
    """
    fields = objects.given(
        TemplateName=name, Template=objects.read_rules(rules, force=force), Description=description
    )

    async def run(kv: KvnodeClient) -> Item:
        if await kv.acl_get(_KIND, name=name):
            raise KvnodeError(
                f"the templated policy {name} already exists; use update to change it"
            )
        return await kv.acl_create(
            _KIND, objects.with_checked_rules(_KIND, fields, None, force=force)
        )

    display.show(_KIND, cluster.call(run))


@app.command("read")
def read(cluster: ClusterAccess, name: Name, display: Display) -> None:
    """Print a template with its rules."""
    display.show(_KIND, cluster.call(lambda kv: objects.find(kv, _KIND, name=name)))


@app.command("preview")
def preview(
    cluster: ClusterAccess, *, name: Name, variables: Variables = None, display: Display
) -> None:
    """Print the policy that a template gives for a name.

    Examples: kvnode acl templated-policy preview --name team --var name:shop
    """
    path = f"/v1/acl/templated-policy/preview/{path_segment(name, 'name')}"
    body = templates(name, "", variables)[0]["TemplateVariables"]
    display.show("policy", cluster.call(lambda kv: kv.request("POST", path, json=body)).json())


@app.command("update")
def update(
    cluster: ClusterAccess,
    *,
    name: Name,
    rules: Annotated[str | None, _RULES] = None,
    description: Description = None,
    force: objects.Force = False,
    yes: objects.Yes = False,
    display: Display,
) -> None:
    """Change a template. Tokens that link it get the new rules immediately."""
    fields = objects.given(Template=objects.read_rules(rules, force=force), Description=description)
    updated = objects.update(
        cluster,
        _KIND,
        "",
        name,
        lambda _, old: objects.with_checked_rules(_KIND, old | fields, old, force=force),
        yes=yes,
    )
    display.show(_KIND, updated)


app.command("undo")(undo_command(_KIND))


@app.command("delete")
def delete(
    cluster: ClusterAccess, name: Name, output: FormatOption = Format.text, yes: objects.Yes = False
) -> None:
    """Delete a template. Tokens that link it are denied until it exists again."""
    objects.delete(cluster, _KIND, "", name, output, yes=yes)


@app.command("list")
def list_(cluster: ClusterAccess, display: Display) -> None:
    """List the names of the templates, including the built-in ones."""
    objects.show_list(cluster, _KIND, display)
