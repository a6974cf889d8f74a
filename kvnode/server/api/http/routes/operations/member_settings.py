"""``GET /settings``: the settings in effect on every member."""

import json
from typing import Final

from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Read, ReplicaCall, Request
from kvnode.server.api.http.query_options import NO_OPTIONS
from kvnode.server.api.http.router import Route, operator_route
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.replication.replica.member_query import MemberReport

_NEEDS: Final = (Permission("operator", Access.READ), Permission("agent", Access.READ, below=True))
"""As in Consul, the ``agent`` rules protect a member's configuration."""


def routes() -> tuple[Route, ...]:
    """Return the ``/settings`` route."""
    route = operator_route("GET", "/settings", _list, needs=lambda _request, _store: _NEEDS)
    return (route._replace(consul_path="/v1/agent/self"),)


def _list(_request: Request) -> Read:
    """List the settings of every member, without secrets and paths."""
    call = ReplicaCall(lambda replica, done: replica.member_settings.query(None, done), _respond)
    return Read(NO_OPTIONS, lambda *_: call, v1=False)  # a stale membership could omit a member


def _respond(reports: list[MemberReport[str]]) -> Response:
    return json_response([_member_json(report) for report in reports])


def _member_json(report: MemberReport[str]) -> dict[str, object]:
    return {
        "Name": report.name,
        "Server": report.is_server,
        "Settings": json.loads(report.response or "{}"),
        "Error": report.error,
    }
