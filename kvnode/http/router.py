"""Maps a request's method and path to a route.

Exact paths match first, then prefixes that end with a slash, longest first, as in Go's ``ServeMux``.
OPTIONS, 404, 405 and unsupported parameters (``conditions``) are handled here, before the body is read.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, final

from kvnode.acl.permissions import Permission
from kvnode.http.bodies import Stream
from kvnode.http.conditions import PRECONDITIONS, check_query
from kvnode.http.messages import VARY, Response, own_text, text
from kvnode.http.operations import Operation, Request
from kvnode.http.parameters import Parameter
from kvnode.http.paths import redirect, resolve, unquote
from kvnode.net.api_error import ApiError
from kvnode.store.readable import ReadableStore

HandlerResult = Operation | Response | Coroutine[Any, Any, Response | Stream]
Handler = Callable[[Request], HandlerResult]
"""Returns an operation for the runner, a response, or a coroutine if the request takes several steps.
Only a coroutine function may return a ``Stream``.
"""

_ORDER = ("GET", "PUT", "POST", "DELETE")
"""The order of the methods in ``Allow``."""


class Route(NamedTuple):
    """The declaration of one method on one path."""

    method: str
    path: str
    """An exact path, or a prefix if it ends with a slash. It is also the route's label in the metrics."""
    handler: Handler
    parameters: tuple[Parameter, ...] = ()
    """The parameters that the route implements. ``conditions`` handles all others."""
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

    @property
    def is_write(self) -> bool:
        """Whether every request to this route is a write."""
        return self.method != "GET" and not self.may_only_read

    @property
    def v1(self) -> bool:
        """Whether the route is one of Consul's. These do not support HEAD."""
        return self.path.startswith("/v1/")


@final
class RouteMatch:
    """A route together with the path that matched it."""

    __slots__ = ("ignored_head", "may_stream", "path", "rest", "route")

    def __init__(
        self, route: Route, path: bytes, rest: bytes, may_stream: bool, ignored_head: bytes
    ) -> None:
        self.route: Final = route
        self.path: Final = path
        """The decoded and normalized path."""
        self.rest: Final = rest
        """The part of the path after the route's prefix."""
        self.may_stream: Final = may_stream
        """Whether the request or the response may be streamed."""
        self.ignored_head: Final = ignored_head
        """The header line that names the ignored parameters, or empty. It is not sent with status 400,
        because the handler may have rejected one of them.
        """


@final
class _Target:
    """A route with the properties that each request needs."""

    def __init__(self, route: Route) -> None:
        self.route: Final = route
        self.prefix_bytes: Final = len(route.path.encode())
        self.may_stream: Final = route.upload or iscoroutinefunction(route.handler)
        self.declared: Final = frozenset([parameter.name for parameter in route.parameters])
        rejected = route.rejects | PRECONDITIONS if route.is_write else route.rejects
        self.rejected: Final = rejected - self.declared
        self.checks_query: Final = route.is_write or route.path.startswith(("/v1/", "/kv/"))
        """False for the web UI and the probes, which may receive parameters meant for other systems."""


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

    def find(
        self, method: str, raw_path: bytes, raw_query: bytes
    ) -> RouteMatch | tuple[str, Response]:
        """Return the matching route, or a metrics label and the response if no handler is needed."""
        path = resolve(method, raw_path, raw_query)
        if isinstance(path, Response) and path.status in {301, 307}:
            path = self._verbatim_path(method, raw_path) or path
        if isinstance(path, Response):
            return "redirect" if path.status in {301, 307} else "bad_path", path
        methods = self._lookup(path)
        if methods is None:
            if path + b"/" in self._prefixes:
                return "redirect", redirect(method, path + b"/", raw_query)
            return "unknown", _unknown(path)
        target = methods.get(method)
        if target is None and method == "HEAD" and not path.startswith(b"/v1/"):
            target = methods.get("GET")
        if target is not None:
            route, ignored = target.route, b""
            if raw_query and target.checks_query:
                try:
                    ignored = check_query(
                        raw_query, target.declared, target.rejected, route.method == "GET"
                    )
                except ApiError as error:
                    message = str(error)
                    return route.path, text(400, message) if route.v1 else own_text(400, message)
            return RouteMatch(route, path, path[target.prefix_bytes :], target.may_stream, ignored)
        any_route = next(iter(methods.values())).route
        label, v1 = any_route.path, any_route.v1
        allow = b"Allow: %b\r\n" % _allow(methods, v1=v1).encode()
        if method == "OPTIONS":
            return label, Response(200, (VARY if v1 else b"") + allow)
        return label, text(405, f"method {method} not allowed", head=allow, v1=v1)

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
    if b"/v1/" in path:
        return text(404, "Invalid URL path: not a recognized HTTP API endpoint\n", v1=False)
    return text(
        404,
        "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n",
        v1=False,
    )
