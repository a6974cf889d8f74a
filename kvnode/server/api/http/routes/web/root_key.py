"""Serves the key named by ``root_key`` at ``/``: POST stores a value, and GET shows it with the pod's
name.

This imitates the demo application of common StatefulSet tutorials, including its wording, so that their
commands work with kvnode.
"""

from collections.abc import Iterable
from functools import partial

from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.messages import TEXT_TYPE, Response
from kvnode.server.api.http.operations import (
    Operation,
    Read,
    ReadResult,
    Request,
    Write,
    WriteResponse,
)
from kvnode.server.api.http.parameters import (
    CONDITIONAL_HEADERS,
    CONSISTENT,
    DC,
    IDEMPOTENCY_KEY,
    MAX_STALE,
    STALE,
    Parameter,
)
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.query_string import encode_query
from kvnode.server.api.http.route_permissions import data_permissions_only
from kvnode.server.api.http.router import Route, declare
from kvnode.server.api.http.routes.keys import kv, preconditions
from kvnode.server.api.http.routes.operations.pods import find_nodes
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.facade import NodeValue, ReadView
from kvnode.server.replication.replica.futures import wait_for

_HEAD = TEXT_TYPE + b"X-Content-Type-Options: nosniff\r\n"
_NOTHING = b"No data posted yet"
_CONDITIONS = ("cas", "if-index", "overwrite")
_WRITES = (
    *[Parameter(name, "As on /kv.") for name in _CONDITIONS],
    *CONDITIONAL_HEADERS,
    IDEMPOTENCY_KEY,
    DC,
)


class RootKeyRoutes:
    """The handlers for ``/`` if ``root_key`` is set."""

    def __init__(self, context: HttpContext) -> None:
        self._context = context
        self._name = context.settings.node_header.encode("utf-8", "surrogateescape")
        self._key = context.settings.root_key.encode("utf-8", "surrogateescape")

    def routes(self) -> tuple[Route, ...]:
        """Return the routes for ``/``."""
        if self._context.settings.root_pods:
            get = Route("GET", "/", self.show_pods, needs=self._may_read)
        else:
            get = Route(
                "GET", "/", self.show, (CONSISTENT, STALE, MAX_STALE), needs=data_permissions_only
            )
        post = Route("POST", "/", self.store, _WRITES, large_body=True, needs=data_permissions_only)
        routes = get, post._replace(rejects=frozenset({"ns", "partition"}))
        return declare(routes, consul_path="/v1/kv/" + self._context.settings.root_key)

    def store(self, request: Request) -> Write:
        """Store the request body in the root key."""
        settings, values = self._context.settings, request.options.values
        query = encode_query({name: values[name] for name in _CONDITIONS if name in values})
        write = kv.parse_decoded(
            "POST", kv.OWN_PREFIX + self._key, query.encode(), request.body, settings
        )
        assert isinstance(write, Write), "only a release can be decided without a write"
        stored = Write(write.command, partial(self._stored, write), write.v1)
        return preconditions.with_headers(stored, request.headers, settings)

    def _stored(self, write: Write, result: Result) -> WriteResponse:
        if result.value is False:
            return write.build_response(result)
        return Response(200, _HEAD, b"Data stored on pod %b\n" % self._name)

    def show(self, request: Request) -> Operation:
        """Show this node's name and the value of the root key."""
        return Read(request.options.validated(), self._found, v1=False)

    def _found(self, store: ReadableStore, _view: ReadView, _options: QueryOptions) -> ReadResult:
        pair = store.get(self._key)
        value = _NOTHING if pair is None else pair.value
        body = b"You've hit %b\nData stored on this pod: %b\n" % (self._name, value)
        return ReadResult(store.kv_index(), body, _HEAD)

    async def show_pods(self, _request: Request) -> Response:
        """Discover all pods, and show the value of the root key on each."""
        addresses, note = await find_nodes(self._context)
        held: list[NodeValue] = await wait_for(
            partial(self._context.replica.query_values, self._key, tuple(addresses))
        )
        lines = [b"You've hit %b" % self._name, b"Data stored on each cluster node:"]
        for pod in sorted(held, key=lambda pod: pod.address):
            value = pod.error.encode() if pod.error else pod.value
            host = pod.address.rpartition(":")[0].encode()
            lines.append(b"- %b: %b" % (host, _NOTHING if value is None else value))
        if note:
            lines.append(note.encode())
        return Response(200, _HEAD, b"\n".join(lines) + b"\n")

    def _may_read(self, _request: Request, _store: ReadableStore) -> Iterable[Permission]:
        return (Permission("key", Access.READ, self._key),)
