"""Registration: ``/v1/agent/service/…``, ``/v1/agent/check/…``, ``/v1/agent/maintenance``, catalog
writes.

A Consul agent keeps local state and synchronizes it with the catalog periodically. kvnode has only the
replicated catalog, in which each node owns the entries that were registered through it. A successful
response therefore means that the change is committed, and no anti-entropy is needed. The agent's own
lists are read from the local store, without a leader, once it has applied this node's writes.

Behind a load balancer, the cluster owns the entries instead; see ``kvnode.catalog.ownership``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, Final

import structlog

from kvnode.acl.filtered_store import has_permission, unfiltered_catalog
from kvnode.acl.rules import Access
from kvnode.catalog import definitions as bodies
from kvnode.catalog.filter_fields import CHECK, SERVICE, Field
from kvnode.catalog.filters import parse_filter
from kvnode.catalog.local_health import LocalHealth
from kvnode.catalog.ownership import Addressee, Ownership, Scope, placed_on, reason_to_stay
from kvnode.catalog.validation import NODE_MAINTENANCE, SERVICE_MAINTENANCE
from kvnode.errors import BadRequest
from kvnode.gocompat.go_text import FALSE, TRUE, quote
from kvnode.http.conditions import SELECTORS
from kvnode.http.context import HttpSettings
from kvnode.http.large_bodies import if_large
from kvnode.http.listing.json_stream import Document, Items
from kvnode.http.messages import JSON_TYPE, VARY, Response, json_response
from kvnode.http.operations import CATALOG_WATCHES, Listing, Read, Request, WatchCondition, Write
from kvnode.http.parameters import DC, FILTER, FLAG, HASH, PRETTY, WAIT, Parameter
from kvnode.http.query_options import QueryOptions
from kvnode.http.route_permissions import RoutePermissions, named
from kvnode.http.router import Group, Route, data_route, declare
from kvnode.http.routes import agent_lists
from kvnode.http.routes.agent_lists import AgentQuery
from kvnode.net.api_error import ApiError
from kvnode.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.store.catalog_reads import CatalogReader
from kvnode.store.commands.base import Command, check_command
from kvnode.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.store.commands.handover import TakeBack
from kvnode.store.commands.permissions import check_permission
from kvnode.store.encoding.catalog import CLUSTER_NODE, CRITICAL, PASSING, WARNING, Check, Service
from kvnode.store.readable import ReadableStore
from kvnode.store.results import Result
from kvnode.store.view import View

DocumentBuilder = Callable[[AgentQuery, CatalogReader], Response | Listing]
FieldSource = Callable[[AgentQuery, View], Iterator[Any]]
"""Yields pairs of name and value, and None at points where the work may pause."""

_Outcome = Response | Write | Read | Listing
Target = Callable[[Scope, CatalogReader], Service | Check | None]
"""Finds the stored record that a write is about."""

_LOG: Final = structlog.get_logger("kvnode.http")
_DONE: Final = Response(200, VARY)
_TRUE: Final = json_response(True)
_NO_REASON: Final = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)

_FORMAT: Final = Parameter("format", "`text` returns only the status, as plain text.")
_NOTE: Final = Parameter("note", "The check's output.")
_ENABLE: Final = Parameter("enable", "Whether to enable or disable maintenance mode.", FLAG)
_REASON: Final = Parameter("reason", "The reason, which is stored in the check's notes.")
_REPLACE: Final = Parameter(
    "replace-existing-checks", "Remove the service's checks that are not in the body.", FLAG
)


class RegistrationRoutes:
    """The handlers that register services and checks, and that read those of this node."""

    def __init__(
        self,
        replica: ReplicaFacade,
        settings: HttpSettings,
        local_health: LocalHealth,
        ownership: Ownership,
    ) -> None:
        self._replica = replica
        self._local_health = local_health
        self._ownership = ownership
        self._node, self._datacenter = settings.node_name, settings.datacenter
        self._written = 0
        """The index of the latest registration through this node."""

    def routes(self) -> tuple[Route, ...]:
        """Return the registration routes."""
        service, check = "/v1/agent/service/", "/v1/agent/check/"
        by_id = partial(agent_lists.service_needs, self._scope)
        reads_by_id, writes_by_id = partial(by_id, Access.READ), partial(by_id, Access.WRITE)
        writes_node = named("node", Access.WRITE, self._node)
        put = partial(data_route, "PUT")
        put_body = partial(put, needs=if_large(Access.WRITE, "service", "node"))
        maintain = partial(put, parameters=(_ENABLE, _REASON), rejects=SELECTORS)
        routes = (
            put_body("/v1/catalog/register", self.register, (DC,)),
            put_body("/v1/catalog/deregister", self.deregister, (DC,), rejects=SELECTORS),
            put_body(service + "register", self.register_service, (_REPLACE,)),
            put(service + "deregister/", self.deregister_service, rejects=SELECTORS),
            maintain(service + "maintenance/", self.service_maintenance, needs=writes_by_id),
            maintain("/v1/agent/maintenance", self.maintenance, needs=writes_node),
            put_body(check + "register", self.register_check),
            put(check + "deregister/", self.deregister_check, rejects=SELECTORS),
            put(check + "pass/", partial(self.report, PASSING), (_NOTE,)),
            put(check + "warn/", partial(self.report, WARNING), (_NOTE,)),
            put(check + "fail/", partial(self.report, CRITICAL), (_NOTE,)),
            put_body(check + "update/", self.update_check),
            self._long_list("services", agent_lists.services, SERVICE),
            self._long_list("checks", agent_lists.checks, CHECK),
            data_route("GET", service, self.service, (PRETTY, HASH, WAIT), needs=reads_by_id),
            self._health("id/", agent_lists.health_of_id, reads_by_id),
            self._health("name/", agent_lists.health_of_name, agent_lists.name_needs),
        )
        return declare(routes, is_verbatim=True)

    def _scope(self, request: Request) -> Scope:
        return self._ownership.scope(self._replica.store, request.headers.get("Host", ""))

    # -- reads ----------------------------------------------------------------------------------------

    def _current(
        self,
        request: Request,
        respond: Callable[[ReadableStore], _Outcome],
        watch: WatchCondition | None = None,
    ) -> Read:
        """Read a state that includes all earlier writes to the request's address.

        Those to the cluster may have passed through any node. Without a leader, the local state is used.
        """
        if not self._scope(request).is_cluster or self._replica.isolation.is_isolated:
            return self._local(request.options, respond, watch)
        return Read(request.options.fresh(), lambda store, *_: respond(store), watch)

    def _local(
        self,
        options: QueryOptions,
        respond: Callable[[ReadableStore], _Outcome],
        watch: WatchCondition | None = None,
    ) -> Read:
        """Read the local state, without a leader, once it includes all writes through this node."""
        local = options._replace(consistency=Consistency.STALE, max_stale_ms=0)
        return Read(local, partial(self._read_when_current, respond), watch)

    def _read_when_current(
        self, respond: Callable[[ReadableStore], _Outcome],
        store: ReadableStore, _view: ReadView, options: QueryOptions,
    ) -> _Outcome:  # fmt: skip
        if store.data_index < self._written and options.consistency is Consistency.STALE:
            return Read(options.fresh(), partial(self._read_when_current, respond))
        return respond(store)

    def _health(self, by: str, document: DocumentBuilder, needs: RoutePermissions) -> Route:
        """Declare a route for the health of services. The docstring of ``document`` is its summary."""
        path, handler = f"/v1/agent/health/service/{by}", partial(self._read_document, document)
        route = data_route("GET", path, handler, (_FORMAT, PRETTY), needs=needs)
        return route._replace(group=Group.OPERATIONS, summary=document.__doc__ or "")

    def _read_document(self, document: DocumentBuilder, request: Request) -> Read:
        query = self._parse(request)
        return self._current(request, lambda store: document(query, store.catalog()))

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
        return self._current(request, lambda _store: listing)

    def _parse(self, request: Request, item: Field | None = None) -> AgentQuery:
        """Parse a read. ``item`` is the schema for ``?filter``, which other routes ignore."""
        options = request.options
        expression = FILTER.text(options)
        return AgentQuery(
            self._scope(request),
            self._datacenter,
            _name(request),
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
                return agent_lists.hash_differs(query, client_hash, store.catalog())

            watch = WatchCondition(CATALOG_WATCHES, b"", True, has_changed, recheck=True)
        return self._current(
            request, lambda store: agent_lists.service(query, store.catalog()), watch
        )

    # -- writes ---------------------------------------------------------------------------------------

    def _write(
        self, command: Command, response: Response = _DONE, if_missed: Read | None = None
    ) -> Write:
        """Return the operation for a catalog command, and record its index for later local reads.

        ``if_missed`` continues the request if the command finds nothing to act on.

        Raises:
            ApiError: A name contains a NUL or an unpaired surrogate.
        """
        _check_names(command)

        def written(result: Result) -> Response | Read:
            self._written = max(self._written, result.index)
            if if_missed is not None and result.value is False:
                return if_missed
            if isinstance(command, UpdateCheck) and result.value is not True:
                raise _no_ttl(command.check_id)
            return response

        return Write(command, written)

    def _write_to_owner(
        self,
        request: Request,
        target: Target,
        command_for: Callable[[str], Command],
        response: Response = _DONE,
    ) -> Write | Read:
        """Apply a command to the node that holds its target, which a follower may not know yet."""
        scope = self._scope(request)
        if scope.addressee is Addressee.HOST:
            return self._write(command_for(self._node), response)
        _check_names(command_for(self._node))

        def plan(store: ReadableStore, *, is_final: bool = False) -> Write:
            found = target(scope, unfiltered_catalog(store))
            node = found.node if found else CLUSTER_NODE if scope.is_cluster else self._node
            if is_final or found is None or (scope.is_cluster and node == CLUSTER_NODE):
                return self._write(command_for(node), response)
            # The handover may move the target before this write is applied.
            again = self._local(request.options, partial(plan, is_final=True))
            if node != CLUSTER_NODE:
                return self._write(command_for(node), response, again)

            def taken_back(result: Result) -> Read:
                self._written = max(self._written, result.index)
                return again

            return Write(TakeBack(self._node, found.service_id), taken_back)

        return self._local(request.options, plan)

    def register(self, request: Request) -> Write:
        """Register an external node, service or check in the catalog."""
        command = bodies.catalog_registration(request.body, self._datacenter)
        return self._write(command, _TRUE)

    def deregister(self, request: Request) -> Write:
        """Deregister a node, a service or a check."""
        command = bodies.catalog_deregistration(request.body, self._datacenter)
        return self._write(command, _TRUE)

    def register_service(self, request: Request) -> Write:
        """Register a service with its checks, on this node or for the cluster."""
        replace = _REPLACE.text(request.options)
        replaces = replace is not None and (replace in TRUE or not replace)
        command = bodies.agent_service(request.body, self._node, replace_checks=replaces)
        scope, service = self._scope(request), command.service
        assert service is not None
        if not scope.is_cluster:
            if scope.addressee is Addressee.NODE:
                self._ownership.keep(service.service_id)
            return self._write(command)
        reason = reason_to_stay(service, command.checks)
        if not reason:
            return self._write(placed_on(CLUSTER_NODE, command))
        warning = f"the service belongs to the node that received this request, because {reason}"
        command = command._replace(service=service._replace(via_cluster=True))
        return self._write(command, _with_warning(service.service_id, warning))

    def register_check(self, request: Request) -> Write | Read:
        """Register a check of this node, or of a service."""
        command = bodies.agent_check(request.body, self._node)
        service_id, response = command.checks[0].service_id, _DONE
        if not service_id:
            return self._write(command)
        if self._scope(request).is_cluster and reason_to_stay(None, command.checks):
            warning = "the check probes localhost, which is the server that runs the probe"
            response = _with_warning(service_id, warning)
        return self._write_to_owner(
            request, _service(service_id), lambda node: placed_on(node, command), response
        )

    def deregister_service(self, request: Request) -> Write | Read | Response:
        """Deregister a service and its checks. Succeeds if the service does not exist."""
        service_id = _name(request)

        def target(scope: Scope, catalog: CatalogReader) -> Service | None:
            """Prefer the cluster's instance to this node's copy, because that removes both."""
            found = scope.service(catalog, service_id)
            shared = catalog.service(CLUSTER_NODE, service_id)
            is_copy = scope.is_cluster and found and shared and shared.name == found.name
            return shared if is_copy else found

        return self._deregister(request, "ServiceID", target, Deregister(self._node, service_id))

    def deregister_check(self, request: Request) -> Write | Read | Response:
        """Deregister a check. Succeeds if the check does not exist."""
        command = Deregister(self._node, check_id=_name(request))
        return self._deregister(request, "CheckID", _check(command.check_id), command)

    def _deregister(
        self, request: Request, what: str, target: Target, command: Deregister
    ) -> Write | Read | Response:
        if not (command.service_id or command.check_id):
            raise ApiError(500, f"{what} missing")
        if bodies.targets_member_record(command):
            return _DONE
        return self._write_to_owner(request, target, lambda node: command._replace(node=node))

    def report(self, status: str, request: Request) -> Write | Read:
        """Set the status of a TTL check and restart its TTL."""
        note = _NOTE.text(request.options) or ""
        return self._report(request, status, bodies.truncate_output(note))

    def update_check(self, request: Request) -> Write | Read:
        """Set the status and output of a TTL check and restart its TTL."""
        return self._report(request, *bodies.status_update(request.body))

    def _report(self, request: Request, status: str, output: str) -> Write | Read:
        check_id = _name(request)
        if not check_id:
            raise _no_ttl("")
        command = UpdateCheck(self._node, check_id, "ttl", status, output)
        write = self._write_to_owner(
            request, _check(check_id), lambda node: command._replace(node=node)
        )
        if not self._local_health.is_isolated:
            return write

        def note_locally(store: ReadableStore) -> Write | Read:
            """The write will probably fail, but this node's own reports can still follow the update."""
            catalog = unfiltered_catalog(store)
            check = catalog.check(self._node, check_id)
            if check is not None and has_permission(store, check_permission(catalog, check)):
                self._local_health.note_heartbeat(check, status, output)
            return write

        return self._local(request.options, note_locally)

    # -- maintenance ----------------------------------------------------------------------------------

    def service_maintenance(self, request: Request) -> Read:
        """Enable or disable maintenance mode for a service."""
        if not request.rest:
            raise ApiError(400, "Missing service ID")
        return self._maintain(request, _name(request))

    def maintenance(self, request: Request) -> Read:
        """Enable or disable maintenance mode for this node."""
        return self._maintain(request, "")

    def _maintain(self, request: Request, service_id: str) -> Read:
        """Add or remove the critical check that puts a node or a service into maintenance mode."""
        options = request.options
        enable = _ENABLE.text(options)
        if not enable:
            raise ApiError(400, "Missing value for enable")
        if enable not in TRUE | FALSE:
            raise ApiError(400, f"Invalid value for enable: {quote(enable)}")
        target = "service" if service_id else "node"
        check = Check(
            self._node,
            SERVICE_MAINTENANCE + service_id if service_id else NODE_MAINTENANCE,
            f"{target.capitalize()} Maintenance Mode",
            CRITICAL,
            _REASON.text(options) or _NO_REASON.format(target),
            service_id=service_id,
            type="maintenance",
            is_local=True,
        )

        def command_for(node: str) -> Command:
            if enable in TRUE:
                return Register(node, checks=(check._replace(node=node),))
            return Deregister(node, check_id=check.check_id)

        _check_names(command_for(self._node))

        def plan(store: ReadableStore) -> Response | Write:
            catalog, node = unfiltered_catalog(store), self._node  # the route requires write access
            if service_id:
                service = self._scope(request).service(catalog, service_id)
                if service is None:
                    raise ApiError(404, f"No service registered with ID {quote(service_id)}")
                node = service.node
            is_enabled = catalog.check(node, check.check_id) is not None
            return _DONE if is_enabled == (enable in TRUE) else self._write(command_for(node))

        return self._current(request, plan)


def _service(service_id: str) -> Target:
    return lambda scope, catalog: scope.service(catalog, service_id)


def _check(check_id: str) -> Target:
    return lambda scope, catalog: scope.check(catalog, check_id)


def _check_names(command: Command) -> None:
    try:
        check_command(command)
    except BadRequest as error:
        raise ApiError(400, "Invalid name or number in the registration") from error


@lru_cache(maxsize=1024)
def _with_warning(service_id: str, warning: str) -> Response:
    """Log a warning about a service, and return it in a response. The cache prevents repeated log lines."""
    _LOG.warning("registration_depends_on_node", service=service_id, reason=warning)
    return Response(200, VARY + b"X-Kvnode-Warning: %b\r\n" % warning.encode())


def _name(request: Request) -> str:
    return request.rest.decode("utf-8", "surrogateescape")


def _no_ttl(check_id: str) -> ApiError:
    return ApiError(500, f"CheckID {quote(check_id)} does not have associated TTL")
