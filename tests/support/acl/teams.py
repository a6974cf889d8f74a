"""A template for teams, and tokens that link it."""

from typing import Any

from tests.support.acl.client import AclClient

PATH = "/v1/acl/templated-policy/name/"
TEAM = """\
key_prefix "teams/{{.Name}}/" { policy = "write" }
key_prefix "teams/{{.Name}}/locked/" { policy = "deny" }
"""


async def define(client: AclClient, text: str = TEAM) -> dict[str, Any]:
    """Create or replace the template ``team``."""
    return await client.make("templated-policy/name/team", Template=text)


def link(name: str) -> dict[str, Any]:
    return {"TemplateName": "team", "TemplateVariables": {"name": name}}


async def token_of(client: AclClient, *teams: str) -> dict[str, Any]:
    return await client.make("token", TemplatedPolicies=[link(team) for team in teams])


async def status_of(client: AclClient, secret: str, key: str) -> int:
    """Return the status of a write to a key."""
    return (await client.request("PUT", f"/v1/kv/{key}", b"1", secret)).status
