"""The diagnosis and the graphs of the web UI's overview. These routes are internal."""

import time
from functools import partial

from kvnode.common.diagnosis import Diagnosis, analyze, is_up
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.route_permissions import OPERATOR_READ, agent
from kvnode.server.api.http.router import Route, operator_route
from kvnode.server.api.http.routes.operations.pods import as_seen_by, query_nodes
from kvnode.server.core.acl.rules import Access


def routes(context: HttpContext) -> tuple[Route, ...]:
    """Return the routes of the overview. They work without a leader."""
    reads = agent(Access.READ, context.settings.node_name)
    get = partial(operator_route, "GET")
    cluster, activity = partial(_cluster, context), partial(_activity, context)
    return (
        get("/ui/api/cluster", cluster, needs=OPERATOR_READ, consul_path="/pods"),
        get("/ui/api/activity", activity, needs=reads, consul_path="/v1/agent/metrics"),
    )


async def _cluster(context: HttpContext, request: Request) -> Response:
    """List the members, and the problems that `kvnode status` reports (internal to the web UI)."""
    nodes, _ = await query_nodes(context)
    members = as_seen_by(request, nodes)
    diagnosis = analyze(members) if members else Diagnosis()
    body = {
        "members": [{**member.as_json(), "up": is_up(member)} for member in members],
        "leader": diagnosis.leader,
        "problems": [problem._asdict() for problem in diagnosis.problems],
        "warnings": diagnosis.warnings,
        "tolerance": diagnosis.tolerance,
        "notes": diagnosis.notes(time.time()),
    }
    return Response(200, JSON_TYPE, dump_json(body))


def _activity(context: HttpContext, _request: Request) -> Response:
    """Read the node's request rates, latency and lag of the last 15 minutes (internal to the web UI)."""
    return Response(200, JSON_TYPE, dump_json(list(context.activity)))
