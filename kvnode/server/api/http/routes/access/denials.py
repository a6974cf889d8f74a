"""``GET /usage/denials``: the clients that the members deny, or would deny under the policy ``deny``."""

from functools import partial
from typing import Final

from kvnode.common.gocompat.go_text import INT64_MAX, parse_duration_ns
from kvnode.common.net.documents.usage import DenialsJson, DeniedClientJson, ObservingMemberJson
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Read, ReplicaCall, Request
from kvnode.server.api.http.parameters import TEXT, Number
from kvnode.server.api.http.query_options import NO_OPTIONS
from kvnode.server.api.http.router import Route, operator_route
from kvnode.server.api.http.usage import DESCRIPTION_MAX
from kvnode.server.core.acl.builtin import ANONYMOUS_ID
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.member_query import MemberReport
from kvnode.server.replication.replica.member_reports import DenialsQuery, NodeDenials

_NEEDS: Final = (Permission("acl", Access.READ), Permission("operator", Access.READ))
"""The report names tokens and keys, as the audit log does."""
_SINCE_DEFAULT_S: Final = 600.0
_COLLECTED_ROWS: Final = 3000
"""The members share this many rows, so that a large cluster does not stall the collector."""
_MEMBER_ROWS_MIN: Final = 5
_SINCE: Final = Number(
    "since",
    "Return the clients of this period, such as 24h. Default: 10m.",
    TEXT,
    convert=parse_duration_ns,
    limits=(1, INT64_MAX),
)


def routes(replica: ReplicaFacade, access: AccessControl) -> tuple[Route, ...]:
    """Return the ``/usage/denials`` route."""

    def denials(request: Request) -> Read:
        """List the clients that lack a permission, by token and address, on all members."""
        since_ns = _SINCE.parse(request.options)
        since_s = _SINCE_DEFAULT_S if since_ns is None else since_ns / 1e9
        members = replica.member_denials
        query = DenialsQuery(
            since_s, max(_MEMBER_ROWS_MIN, _COLLECTED_ROWS // members.member_count)
        )
        call = ReplicaCall(lambda _, done: members.query(query, done), partial(respond, since_s))
        return Read(NO_OPTIONS, lambda *_: call, v1=False)  # a stale membership could omit a member

    def respond(since_s: float, reports: list[MemberReport[NodeDenials]]) -> Response:
        nodes = {each.name: each.response for each in reports if each.response is not None}
        clients = _combined(nodes)
        for client in clients:
            token = access.by_accessor(replica.store.engine, client["Accessor"])
            client["Description"] = token.description[:DESCRIPTION_MAX] if token else ""
        document: DenialsJson = {
            "SinceSeconds": since_s,
            "Members": list(map(_member_json, reports)),
            "Clients": clients,
            "Truncated": any(node.is_truncated for node in nodes.values()),
            "HasOlder": any(node.older for node in nodes.values()),
        }
        return json_response(document)

    route = operator_route("GET", "/usage/denials", denials, (_SINCE,), needs=lambda *_: _NEEDS)
    return (route._replace(consul_path="/v1/acl/tokens"),)


def _member_json(report: MemberReport[NodeDenials]) -> ObservingMemberJson:
    node = report.response or NodeDenials()
    return {
        "Name": report.name,
        "Server": report.is_server,
        "Error": report.error,
        "DefaultPolicy": node.policy,
        "ObservedSeconds": int(node.observed_s),
    }


def _combined(nodes: dict[str, NodeDenials]) -> list[DeniedClientJson]:
    """Return one row for each token at an address, most recently seen first."""
    seen = [(client, name) for name, node in nodes.items() for client in node.clients]
    rows: dict[tuple[str, str], DeniedClientJson] = {}
    for client, name in sorted(seen, key=lambda pair: pair[0].age_s):
        row = rows.setdefault(
            (client.accessor, client.address),
            {
                "Address": client.address,
                "Accessor": client.accessor,
                "Anonymous": client.accessor == ANONYMOUS_ID,
                "Description": "",
                "Lacks": [],
                "AgeSeconds": int(client.age_s),
                "Nodes": [],
            },
        )
        row["Lacks"] = list(dict.fromkeys([*row["Lacks"], *client.lacks]))
        row["Nodes"].append(name)
    return list(rows.values())
