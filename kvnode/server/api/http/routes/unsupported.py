"""Stubs for the parts of Consul's API that kvnode lacks, with the responses that Consul's clients
expect.

There are no network coordinates, because there is no gossip. The legacy ACL API does not exist either.
"""

from functools import partial
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.errors import Reason
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.messages import VARY, Response, json_response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import DC, Parameter
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Route

_ACL_PARTS: Final = frozenset(
    b"auth-method auth-methods authorize binding-rule binding-rules bootstrap clone create destroy info "
    b"list login logout policies policy replication role roles rules templated-policies templated-policy "
    b"token tokens update".split()
)
_COORDINATES: Final = (Parameter("segment", "Only coordinates in this network segment."), DC)
_NO_COORDINATES: Final = json_response(
    [], head=b"X-Consul-Index: 1\r\nX-Consul-Knownleader: true\r\nX-Consul-Lastcontact: 0\r\n"
)


def routes(access: AccessControl | None) -> tuple[Route, ...]:
    """Return the stub routes."""
    acl, coordinate = ("GET", "PUT", "POST", "DELETE"), "/v1/coordinate/"
    return (
        *(Route(method, "/v1/acl/", partial(_acl, access), needs=no_permission) for method in acl),
        Route("GET", coordinate + "datacenters", _no_datacenters, needs=no_permission),
        Route("GET", coordinate + "nodes", _no_nodes, _COORDINATES, needs=no_permission),
        Route("GET", coordinate + "node/", _no_node, _COORDINATES, needs=no_permission),
    )


def _no_datacenters(_request: Request) -> Response:
    """List the network coordinates of datacenters (always empty)."""
    return json_response([])


def _no_nodes(_request: Request) -> Response:
    """List the network coordinates of nodes (always empty)."""
    return _NO_COORDINATES


def _no_node(_request: Request) -> Response:
    """Read the network coordinates of a node (always 404)."""
    return Response(404, VARY)


def require_acls(access: AccessControl | None) -> AccessControl:
    """Return the node's ACLs, or raise Consul's "ACL support disabled" error."""
    if access is None or not access.is_enabled:
        raise ApiError(401, "ACL support disabled", reason=Reason.ACLS_DISABLED)
    return access


def _acl(access: AccessControl | None, request: Request) -> Response:
    """Return an error for an ACL endpoint that kvnode does not support."""
    if request.rest.partition(b"/")[0] not in _ACL_PARTS:
        return Response(404, VARY)
    require_acls(access)
    raise ApiError(
        404, "Invalid URL path: not a recognized HTTP API endpoint", reason=Reason.UNKNOWN_ROUTE
    )
