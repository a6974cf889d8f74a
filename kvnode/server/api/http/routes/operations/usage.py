"""``/usage/clients`` and ``/usage/cluster``: the load by token and by address, on one node or on all."""

import asyncio
from functools import partial
from ipaddress import ip_address
from typing import Final

from kvnode.common.net.addresses import canonical_ip
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.usage import (
    AddressLoadJson,
    ClusterClientJson,
    ClusterUsageJson,
    LoadJson,
    NodeUsageJson,
    TokenLoadJson,
)
from kvnode.server.api.auth.enforcer import AccessControl, enforced
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import ReplicaCall, Request
from kvnode.server.api.http.parameters import Parameter, own_number
from kvnode.server.api.http.route_permissions import OPERATOR_READ
from kvnode.server.api.http.router import Group, Priority, Route, declare
from kvnode.server.api.http.usage import DESCRIPTION_MAX, UNKNOWN_TOKENS
from kvnode.server.api.http.usage_report import (
    ROWS_MAX,
    CombinedUsage,
    activity,
    combine,
    summarize,
)
from kvnode.server.core.acl.builtin import MANAGEMENT_ID
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.replication.replica.member_query import MemberReport
from kvnode.server.replication.replica.member_reports import (
    ClientUsage,
    MainRequest,
    NodeUsage,
    UsageQuery,
)

_ROWS_DEFAULT: Final = 100
_COLLECTED_ROWS: Final = 3000
"""The members share this many rows of each table, so that a large cluster does not stall the collector."""
_MEMBER_ROWS_MIN: Final = 5
_LIMIT: Final = own_number(
    "limit", f"Return this many of the largest users, at most {ROWS_MAX}. Default: {_ROWS_DEFAULT}."
)
_ADDRESS: Final = Parameter(
    "address", "Return only this IP address, and the tokens that were seen at it."
)


def routes(
    context: HttpContext, admission: AdmissionControl, access: AccessControl | None
) -> tuple[Route, ...]:
    """Return the routes that report clients. They need no leader."""

    def clients(request: Request) -> Response:
        """List this node's connections, watchers and request rates by token and address."""
        now = asyncio.get_running_loop().time()
        usage = summarize(admission, UsageQuery(_limit_of(request)), now, activity)
        view = _View(context, access, request.secret)
        document: NodeUsageJson = {
            "Node": context.settings.node_name,
            "Connections": admission.connections,
            "MaxConnections": admission.connections_max,
            "Tokens": [view.token(client) for client in usage.tokens],
            "Addresses": [view.address(client) for client in usage.addresses],
            "Truncated": usage.is_truncated,
        }
        return json_response(document)

    def cluster(request: Request) -> ReplicaCall:
        """List the costliest tokens and addresses of all members."""
        limit = _limit_of(request)
        members = context.replica.member_usage
        share = max(_MEMBER_ROWS_MIN, _COLLECTED_ROWS // members.member_count)
        # A client can be the costliest in total without being so on any one node.
        query = UsageQuery(min(max(limit, _ROWS_DEFAULT), share), _address_of(request))
        respond = partial(_View(context, access, request.secret).cluster, limit)
        return ReplicaCall(lambda _replica, done: members.query(query, done), respond, v1=False)

    return declare(
        (
            Route("GET", "/usage/clients", clients, (_LIMIT,)),
            Route(
                "GET", "/usage/cluster", cluster, (_LIMIT, _ADDRESS), consul_path="/usage/clients"
            ),
        ),
        needs=OPERATOR_READ,
        group=Group.OPERATIONS,
        priority=Priority.ESSENTIAL,
    )


def _limit_of(request: Request) -> int:
    limit = _LIMIT.parse(request.options)
    return _ROWS_DEFAULT if limit is None else min(limit, ROWS_MAX)


def _address_of(request: Request) -> str:
    address = _ADDRESS.text(request.options)
    try:
        return "" if address is None else canonical_ip(str(ip_address(address)))
    except ValueError:
        raise ApiError(400, "address must be an IP address without a port") from None


class _View:
    """Builds the JSON documents, without the details that the caller's token may not read."""

    def __init__(self, context: HttpContext, access: AccessControl | None, secret: str) -> None:
        self._replica = context.replica
        self._access = access
        self._secret = secret

    def cluster(self, limit: int, reports: list[MemberReport[NodeUsage]]) -> Response:
        nodes = {each.name: each.response for each in reports if each.response is not None}
        tokens = combine({name: usage.tokens for name, usage in nodes.items()})
        addresses = combine({name: usage.addresses for name, usage in nodes.items()})
        is_truncated = any(usage.is_truncated for usage in nodes.values())
        document: ClusterUsageJson = {
            "Members": [
                {"Name": each.name, "Server": each.is_server, "Error": each.error}
                for each in reports
            ],
            "Tokens": [
                {**self.token(each.total), **self._cluster_fields(each)} for each in tokens[:limit]
            ],
            "Addresses": [
                {**self.address(each.total), **self._cluster_fields(each)}
                for each in addresses[:limit]
            ],
            "Anonymous": any(usage.has_anonymous for usage in nodes.values()),
            "Truncated": is_truncated or max(len(tokens), len(addresses)) > limit,
        }
        return json_response(document)

    def address(self, client: ClientUsage) -> AddressLoadJson:
        return {"Address": client.key, **self._load(client)}

    def token(self, client: ClientUsage) -> TokenLoadJson:
        """Describe a token. Its description and auth method require ``acl:read``."""
        access = enforced(self._access)
        token = None
        has_details = False
        status = "unknown" if client.key == UNKNOWN_TOKENS else "valid"
        if access is not None and client.accessor:
            token = access.by_accessor(self._replica.store.engine, client.accessor)
            has_details = self._allows(Permission("acl", Access.READ))
            # Another member may have a management token in its settings that this node lacks.
            if token is None and client.accessor != MANAGEMENT_ID:
                status = "deleted"
            elif token and token.expires and token.has_expired(self._replica.wall_clock.now()):
                status = "expired"
        description = token.description[:DESCRIPTION_MAX] if token else client.description
        return {
            "Accessor": client.accessor,
            "Description": description if has_details else "",
            "AuthMethod": token.auth_method if token and has_details else "",
            "Status": status,
            "LastAddress": client.address,
            **self._load(client),
        }

    def _cluster_fields(self, client: CombinedUsage) -> ClusterClientJson:
        limits = self._replica.store.client_limits
        limit = limits.get(client.total.key) or limits.get(client.total.accessor)
        return {
            "LimitPerSecond": 0 if limit is None else limit.rate,
            "Nodes": [{"Node": name, **self._load(usage)} for name, usage in client.by_node],
        }

    def _load(self, client: ClientUsage) -> LoadJson:
        load = client.load
        return {
            "Connections": load.connections,
            "Watchers": load.watchers,
            "ReadsPerSecond": round(load.reads, 2),
            "WritesPerSecond": round(load.writes, 2),
            "RejectedPerSecond": round(load.rejected, 2),
            "DeniedPerSecond": round(load.denied, 2),
            "BytesPerSecond": round(load.transferred_bytes, 2),
            "Cost": round(load.cost, 2),
            "MainRequest": self._main_request(client.main_request),
        }

    def _main_request(self, request: MainRequest) -> str:
        needs = [Permission("key", access, request.key) for access in (Access.READ, Access.LIST)]
        if request.key and not all(map(self._allows, needs)):
            return request.route + "(hidden)"
        return (
            request.route
            + request.key.decode("utf-8", "replace")
            + ("*" if request.is_folder else "")
        )

    def _allows(self, permission: Permission) -> bool:
        return self._access is None or self._access.allows(self._secret, permission)
