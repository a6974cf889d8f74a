"""Parts of Consul that have no counterpart here, and what its clients expect to hear of them.

There is no gossip, so nobody has network coordinates; and no older form of access rules than tokens, policies
and roles.
"""

from __future__ import annotations

from typing import Final

from kvnode.http.messages import VARY, Response, json_answer
from kvnode.http.operations import Request
from kvnode.http.parameters import DC, Parameter
from kvnode.http.route_permissions import anybody
from kvnode.http.router import Route
from kvnode.net.api_error import Refusal

_ACL_PARTS: Final = frozenset(
    b"auth-method auth-methods authorize binding-rule binding-rules bootstrap clone create destroy info "
    b"list login logout policies policy replication role roles rules templated-policies templated-policy "
    b"token tokens update".split()
)
_COORDINATES: Final = (Parameter("segment", "Only coordinates in this network segment."), DC)
_NO_COORDINATES: Final = json_answer(
    [], head=b"X-Consul-Index: 1\r\nX-Consul-KnownLeader: true\r\nX-Consul-LastContact: 0\r\n"
)


def routes() -> tuple[Route, ...]:
    """Declare them."""
    acl, coordinate = ("GET", "PUT", "POST", "DELETE"), "/v1/coordinate/"
    return (
        Route("PUT", "/v1/agent/token/", disabled, needs=anybody),
        *(Route(method, "/v1/acl/", _acl, needs=anybody) for method in acl),
        Route("GET", coordinate + "datacenters", _no_datacenters, needs=anybody),
        Route("GET", coordinate + "nodes", _no_nodes, _COORDINATES, needs=anybody),
        Route("GET", coordinate + "node/", _no_node, _COORDINATES, needs=anybody),
    )


def _no_datacenters(_request: Request) -> Response:
    """List coordinates of datacenters: there are none."""
    return json_answer([])


def _no_nodes(_request: Request) -> Response:
    """List coordinates of nodes: there are none."""
    return _NO_COORDINATES


def _no_node(_request: Request) -> Response:
    """Read the coordinates of a node: there are none."""
    return Response(404, VARY)


def disabled(_request: Request) -> Response:
    """Refuse: there are no access rules."""
    raise Refusal(401, "ACL support disabled")


def _acl(request: Request) -> Response:
    """Refuse: there are no access rules."""
    if request.rest.partition(b"/")[0] in _ACL_PARTS:
        return disabled(request)
    return Response(404, VARY)
