"""``/v1/query``: prepared queries (see ``kvnode.server.core.catalog.prepared_queries``)."""

import random
import uuid
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from kvnode.common.net.api_error import ApiError
from kvnode.errors import BadRequest
from kvnode.server.api.auth.enforcer import AccessControl, enforced
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.messages import VARY, Response
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import BLOCKING, INTEGER, WRITING, Number, Parameter, decimal
from kvnode.server.api.http.route_permissions import data_permissions_only
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.access.acl_crud import AclChange, AclRows
from kvnode.server.api.http.routes.access.acl_requests import is_id
from kvnode.server.api.http.unimplemented_options import reject
from kvnode.server.core.acl.filtered_store import has_permission
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog.prepared_queries import (
    Get,
    PreparedQuery,
    find_all,
    find_expired,
    find_named,
    find_query,
    is_alive,
    resolve,
    rows_to_remove,
    rows_to_write,
    session_of,
)
from kvnode.server.core.catalog.query_definitions import check_query, check_template, read_query
from kvnode.server.core.catalog.serializers import health_json
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.core.store.catalog_reads import Instance
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReplicaFacade

_LIMIT: Final = Number(
    "limit",
    "With `/execute`: the maximum number of instances.",
    INTEGER,
    convert=decimal("[+-]?[0-9]{1,18}"),
    if_empty=0,
    status=500,
    error="Bad limit: strconv.Atoi: parsing {value}: {reason}",
)
_NEAR: Final = Parameter(
    "near",
    "With `/execute`: list this node's instances first; `_agent` is the node that responds.",
)
_LARGE_BODY_PERMISSIONS: Final = if_large(Access.WRITE, "query", "session")
_NOT_FOUND: Final = "Query not found"
_NO_ID: Final = "failed prepared query lookup: index error: UUID must be 36 characters"
_DONE: Final = Response(200, VARY)
_ORDERS: Final = 64
"""The number of random instance orders that are cached per store state. Each request gets one of them."""


class QueryRoutes:
    """The handlers for prepared queries.

    ``query`` ACL rules control who may read and write a definition. Results are filtered by the
    caller's ACLs.
    """

    def __init__(
        self, replica: ReplicaFacade, access: AccessControl | None, settings: HttpSettings
    ) -> None:
        self._replica = replica
        self._rows = AclRows(replica, access, are_queries=True)
        self._access = access
        self._settings = settings

    def routes(self) -> tuple[Route, ...]:
        """Return the prepared-query routes."""
        one = "/v1/query/"
        return (
            Route("GET", "/v1/query", self.list, BLOCKING, needs=data_permissions_only),
            Route("POST", "/v1/query", self.create, WRITING, needs=_write_permissions),
            Route("GET", one, self.read, (_LIMIT, _NEAR, *BLOCKING), needs=_read_permissions),
            Route("PUT", one, self.update, WRITING, needs=_write_permissions),
            Route("DELETE", one, self.delete, WRITING, needs=_write_permissions),
        )

    # -- writing --------------------------------------------------------------------------------------

    def create(self, request: Request) -> Read:
        """Create a prepared query."""
        query = read_query(request.body)
        if query.query_id:
            raise ApiError(500, "ID must be empty when creating a new prepared query")
        return self._write(query._replace(query_id=str(uuid.uuid4())), is_new=True)

    def update(self, request: Request) -> Read:
        """Replace a prepared query."""
        return self._write(read_query(request.body)._replace(query_id=request.name), is_new=False)

    def _write(self, query: PreparedQuery, *, is_new: bool) -> Read:
        def plan(engine: IndexedRows) -> AclChange:
            query_id = query.query_id
            removed = find_expired(engine, query_id) if is_new else [_existing(engine, query_id)]
            check_query(query)
            _check_conflicts(engine, query)
            check_template(query)
            puts = rows_to_write(query)
            response = {"ID": query.query_id} if is_new else _DONE
            return AclChange(puts, rows_to_remove(engine.get, removed, puts), lambda _: response)

        if enforced(self._access) and query.definition["Token"]:
            reason = "Token is not supported, because a query runs with the caller's permissions"
            raise ApiError(400, f"Invalid prepared query: {reason}")
        return self._rows.change(plan)

    def delete(self, request: Request) -> Read:
        """Delete a prepared query."""

        def plan(engine: IndexedRows) -> AclChange:
            removed = [_existing(engine, request.name)]
            return AclChange((), rows_to_remove(engine.get, removed), lambda _: _DONE)

        return self._rows.change(plan)

    # -- reading --------------------------------------------------------------------------------------

    def list(self, request: Request) -> Read:
        """List the prepared queries."""

        def each(store: ReadableStore, view: View) -> Iterator[Any]:
            for query in find_all(view):
                is_shown = is_alive(view.get, query) and has_permission(
                    store, _permission(view.get, query, Access.READ)
                )
                yield query.shown() if is_shown else None

        return self._rows.list_by_viewer(request, "queries", each)

    def read(self, request: Request) -> Read:
        """Read a prepared query, or append `/execute` to run it.

        Append ``/explain`` to see the query that a name resolves to. Both suffixes accept an ID or a
        name.
        """
        text, verb = _split_path(request)
        if verb == "execute":
            return self._execute(request, text)

        def find(engine: IndexedRows) -> PreparedQuery | None:
            query = _find(engine, text, verb)
            if not verb and not is_id(text):
                raise ApiError(500, _NO_ID)
            return query

        def to_json(_: IndexedRows, query: PreparedQuery) -> Any:
            return {"Query": query.shown()} if verb else [query.shown()]

        return self._rows.read(request, find, to_json, ApiError(404, _NOT_FOUND))

    def _execute(self, request: Request, text: str) -> Read:
        options = request.options.validated()
        reject(options, frozenset({"connect"}))
        limit, near = _LIMIT.parse(options) or 0, _NEAR.text(options)
        order = random.randrange(_ORDERS)

        def execute(*_: object) -> Listing:
            query = _find(self._replica.store.engine, text, "execute")
            if query is None:
                raise ApiError(404, _NOT_FOUND)
            first = near or query.near
            if first == "_agent":
                first = self._settings.node_name
            begin = partial(self._begin, query, first, limit)
            return Listing(Document(("query", text, limit, near, order), begin, options.pretty))

        return Read(options, execute)

    def _begin(self, query: PreparedQuery, first: str, limit: int, view: View) -> tuple[int, Items]:
        """Start reading the instances. ``Items.around`` makes ``Nodes`` the last field; in Consul it is
        second.
        """
        datacenter, selection = self._settings.datacenter, query.selection

        def each() -> Iterator[Any]:
            near: list[Instance] = []
            others: list[Instance] = []
            for instance in view.catalog().each_instance(selection.service, checks=True):
                if instance is not None and selection.takes(instance):
                    (near if instance.node.name == first else others).append(instance)
                yield None
            # Draw one per step, even beyond the limit: shuffling or freeing all at once would stall the
            # loop.
            for number in range(len(near) + len(others)):
                instance = _draw(near or others)
                yield None if 0 < limit <= number else health_json(instance, datacenter)

        head = {
            "Service": selection.service,
            "DNS": query.definition["DNS"],
            "Datacenter": datacenter,
            "Failovers": 0,
        }
        return 0, Items(each(), around=lambda nodes: head | {"Nodes": nodes})


def _draw(instances: list[Instance]) -> Instance:
    """Remove and return a random instance."""
    at = random.randrange(len(instances))
    instances[at], instances[-1] = instances[-1], instances[at]
    return instances.pop()


def _split_path(request: Request) -> tuple[str, str]:
    """Split the path into the ID or name, and the action: ``execute``, ``explain`` or empty."""
    name, slash, verb = request.name.rpartition("/")
    return (name, verb) if slash and verb in ("execute", "explain") else (request.name, "")


def _find(engine: RowSource, text: str, verb: str) -> PreparedQuery | None:
    try:
        return resolve(engine.get, text) if verb else find_query(engine.get, text)
    except BadRequest as error:
        raise ApiError(500, str(error)) from error


def _existing(engine: IndexedRows, query_id: str) -> PreparedQuery:
    if not is_id(query_id):
        raise ApiError(500, f"Prepared Query lookup failed: {_NO_ID}")
    found = find_query(engine.get, query_id)
    if found is None:
        raise ApiError(500, f"Cannot modify non-existent prepared query: '{query_id}'")
    return found


def _check_conflicts(engine: IndexedRows, query: PreparedQuery) -> None:
    """Reject a query whose name collides with another query, or whose session does not exist."""
    other = find_named(engine.get, query.name) if query.has_name else None
    if other is not None and other.query_id != query.query_id:
        if not query.name:
            raise ApiError(500, "a query template with an empty name already exists")
        raise ApiError(500, f"name '{query.name}' aliases an existing query name")
    if find_query(engine.get, query.name) is not None:
        raise ApiError(500, f"name '{query.name}' aliases an existing query ID")
    if not is_alive(engine.get, query):
        raise ApiError(500, "invalid session")


# -- permissions ----------------------------------------------------------------------------------


def _permission(get: Get, query: PreparedQuery, access: Access) -> Permission:
    """Return the permission for a query: by its name, or for an unnamed one by its session's node."""
    if query.has_name:
        return Permission("query", access, query.name.encode())
    session = session_of(get, query)
    return Permission("session", access, b"" if session is None else session.node.encode())


def _write_permissions(request: Request, store: ReadableStore) -> Iterator[Permission]:
    """Require write access to the stored query and to the one in the body."""
    yield from _LARGE_BODY_PERMISSIONS(request, store)
    get = store.engine.get
    existing = find_query(get, request.name)
    if existing is not None:
        yield _permission(get, existing, Access.WRITE)
    if request.method != "DELETE":
        yield _permission(get, read_query(request.body), Access.WRITE)


def _read_permissions(request: Request, store: ReadableStore) -> Iterator[Permission]:
    """Require read access to the query. Executing needs none, because the results are filtered by ACLs."""
    text, verb = _split_path(request)
    query = None if verb == "execute" else _find(store.engine, text, verb)
    if query is not None:
        yield _permission(store.engine.get, query, Access.READ)
