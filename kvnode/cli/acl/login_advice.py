"""Warns about auth methods and binding rules that are valid, but probably not what the operator meant."""

import json
import re

from kvnode.cli.acl.text import Item, folded
from kvnode.cli.output import print_message
from kvnode.client import KvnodeClient
from kvnode.client.results import parse_object
from kvnode.errors import KvnodeError, PermissionDenied


def warn_about_reference(field: str, value: object, remedy: str) -> None:
    """Warn if a value looks like a file name but is stored as it is. It may be secret, so it is not shown."""
    if isinstance(value, str) and value.startswith("@") and field.lower() != "description":
        print_message(f'warning: {field} begins with "@", but is not read from a file; {remedy}')


def warn_about_binding(rule: Item) -> None:
    """Warn if a rule turns every group into a team."""
    fields = folded(rule)
    if re.search(r"\$\{\s*list\.", str(fields.get("bindvars"))) and not fields.get("bindpattern"):
        print_message(
            f"warning: binding rule {fields.get('bindname')}: every group with a valid name gets the "
            'template, even "Everyone" or a GUID; select the groups with BindPattern'
        )


async def warn_about_provider(kv: KvnodeClient, method: Item) -> None:
    """Warn if a node cannot use a method's provider. A node checks, because its network is what counts."""
    fields = folded(method)
    config = folded(fields.get("config"))
    if not (config.get("oidcdiscoveryurl") or config.get("jwksurl")):
        return
    start = f"warning: auth method {fields.get('name')}"
    body = json.dumps({"Type": fields.get("type"), "Config": fields["config"]}).encode()
    try:
        reply = await kv.requester.request("POST", "/v1/acl/login/check-provider", body=body)
        problem = parse_object(reply.body).get("Error")
    except PermissionDenied:
        print_message(f"{start}: its provider was not checked, which requires acl:write")
    except KvnodeError:  # the check is only advice, and Consul lacks it
        print_message(f"{start}: the server did not check its provider")
    else:
        if problem:
            url = "OIDCDiscoveryURL" if config.get("oidcdiscoveryurl") else "JWKSURL"
            print_message(f"{start}: logins will fail, because a node cannot use {url}: {problem}")
