"""Maps a request's method and path to a route.

Exact paths match first, then prefixes that end with a slash, longest first, as in Go's ``ServeMux``.
OPTIONS, 404, 405 and unsupported parameters (``unimplemented_options``) are handled here, before the body
is read.
"""

from collections.abc import Callable, Coroutine, Iterable
from enum import Enum
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, final

from kvnode.common.limits import Limit
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.errors import Reason
from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.messages import VARY, Response, error_head, own_text, text, warning_head
from kvnode.server.api.http.operations import Operation, Read, Request
from kvnode.server.api.http.parameters import Parameter
from kvnode.server.api.http.paths import redirect, resolve, unquote
from kvnode.server.api.http.route_permissions import data_permissions_only
from kvnode.server.api.http.unimplemented_options import PRECONDITIONS, check_query
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.store.readable import ReadableStore

HandlerResult = Operation | Response | Coroutine[Any, Any, Response | Stream]
Handler = Callable[[Request], HandlerResult]
"""Returns an operation for the runner, a response, or a coroutine if the request takes several steps.
Only a coroutine function may return a ``Stream``.
"""

_ORDER = ("GET", "PUT", "POST", "DELETE")
"""The order of the methods in ``Allow``."""


class Group(Enum):
    """The kind of resource that a route serves."""

    KEYS = "keys"
    """The rest of the path is a key or a prefix, which the access log may show."""
    DATA = "data"
    """Other data of applications, such as sessions, services and tokens."""
    OPERATIONS = "operations"
    """The node, the cluster and the web UI. These requests do not count as client traffic in the metrics,
    because some take minutes, and some report a state with a 5xx status.
    """


class Priority(Enum):
    """The limits that a route is exempt from. Each priority includes the exemptions of the previous one."""

    NORMAL = "normal"
    OPERATOR = "operator"
    """The request may use the capacity that an overloaded node reserves, unless it is a blocking query."""
    ESSENTIAL = "essential"
    """Rate limits do not apply."""
    METRICS = "metrics"
    """The request is never rejected for overload."""
    PROBE = "probe"
    """The request is not queued. It needs no client certificate, because the kubelet presents none."""


class Route(NamedTuple):
    """The declaration of one method on one path."""

    method: str
    path: str
    """An exact path, or a prefix if it ends with a slash. It is also the route's label in the metrics."""
    handler: Handler
    parameters: tuple[Parameter, ...] = ()
    """The parameters that the route implements. ``unimplemented_options`` handles all others."""
    namespaced: bool = False
    """True if the route's data is namespaced in Consul Enterprise. Requests that name a namespace are
    rejected.
    """
    listed: bool = True
    """Whether the method appears in ``Allow``."""
    large_body: bool = False
    """True if the body is a KV value, which is limited by ``value_bytes_max`` instead of
    ``txn_bytes_max``.
    """
    body_limit: Limit | None = None
    """The limit of the body, if no setting applies."""
    upload: bool = False
    """True if the body is spooled to a file (``Request.upload``) and limited by ``upload_bytes_max``."""
    needs: Callable[[Request, ReadableStore], Iterable[Permission]] | None = None
    """The permissions required in addition to those for the data. Every route must declare them."""
    summary: str = ""
    """The summary in ``/openapi.json`` and the manual. The default is the handler docstring's first
    line.
    """
    is_verbatim: bool = False
    """True if the rest of the path is an ID or a name that is not normalized, such as ``a://b``."""
    rejects: frozenset[str] = frozenset()
    """The undeclared parameters that are rejected, because ignoring them would give a wrong result."""
    may_only_read: bool = False
    """True if a request can be a read although the method is not GET. If it is a write, the handler must
    reject its preconditions.
    """
    is_read_only: Callable[[bytes], bool] | None = None
    """Tells a read from a write by its body, if ``may_only_read`` routes take both."""
    group: Group = Group.DATA
    priority: Priority = Priority.NORMAL
    is_never_delayed: Callable[[Request], bool] | None = None
    """Selects the requests that are exempt from ``kvnode limit``, such as the release of a lock. It may raise
    the errors of the handler.
    """
    consul_path: str = ""
    """Consul's path for the same data. Blocking that path (``http_block_endpoints``) blocks this route."""
    names_in_body: bool = False
    """True if the body selects the data, so that blocking any path below ``consul_path`` blocks the route."""
    is_recovery: bool = False
    """True if a management token may read stale data even if the node cannot confirm its ACLs."""
    before_restore: bool = False
    """True if the route operates or observes the cluster, so that it does not wait with ``await_restore``."""
    ignores_token: bool = False
    """True if the route runs as the anonymous token, so that it works for a caller whose token is invalid."""
    before_acls: bool = False
    """True if the route serves no data, so that a new agent serves it before it knows the servers' ACL
    settings.
    """
    warning: Callable[[bytes, bytes], str] | None = None
    """Returns the ``X-Kvnode-Warning`` for a path that ends in a slash or has a query, or an empty string.

    It gets only the path and the query, so a warning reveals nothing about the data.
    """

    @property
    def is_write(self) -> bool:
        """Whether every request to this route is a write."""
        return self.method != "GET" and not self.may_only_read

    @property
    def v1(self) -> bool:
        """Whether the route is one of Consul's. These do not support HEAD."""
        return self.path.startswith("/v1/")


data_route: Final = partial(Route, namespaced=True, needs=data_permissions_only)
"""Declares a route for the data of applications, which the store authorizes."""
operator_route: Final = partial(
    Route, group=Group.OPERATIONS, priority=Priority.OPERATOR, before_restore=True
)
"""Declares a route that operates or observes the cluster."""


def every_request(_request: Request) -> bool:
    """Select all requests of a route, for ``Route.is_never_delayed``."""
    return True


def declare(routes: Iterable[Route], **fields: Any) -> tuple[Route, ...]:
    """Return the routes with the fields that they share."""
    return tuple([route._replace(**fields) for route in routes])


@final
class _Target:
    """A route with the properties that each request needs."""

    def __init__(self, route: Route) -> None:
        self.route: Final = route
        self.v1: Final = route.v1
        self.priority: Final = route.priority
        self.prefix_bytes: Final = len(route.path.encode())
        self.may_stream: Final = route.upload or iscoroutinefunction(route.handler)
        self.declared: Final = frozenset([parameter.name for parameter in route.parameters])
        rejected = route.rejects | PRECONDITIONS if route.is_write else route.rejects
        self.rejected: Final = rejected - self.declared
        self.checks_query: Final = route.is_write or route.v1 or route.group is Group.KEYS
        """False for the web UI and the probes, which may receive parameters meant for other systems."""


@final
class RouteMatch:
    """A route together with the path that matched it."""

    __slots__ = (
        "advice_head",
        "may_stream",
        "path",
        "priority",
        "read",
        "response",
        "rest",
        "route",
        "v1",
    )

    def __init__(
        self, target: _Target, path: bytes, advice_head: bytes, response: Response | None = None
    ) -> None:
        self.route: Final = target.route
        self.priority = target.priority
        self.v1: Final = target.v1 if response is None else path.startswith(b"/v1")
        """Whether errors have Consul's format."""
        self.response: Final = response
        """The response if no handler is needed. ``route`` then supplies only the label for the metrics."""
        self.path: Final = path
        """The decoded and normalized path."""
        self.rest: Final = path[target.prefix_bytes :]
        """The part of the path after the route's prefix."""
        self.may_stream: Final = target.may_stream
        """Whether the request or the response may be streamed."""
        self.advice_head: Final = advice_head
        """The header lines with the ignored parameters and the route's warning, or empty. They are not
        sent with status 400, because the handler may have rejected one of the parameters.
        """
        self.read: Read | None = None
        """The operation that the handler has returned for this path and query, if it is reusable."""


def _no_handler(_request: Request) -> Response:
    raise AssertionError("the match has a response")


_REDIRECT: Final = _Target(Route("", "redirect", _no_handler))
_BAD_PATH: Final = _Target(Route("", "bad_path", _no_handler))
_UNKNOWN: Final = _Target(Route("", "unknown", _no_handler))


class Router:
    """The routing table."""

    def __init__(self, routes: Iterable[Route]) -> None:
        """Index the routes."""
        self.routes = tuple(routes)
        self._paths: dict[bytes, dict[str, _Target]] = {}
        for route in self.routes:
            methods = self._paths.setdefault(route.path.encode(), {})
            assert route.method not in methods, "two routes with one path and method"
            methods[route.method] = _Target(route)
        self._prefixes = {
            path: methods
            for path, methods in self._paths.items()
            if path.endswith(b"/") and path != b"/"
        }
        self._prefix_lengths = sorted({len(path) for path in self._prefixes})
        self._innermost = frozenset(
            [
                path
                for path in self._prefixes
                if sum(each.startswith(path) for each in self._prefixes) == 1
            ]
        )
        """The prefixes that no longer prefix continues."""
        self._probes = tuple(
            [route.path.encode() for route in self.routes if route.priority is Priority.PROBE]
        )

    def find(self, method: str, raw_path: bytes, raw_query: bytes) -> RouteMatch:
        """Return the matching route, with the response if no handler is needed."""
        found = self._match(method, raw_path, raw_query)
        if found.response is not None and found.path.startswith(self._probes):
            # A mistyped probe gets its redirect or its 404, even without a client certificate.
            found.priority = Priority.PROBE
        return found

    def _match(self, method: str, raw_path: bytes, raw_query: bytes) -> RouteMatch:
        path = resolve(method, raw_path, raw_query)
        if isinstance(path, Response) and path.status in {301, 307}:
            path = self._verbatim_path(method, raw_path) or path
        if isinstance(path, Response):
            return RouteMatch(
                _REDIRECT if path.status in {301, 307} else _BAD_PATH, raw_path, b"", path
            )
        methods = self._lookup(path)
        if methods is None:
            if path + b"/" in self._prefixes:
                return RouteMatch(_REDIRECT, path, b"", redirect(method, path + b"/", raw_query))
            return RouteMatch(_UNKNOWN, path, b"", _unknown(path))
        target = methods.get(method)
        if target is None and method == "HEAD" and not path.startswith(b"/v1/"):
            target = methods.get("GET")
        if target is not None:
            route, advice = target.route, b""
            if raw_query and target.checks_query:
                try:
                    advice = check_query(
                        raw_query, target.declared, target.rejected, route.method == "GET"
                    )
                except ApiError as error:
                    build = text if target.v1 else own_text
                    return RouteMatch(target, path, b"", build(400, str(error)))
            if route.warning is not None and (raw_query or path.endswith(b"/")):
                advice += warning_head(route.warning(path, raw_query))
            return RouteMatch(target, path, advice)
        target = next(iter(methods.values()))
        allow = b"Allow: %b\r\n" % _allow(methods, v1=target.v1).encode()
        if method == "OPTIONS":
            response = Response(200, (VARY if target.v1 else b"") + allow)
        else:
            head = allow + error_head(ErrorCode.INVALID_REQUEST, Reason.METHOD_NOT_ALLOWED)
            response = text(405, f"method {method} not allowed", head=head, v1=target.v1)
        return RouteMatch(target, path, b"", response)

    def _verbatim_path(self, method: str, raw_path: bytes) -> bytes | None:
        """Return the decoded path if its route takes a name that normalizing would change.

        A read whose name begins with an unescaped slash is redirected as in Consul, because that is
        usually a doubled separator. A write is not, because it would change another entry.
        """
        path = unquote(raw_path) or b""
        target = (self._lookup(path) or {}).get(method)
        if target is None or not target.route.is_verbatim:
            return None
        is_doubled = raw_path.startswith(target.route.path.encode() + b"/")
        return None if is_doubled and method == "GET" else path

    def _lookup(self, path: bytes) -> dict[str, _Target] | None:
        """Return the routes of an exact path, or else those of its longest prefix."""
        found = self._paths.get(path)
        if found is not None:
            return found
        for length in self._prefix_lengths:
            prefix = path[:length]
            methods = self._prefixes.get(prefix)
            if methods is not None:
                found = methods
                if prefix in self._innermost:
                    break
        return found


def _allow(methods: dict[str, _Target], *, v1: bool) -> str:
    """Return the value of ``Allow``: OPTIONS first, no spaces."""
    listed = ["OPTIONS"]
    for method in _ORDER:
        if method in methods and methods[method].route.listed:
            listed.append(method)
            if method == "GET" and not v1:
                listed.append("HEAD")
    return ",".join(listed)


def _unknown(path: bytes) -> Response:
    head = error_head(ErrorCode.NOT_FOUND, Reason.UNKNOWN_ROUTE)
    if b"/v1/" in path:
        return text(
            404, "Invalid URL path: not a recognized HTTP API endpoint\n", head=head, v1=False
        )
    return text(
        404,
        "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n",
        head=head,
        v1=False,
    )
