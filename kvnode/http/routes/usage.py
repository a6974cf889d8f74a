"""``/usage/clients``: the connections, watchers and request rates of one node, by token and by address."""

from __future__ import annotations

import asyncio
from heapq import nlargest
from typing import Any, Final

from kvnode.acl.lookup import find
from kvnode.acl.models import Token
from kvnode.acl.permissions import Permission
from kvnode.acl.rules import Access
from kvnode.auth.enforcer import AccessControl
from kvnode.http.admission import AdmissionControl
from kvnode.http.context import HttpContext
from kvnode.http.messages import Response, json_response
from kvnode.http.operations import Request
from kvnode.http.parameters import own_number
from kvnode.http.route_permissions import OPERATOR_READ
from kvnode.http.router import Group, Priority, Route
from kvnode.http.usage import Usage, UsageTable

_ROWS_MAX: Final = 1000
_LIMIT: Final = own_number(
    "limit", f"Return this many of the largest users, at most {_ROWS_MAX}. Default: 100."
)
_RATES: Final = ("ReadsPerSecond", "WritesPerSecond", "RejectedPerSecond")


def routes(
    context: HttpContext, admission: AdmissionControl, access: AccessControl | None
) -> tuple[Route, ...]:
    """Return the ``/usage/clients`` route."""

    def clients(request: Request) -> Response:
        """List this node's connections, watchers and request rates by token and address."""
        now, limit = asyncio.get_running_loop().time(), _LIMIT.parse(request.options)
        limit = 100 if limit is None else min(limit, _ROWS_MAX)
        tokens = _largest(admission.tokens, limit + 1, now)
        addresses = _largest(admission.addresses, limit + 1, now)
        document = {
            "Node": context.settings.node_name,
            "Connections": admission.connections,
            "MaxConnections": admission.connections_max,
            "Tokens": [describe(request, each) | _counts(each, now) for each in tokens[:limit]],
            "Addresses": [{"Address": each.key} | _counts(each, now) for each in addresses[:limit]],
            "Truncated": max(len(tokens), len(addresses)) > limit,
        }
        return json_response(document)

    def describe(request: Request, usage: Usage) -> dict[str, Any]:
        """Describe a token. Its details require ``acl:read``."""
        assert access is not None, "tokens are counted only with ACLs"
        token = None
        if usage.accessor and access.allows(request.secret, Permission("acl", Access.READ)):
            built_in = {each.row_id: each for each in access.built_in()}.get(usage.accessor)
            token = find(context.replica.store.engine, Token, usage.accessor) or built_in
        return {
            "Accessor": usage.accessor,
            "Description": token.description[:256] if token else "",
            "AuthMethod": token.auth_method if token else "",
        }

    route = Route("GET", "/usage/clients", clients, (_LIMIT,), needs=OPERATOR_READ)
    return (route._replace(group=Group.OPERATIONS, priority=Priority.ESSENTIAL),)


def _largest(table: UsageTable, count: int, now: float) -> list[Usage]:
    def size(usage: Usage) -> float:
        return usage.cost(now)

    return [usage for usage in nlargest(count, table.users.values(), key=size) if size(usage)]


def _counts(usage: Usage, now: float) -> dict[str, Any]:
    rates = {name: round(usage.rate(kind, now), 2) for kind, name in enumerate(_RATES)}
    return {"Connections": usage.connections, "Watchers": usage.watchers, **rates}
