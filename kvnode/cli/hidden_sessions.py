"""Determines whether a list of sessions is complete. Servers omit hidden sessions without an error."""

import json
from typing import Any, Final

from kvnode.client import KvnodeClient
from kvnode.client.planning.sources import is_unrestricted
from kvnode.client.results import expecting
from kvnode.errors import BadRequest

_AUTHORIZATIONS_MAX: Final = 64
"""Consul's limit for one request."""


async def may_hide_sessions(kv: KvnodeClient) -> bool:
    """Whether a session may exist that the token cannot list."""
    headers = (await kv.requester.request("GET", "/v1/session/list", safe=True)).headers
    for name in ("X-Kvnode-Filtered", "X-Consul-Results-Filtered-By-ACLs"):
        if value := headers.get(name):
            return value == "true"
    if await is_unrestricted(kv.requester):
        return False
    try:
        with expecting("a list of permissions", b"", is_shown=False):
            return not await _reads_all_in_consul(kv)
    except BadRequest:  # the server lacks the route
        return True


async def _reads_all_in_consul(kv: KvnodeClient) -> bool:
    """Check each visible node, and the empty name, which stands for the nodes without a rule."""
    names = [node["Node"] for node in await _request(kv, "GET", "/v1/catalog/nodes")]
    if not await _may_read(kv, "node", [""]):
        names.append("")
    return await _may_read(kv, "session", names)


async def _may_read(kv: KvnodeClient, resource: str, names: list[str]) -> bool:
    requests = [{"Resource": resource, "Segment": name, "Access": "read"} for name in names]
    for start in range(0, len(requests), _AUTHORIZATIONS_MAX):
        batch = requests[start : start + _AUTHORIZATIONS_MAX]
        decisions = await _request(kv, "POST", "/v1/internal/acl/authorize", batch)
        if not all(decision["Allow"] for decision in decisions):
            return False
    return True


async def _request(kv: KvnodeClient, method: str, path: str, document: object = None) -> Any:
    body = None if document is None else json.dumps(document).encode()
    return json.loads((await kv.requester.request(method, path, body=body, safe=True)).body)
