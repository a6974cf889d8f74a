"""The routes that read an agent's services and checks. ``agent_lists`` builds their responses."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.errors import error_response
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.messages import JSON_TYPE, VARY, Response
from kvnode.server.api.http.operations import (
    CATALOG_WATCHES,
    Listing,
    Read,
    Request,
    WatchCondition,
)
from kvnode.server.api.http.parameters import FILTER, HASH, PRETTY, WAIT, Parameter
from kvnode.server.api.http.route_permissions import RoutePermissions
from kvnode.server.api.http.router import Group, Route, data_route, declare
from kvnode.server.api.http.routes.services import agent_lists
from kvnode.server.api.http.routes.services.agent_lists import AgentQuery
from kvnode.server.api.http.routes.services.agent_requests import (
    AgentRequests,
    id_for,
    id_in_path,
    with_warning,
)
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog.filter_fields import CHECK, SERVICE, Field
from kvnode.server.core.catalog.filters import parse_filter
from kvnode.server.core.catalog.local_health import LocalHealth
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.encoding.catalog import (
    Service,
)
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

DocumentBuilder = Callable[[AgentQuery, CatalogReader], Response | Listing]
FieldSource = Callable[[AgentQuery, View], Iterator[Any]]
"""Yields pairs of name and value, and None at points where the work may pause."""

_FORMAT: Final = Parameter("format", "`text` returns only the status, as plain text.")


class AgentReadRoutes:
    """The handlers that read the services and checks in a request's scope."""

    def __init__(
        self, settings: HttpSettings, local_health: LocalHealth, agent: AgentRequests
    ) -> None:
        self._datacenter = settings.datacenter
        self._local_health = local_health
        self._agent = agent

    def routes(self) -> tuple[Route, ...]:
        """Return the routes that read services and checks."""
        service = "/v1/agent/service/"
        reads_by_id = partial(agent_lists.service_needs, self._agent.scope, Access.READ)
        routes = (
            self._long_list("services", agent_lists.services, SERVICE),
            self._long_list("checks", agent_lists.checks, CHECK),
            data_route("GET", service, self.service, (PRETTY, HASH, WAIT), needs=reads_by_id),
            self._health("id/", agent_lists.health_of_id, reads_by_id),
            self._health("name/", agent_lists.health_of_name, agent_lists.name_needs),
        )
        return declare(routes, is_verbatim=True)

    def _health(self, by: str, document: DocumentBuilder, needs: RoutePermissions) -> Route:
        """Declare a route for the health of services. The docstring of ``document`` is its summary."""
        path, handler = f"/v1/agent/health/service/{by}", partial(self._read_document, document)
        route = data_route("GET", path, handler, (_FORMAT, PRETTY), needs=needs)
        return route._replace(group=Group.OPERATIONS, summary=document.__doc__ or "")

    def _read_document(self, document: DocumentBuilder, request: Request) -> Read:
        query = self._parse(request)
        return self._agent.read(request, partial(self._explained, document, request, query))

    def _long_list(self, path: str, members: FieldSource, item: Field) -> Route:
        """Declare a route that returns a JSON object with possibly thousands of fields."""
        handler = partial(self._read_fields, members, item)
        summary = members.__doc__ or ""
        return data_route("GET", f"/v1/agent/{path}", handler, (FILTER, PRETTY), summary=summary)

    def _read_fields(self, members: FieldSource, item: Field, request: Request) -> Read:
        query, options = self._parse(request, item), request.options

        def read(view: View) -> tuple[int, Items]:
            items = Items(members(query, view), named=True)
            return 0, items if query.matches is None else items.kept(query.matches)

        question = (members, query.scope, FILTER.text(options), query.local_key)
        document = Document(question, read, options.pretty)
        listing = Listing(document, lambda listed: Response(200, VARY + JSON_TYPE, listed.body))
        return self._agent.read(request, lambda _store: listing)

    def _parse(self, request: Request, item: Field | None = None) -> AgentQuery:
        """Parse a read. ``item`` is the schema for ``?filter``, which other routes ignore."""
        options = request.options
        expression = FILTER.text(options)
        return AgentQuery(
            self._agent.scope(request),
            self._datacenter,
            id_in_path(request),
            _FORMAT.text(options) == "text"
            or request.headers.get("Accept", "").startswith("text/plain"),
            options.pretty,
            parse_filter(expression, item) if expression and item is not None else None,
            self._local_health,
            self._local_health.cache_key(),
        )

    def service(self, request: Request) -> Read:
        """Read one of this node's services."""
        options, query = request.options, self._parse(request)
        client_hash = HASH.text(options)
        watch = None
        if client_hash:

            def has_changed(store: ReadableStore, _: object) -> bool:
                own = self._for_sender(request, query, store)
                return agent_lists.hash_differs(own, client_hash, store.catalog())

            watch = WatchCondition(CATALOG_WATCHES, b"", True, has_changed, recheck=True)
        return self._agent.read(
            request, partial(self._explained, agent_lists.service, request, query), watch
        )

    def _for_sender(self, request: Request, query: AgentQuery, store: ReadableStore) -> AgentQuery:
        """Direct a query for an ID at the sender's own instance, if another one has taken that ID."""
        target = self._agent.target(request, Service, query.name)
        service = target.in_scope(store.catalog())
        if isinstance(service, Service):
            return query._replace(name=id_for(target, service))
        return query

    def _explained(
        self, document: DocumentBuilder, request: Request, query: AgentQuery, store: ReadableStore
    ) -> Response | Listing:
        """Build a document, with a warning if its service is held outside the request's scope."""
        if document is not agent_lists.health_of_name:
            query = self._for_sender(request, query, store)
        try:
            response = document(query, store.catalog())
        except ApiError as error:
            response = error_response(error, v1=True, write=False)
        if isinstance(response, Listing) or response.status != 404:
            return response
        target = self._agent.target(request, Service, query.name)
        return with_warning(response, self._agent.explain_miss(request, target, store))
