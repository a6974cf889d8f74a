"""The options that link policies, roles, identities and templated policies to a token or a role."""

from dataclasses import dataclass
from typing import Annotated, Any, Final

import typer

from kvnode.cli.acl.objects import find
from kvnode.cli.acl.text import Item
from kvnode.cli.inputs import file_bytes
from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.client.acl import AclKind

Values = list[str] | None
_IDENTIFIED_BY: Final = {"ServiceIdentities": "ServiceName"}


def repeatable(name: str, metavar: str, text: str) -> Any:
    """Declare an option that can be given several times."""
    return typer.Option(name, metavar=metavar, help=f"{text}; repeatable.")


PolicyIds = Annotated[Values, repeatable("--policy-id", "ID", "Policy to link")]
PolicyNames = Annotated[Values, repeatable("--policy-name", "NAME", "Policy to link")]
Services = Annotated[Values, repeatable("--service-identity", "NAME[:DC,…]", "Service identity")]
Nodes = Annotated[Values, repeatable("--node-identity", "NAME:DC", "Node identity")]
Template = Annotated[
    str,
    typer.Option(
        "--templated-policy",
        "--replace-templated-policy",
        metavar="NAME",
        help="Templated policy, such as builtin/service.",
    ),
]
TemplateFile = Annotated[
    str,
    typer.Option(
        "--templated-policy-file",
        "--replace-templated-policy-file",
        metavar="FILE",
        help="HCL or JSON file with TemplatedPolicy blocks.",
    ),
]
AppendTemplate = Annotated[
    str, typer.Option("--append-templated-policy", metavar="NAME", help="Templated policy to add.")
]
AppendTemplateFile = Annotated[
    str,
    typer.Option(
        "--append-templated-policy-file",
        metavar="FILE",
        help="File with templated policies to add.",
    ),
]
Variables = Annotated[Values, repeatable("--var", "KEY:VALUE", "Variable of the templated policy")]


@dataclass(frozen=True)
class GrantOptions:
    """The options that link policies, roles and identities."""

    policy_names: PolicyNames = None
    policy_ids: PolicyIds = None
    role_names: Annotated[Values, repeatable("--role-name", "NAME", "Role to link")] = None
    role_ids: Annotated[Values, repeatable("--role-id", "ID", "Role to link")] = None
    services: Services = None
    nodes: Nodes = None

    async def fields(self, kv: KvnodeClient, templated: list[Item]) -> dict[str, list[Item]]:
        """Return the API's fields for the options that were given. Links are resolved to IDs."""
        fields = {
            "Policies": await _links(kv, "policy", self.policy_ids, self.policy_names),
            "Roles": await _links(kv, "role", self.role_ids, self.role_names),
            "ServiceIdentities": [_service(text) for text in self.services or ()],
            "NodeIdentities": [_node(text) for text in self.nodes or ()],
            "TemplatedPolicies": templated,
        }
        return {name: links for name, links in fields.items() if links}


@dataclass(frozen=True)
class AddedGrants(GrantOptions):
    """The options that add links to a token."""

    policy_names: Annotated[Values, repeatable("--append-policy-name", "NAME", "Policy to add")] = (
        None
    )
    policy_ids: Annotated[Values, repeatable("--append-policy-id", "ID", "Policy to add")] = None
    role_names: Annotated[Values, repeatable("--append-role-name", "NAME", "Role to add")] = None
    role_ids: Annotated[Values, repeatable("--append-role-id", "ID", "Role to add")] = None
    services: Annotated[
        Values, repeatable("--append-service-identity", "NAME[:DC,…]", "Service identity to add")
    ] = None
    nodes: Annotated[
        Values, repeatable("--append-node-identity", "NAME:DC", "Node identity to add")
    ] = None


def appended(current: Item, added: dict[str, list[Item]]) -> Item:
    """Return ``current`` with more links. A service identity replaces the one with the same name."""
    result = dict(current)
    for field, links in added.items():
        key = _IDENTIFIED_BY.get(field)
        replaced = [link[key] if key else link for link in links]
        retained = [
            link
            for link in current.get(field) or ()
            if (link[key] if key else link) not in replaced
        ]
        result[field] = retained + links
    return result


def templates(name: str, file: str, variables: Values) -> list[Item]:
    """Return the templated policies that a name with its variables, and a file, describe."""
    found: list[Item] = []
    if name:
        pairs = [text.partition(":") for text in variables or ()]
        if not all(colon for _, colon, _ in pairs):
            fail("--var must be KEY:VALUE, such as name:api", code=2)
        found.append({"TemplateName": name, "TemplateVariables": {k: v for k, _, v in pairs}})
    if file:
        from kvnode.server.config.files import parse_document

        document = parse_document(file_bytes(file), file, "hcl")
        if [key.lower() for key in document] != ["templatedpolicy"]:
            fail(f"{file}: expected only TemplatedPolicy blocks", code=2)
        found += [
            {"TemplateName": template, "TemplateVariables": values}
            for block in _blocks(next(iter(document.values())), file)
            for template, bodies in block.items()
            for values in _blocks(bodies, file) or [{}]
        ]
    return found


def require_template(variables: Values, *names: str) -> None:
    """Exit if there are variables but no templated policy, because they would be ignored."""
    if variables and not any(names):
        fail("--var requires --templated-policy", code=2)


def _blocks(value: Any, file: str) -> list[Item]:
    blocks = value if isinstance(value, list) else [value]
    if not all(isinstance(block, dict) for block in blocks):
        fail(f'{file}: expected TemplatedPolicy "NAME" {{ Name = "…" }}', code=2)
    return blocks


async def _links(kv: KvnodeClient, kind: AclKind, ids: Values, names: Values) -> list[Item]:
    found = [await find(kv, kind, name=name) for name in names or ()]
    found += [await find(kv, kind, each) for each in ids or ()]
    return [{"ID": item["ID"], "Name": item["Name"]} for item in found]


def _service(text: str) -> Item:
    name, _, datacenters = text.partition(":")
    return {"ServiceName": name} | ({"Datacenters": datacenters.split(",")} if datacenters else {})


def _node(text: str) -> Item:
    name, _, datacenter = text.partition(":")
    if not datacenter:
        fail("--node-identity must be NAME:DATACENTER, such as web-1:dc1", code=2)
    return {"NodeName": name, "Datacenter": datacenter}
