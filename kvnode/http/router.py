"""Maps a request's method and path to a route.

Exact paths match first, then prefixes that end with a slash, longest first, as in Go's ``ServeMux``.
OPTIONS, 404, 405 and unsupported parameters (``conditions``) are handled here, before the body is read.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple

from kvnode.acl.permissions import Permission
from kvnode.http.bodies import Stream
from kvnode.http.conditions import ineffective_condition
from kvnode.http.messages import VARY, Response, own_text, text
from kvnode.http.operations import Operation, Request
from kvnode.http.parameters import Parameter
from kvnode.http.paths import redirect, resolve, unquote
from kvnode.store.readable import ReadableStore

Handler = Callable[[Request], Operation | Response | Coroutine[Any, Any, Response | Stream]]
"""Returns an operation for the runner, a response, or a coroutine if the request takes several steps."""

_ORDER = ("GET", "PUT", "POST", "DELETE")
"""The order of the methods in ``Allow``."""


class Route(NamedTuple):
    """The declaration of one method on one path."""

    method: str
    path: str
    """An exact path, or a prefix if it ends with a slash. It is also the route's label in the metrics."""
    handler: Handler
    parameters: tuple[Parameter, ...] = ()
    """A parameter that ``conditions`` lists is rejected unless it is declared here."""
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

    @property
    def v1(self) -> bool:
        """Whether the route is one of Consul's. These do not support HEAD."""
        return self.path.startswith("/v1/")


class RouteMatch(NamedTuple):
    """A route together with the path and query that matched it."""

    route: Route
    path: bytes
    """The decoded and normalized path."""
    query: bytes
    """The query string as received."""

    @property
    def rest(self) -> bytes:
        """The part of the path after the route's prefix."""
        return self.path[len(self.route.path.encode()) :]


class Router:
    """The routing table."""

    def __init__(self, routes: Iterable[Route]) -> None:
        """Index the routes."""
        self.routes = tuple(routes)
        self._paths: dict[bytes, dict[str, Route]] = {}
        for route in self.routes:
            methods = self._paths.setdefault(route.path.encode(), {})
            assert route.method not in methods, "two routes with one path and method"
            methods[route.method] = route
        self._declared = {
            (route.method, route.path): frozenset([one.name for one in route.parameters])
            for route in self.routes
        }
        prefixes = [path for path in self._paths if path.endswith(b"/") and path != b"/"]
        self._prefixes = sorted(prefixes, key=len, reverse=True)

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
        any_route = next(iter(methods.values()))
        label, v1 = any_route.path, any_route.v1
        route = methods.get("GET" if method == "HEAD" and not v1 else method)
        if route is not None:
            if raw_query and (error := self.query_error(route.method, route.path, raw_query)):
                return label, (text if v1 else own_text)(400, error)
            return RouteMatch(route, path, raw_query)
        allow = b"Allow: %b\r\n" % _allow(methods, v1=v1).encode()
        if method == "OPTIONS":
            return label, Response(200, (VARY if v1 else b"") + allow)
        return label, text(405, f"method {method} not allowed", head=allow, v1=v1)

    def query_error(self, method: str, path: str, raw_query: bytes) -> str:
        """Return why the route with this method and path rejects a query string, or an empty string."""
        # The web UI and the probes may receive parameters that are meant for other systems.
        if not path.startswith(("/v1/", "/kv/")):
            return ""
        return ineffective_condition(method, raw_query, self._declared[method, path])

    def _verbatim_path(self, method: str, raw_path: bytes) -> bytes | None:
        """Return the decoded path if its route takes a name that normalizing would change.

        A read whose name begins with an unescaped slash is redirected as in Consul, because that is
        usually a doubled separator. A write is not, because it would change another entry.
        """
        path = unquote(raw_path) or b""
        route = (self._lookup(path) or {}).get(method)
        if route is None or not route.is_verbatim:
            return None
        is_doubled = raw_path.startswith(route.path.encode() + b"/")
        return None if is_doubled and method == "GET" else path

    def _lookup(self, path: bytes) -> dict[str, Route] | None:
        found = self._paths.get(path)
        if found is not None:
            return found
        for prefix in self._prefixes:
            if path.startswith(prefix):
                return self._paths[prefix]
        return None


def _allow(methods: dict[str, Route], *, v1: bool) -> str:
    """Return the value of ``Allow``: OPTIONS first, no spaces."""
    listed = ["OPTIONS"]
    for method in _ORDER:
        if method in methods and methods[method].listed:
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
