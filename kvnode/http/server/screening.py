"""The checks that both servers apply to a request before they call its handler."""

from __future__ import annotations

from typing import Final

from kvnode.http.conditions import reject_headers
from kvnode.http.context import HttpSettings
from kvnode.http.parameters import CONDITIONAL_HEADERS
from kvnode.http.query_options import parse_options
from kvnode.http.router import Route, RouteMatch
from kvnode.http.routes.txn import is_read_only
from kvnode.http.server.headers import RequestHead
from kvnode.http.server.perimeter import READS_BY_POST, Perimeter
from kvnode.http.server.rate_limit import ClientLimits

WRITES: Final = frozenset({"PUT", "POST", "DELETE"})
_UNLIMITED: Final = (
    b"/health",
    b"/metrics",
    b"/v1/status/",
    b"/v1/operator/",
    b"/v1/session/renew/",
)
"""Paths that are exempt from rate limits: probes, operator requests and session renewals."""
_READS: Final = (*READS_BY_POST, b"/v1/acl/templated-policy/preview/")
"""Paths that count as reads although their method is POST."""
_TXN: Final = b"/v1/txn"
_READ_TXN_BYTES_MAX: Final = 128 * 1024
"""A larger transaction counts as a write, so that rejecting it costs no parsing."""


def is_probe(path: bytes) -> bool:
    """Whether a path is served even under overload, so that probes and monitoring keep working."""
    return path.startswith(b"/health") or path.startswith(b"/metrics")  # noqa: PIE810  # faster when compiled


def may_block(query: bytes) -> bool:
    """Whether a query string may belong to a blocking query."""
    return b"index=" in query or b"hash=" in query


def is_blocking(head: RequestHead) -> bool:
    """Whether a request asks to wait for a change. With ``index=0`` it is an ordinary read."""
    if head.method != "GET" or not may_block(head.query):
        return False
    options = parse_options(head.query)
    return options.index > 0 or bool(options.first("hash"))


class Screening:
    """Enforces the perimeter, the per-client rate limits and the body size limits."""

    def __init__(self, settings: HttpSettings, clients: ClientLimits | None) -> None:
        self._perimeter = Perimeter(settings)
        self._is_restricted = not self._perimeter.is_default
        self._clients = clients
        self._value_bytes_max = settings.value_bytes_max
        self._txn_bytes_max = settings.txn_bytes_max

    def body_bytes_max(self, route: Route) -> int:
        """Return the size limit of a body that is held in memory."""
        return self._value_bytes_max if route.large_body else self._txn_bytes_max

    def check(self, head: RequestHead, match: RouteMatch, secret: str, address: str) -> None:
        """Check a request, and count it toward its client's rate limit.

        A transaction is counted by ``check_body`` instead.

        Raises:
            ApiError: The node's settings forbid the request, or the route cannot evaluate its condition.
            LimitExceeded: The client has exceeded its rate limit.
        """
        path = match.path
        if self._is_restricted or head.headers.is_from_browser:
            self._perimeter.check(head.method, path, head.headers.fields, address)
        if self._clients is not None and path != _TXN and not path.startswith(_UNLIMITED):
            is_write = head.method in WRITES and not path.startswith(_READS)
            self._clients.admit(address, secret, write=is_write)
        if head.headers.is_conditional:
            route = match.route
            if route.is_write and CONDITIONAL_HEADERS[0] not in route.parameters:
                reject_headers(head.headers.fields)

    def check_body(self, path: bytes, body: bytes, secret: str, address: str) -> None:
        """Count a transaction as a read or a write, which only its body shows.

        Raises:
            LimitExceeded: The client has exceeded its rate limit.
        """
        if self._clients is not None and path == _TXN:
            is_write = len(body) > _READ_TXN_BYTES_MAX or not is_read_only(body)
            self._clients.admit(address, secret, write=is_write)
