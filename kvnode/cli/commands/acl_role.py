"""``kvnode acl role``: manages ACL roles."""

import typer

from kvnode.cli.acl import grants, objects
from kvnode.cli.acl.objects import Description, Display, Format, FormatOption, Id, Name, NoMerge
from kvnode.cli.acl.text import Item
from kvnode.cli.connection import ClusterAccess
from kvnode.client import KvnodeClient

app = typer.Typer(help="Manage roles, which are named sets of policies.", no_args_is_help=True)


@app.command("create")
def create(
    cluster: ClusterAccess,
    *,
    name: Name,
    description: Description = None,
    policy_names: grants.PolicyNames = None,
    policy_ids: grants.PolicyIds = None,
    services: grants.Services = None,
    nodes: grants.Nodes = None,
    template: grants.Template = "",
    variables: grants.Variables = None,
    template_file: grants.TemplateFile = "",
    display: Display,
) -> None:
    """Create a role.

    Examples: kvnode acl role create --name shop --policy-name shop --service-identity web
    """
    grants.require_template(variables, template)
    templates = grants.templates(template, template_file, variables)
    links = grants.GrantOptions(policy_names, policy_ids, services=services, nodes=nodes)

    async def run(kv: KvnodeClient) -> Item:
        fields = objects.given(Name=name, Description=description)
        return await kv.acl_create("role", fields | await links.fields(kv, templates))

    display.show("role", cluster.call(run))


@app.command("read")
def read(cluster: ClusterAccess, *, role_id: Id = "", name: Name = "", display: Display) -> None:
    """Print a role."""
    display.show("role", cluster.call(lambda kv: objects.find(kv, "role", role_id, name)))


@app.command("update")
def update(
    cluster: ClusterAccess,
    *,
    role_id: Id = "",
    name: Name = "",
    description: Description = None,
    policy_names: grants.PolicyNames = None,
    policy_ids: grants.PolicyIds = None,
    services: grants.Services = None,
    nodes: grants.Nodes = None,
    template: grants.Template = "",
    append_template: grants.AppendTemplate = "",
    variables: grants.Variables = None,
    template_file: grants.TemplateFile = "",
    append_template_file: grants.AppendTemplateFile = "",
    no_merge: NoMerge = False,
    yes: objects.Yes = False,
    display: Display,
) -> None:
    """Change a role. Policies and identities are added to its current ones, unless --no-merge is given.

    With --id, --name renames the role.
    """
    grants.require_template(variables, template, append_template)
    replacing = grants.templates(template, template_file, variables)
    adding = grants.templates(append_template, append_template_file, variables)
    links = grants.GrantOptions(policy_names, policy_ids, services=services, nodes=nodes)
    fields = objects.given(
        Name=name or None, Description=description, TemplatedPolicies=replacing or None
    )

    async def change(kv: KvnodeClient, old: Item) -> Item:
        return grants.appended(fields if no_merge else old | fields, await links.fields(kv, adding))

    display.show("role", objects.update(cluster, "role", role_id, name, change, yes=yes))


@app.command("delete")
def delete(
    cluster: ClusterAccess,
    role_id: Id = "",
    name: Name = "",
    output: FormatOption = Format.text,
    yes: objects.Yes = False,
) -> None:
    """Delete a role. Tokens that link it lose its permissions."""
    objects.delete(cluster, "role", role_id, name, output, yes=yes)


@app.command("list")
def list_(cluster: ClusterAccess, display: Display) -> None:
    """List the roles."""
    objects.show_list(cluster, "role", display)
