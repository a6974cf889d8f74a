"""Reads of the services and checks in the scope of a request to the agent API."""

import sys
import zlib
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.listing.json_stream import ARRAY, PRETTY_ARRAY, Body
from kvnode.server.api.http.messages import (
    JSON_TYPE,
    TEXT_TYPE,
    VARY,
    Response,
    dump_json,
    error_head,
    json_response,
)
from kvnode.server.api.http.operations import Listing, Request
from kvnode.server.core.acl.filtered_store import has_permission, unfiltered_catalog
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog.filters import Filter
from kvnode.server.core.catalog.local_health import LocalHealth
from kvnode.server.core.catalog.ownership import Scope
from kvnode.server.core.catalog.serializers import agent_check_json, agent_service_json
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.permissions import Permission, read_permission
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    MEMBER_SERVICE,
    PASSING,
    WARNING,
    Check,
    Service,
    fold,
    is_membership_check,
)
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

_MAINTENANCE: Final = "maintenance"
_STATUS: Final = {PASSING: 200, WARNING: 429, CRITICAL: 503, _MAINTENANCE: 503}
_WORST: Final = (_MAINTENANCE, CRITICAL, WARNING, PASSING)


class AgentQuery(NamedTuple):
    """The parameters of a request about an agent's services or checks."""

    scope: Scope
    datacenter: str
    name: str
    as_text: bool
    pretty: bool
    matches: Filter | None
    """The filter expression, which is applied to each item of a list."""
    local: LocalHealth
    local_key: object
    """See ``LocalHealth.cache_key``."""


def _is_own(service: Service) -> bool:
    return fold(service.service_id) != fold(MEMBER_SERVICE)


def service_needs(
    scope_of: Callable[[Request], Scope], access: Access, request: Request, store: ReadableStore
) -> Iterator[Permission]:
    """Require access to the service whose ID is in the path, so that a denied request gets 403 instead
    of 404.
    """
    found = scope_of(request).service(
        store.catalog(), request.rest.decode("utf-8", "surrogateescape")
    )
    if found is not None:
        yield Permission("service", access, found.name.encode())


def name_needs(request: Request, _store: ReadableStore) -> Iterator[Permission]:
    """Require read access to the service whose name is in the path."""
    yield Permission("service", Access.READ, request.rest)


def services(wanted: AgentQuery, view: View) -> Iterator[tuple[str, Any] | None]:
    """List this node's services."""
    found, scope, whole = {}, wanted.scope, unfiltered_catalog(view)
    for node in scope.nodes:
        for service in view.catalog().each_service(node):
            if service is not None and _is_own(service) and scope.has(whole, service):
                found[service.service_id] = service
            yield None
    for name, service in sorted(found.items()):
        yield name, agent_service_json(service) | {"Datacenter": wanted.datacenter}


def checks(wanted: AgentQuery, view: View) -> Iterator[tuple[str, Any] | None]:
    """List this node's checks."""
    # Unlike in the catalog, reading a service's check here does not require access to the node.
    found, scope, whole = {}, wanted.scope, unfiltered_catalog(view)
    for node in scope.nodes:
        for check in whole.each_check(node):
            if (
                check is not None
                and not is_membership_check(check.check_id)
                and scope.has(whole, check)
                and has_permission(view, read_permission(check))
            ):
                found[check.check_id] = check
            yield None
    for name, check in sorted(found.items()):
        yield name, agent_check_json(wanted.local.latest(check))


def service(wanted: AgentQuery, catalog: CatalogReader) -> Response:
    """Return one service with its content hash."""
    service = wanted.scope.service(catalog, wanted.name)
    if service is None or not _is_own(service):
        raise ApiError(404, f"unknown service ID: {wanted.name}")
    document = agent_service_json(service)
    digest = service_digest(document)
    head = b"X-Consul-Contenthash: %b\r\n" % digest.encode()
    return json_response(document | {"ContentHash": digest}, head=head)


def hash_differs(wanted: AgentQuery, known: str, catalog: CatalogReader) -> bool:
    """Whether the service is gone or its content hash differs from ``known``."""
    service = wanted.scope.service(catalog, wanted.name)
    return service is None or service_digest(agent_service_json(service)) != known


def service_digest(document: Any) -> str:
    """Return a content hash of 16 hex digits. The values differ from Consul's."""
    return f"{zlib.crc32(dump_json(document)):08x}{zlib.adler32(dump_json(document)):08x}"


def _checks_of(
    wanted: AgentQuery, catalog: CatalogReader, node: str, service_id: str = ""
) -> list[Check]:
    """Return the checks of a service, or else those of the node, with their latest results."""
    stored = catalog.checks_of(node, service_id)
    return [wanted.local.latest(one) for one in stored if not is_membership_check(one.check_id)]


def _worst(found: set[str]) -> str:
    return next((status for status in _WORST if status in found), PASSING)


def _state(service: Service, checks: list[Check]) -> dict[str, Any]:
    """Describe a service with the worst status among its own checks and its node's."""
    found = {_MAINTENANCE if check.type == _MAINTENANCE else check.status for check in checks}
    return {
        "AggregatedStatus": _worst(found),
        "Service": agent_service_json(service),
        "Checks": [agent_check_json(check) for check in checks],
    }


def health_of_id(wanted: AgentQuery, catalog: CatalogReader) -> Response:
    """Read the aggregated health of a local service by ID."""
    if not wanted.name:
        raise ApiError(500, "Bad request: Missing serviceID")
    service = wanted.scope.service(catalog, wanted.name)
    if service is None:
        missing = dump_json({"AggregatedStatus": CRITICAL, "Service": None, "Checks": None})
        return _health_response(wanted, f"ServiceId {wanted.name} not found", missing)
    own = _checks_of(wanted, catalog, service.node, service.service_id)
    state = _state(service, own + _checks_of(wanted, catalog, service.node))
    return _health_response(wanted, state["AggregatedStatus"], dump_json(state))


def health_of_name(wanted: AgentQuery, _catalog: CatalogReader) -> Listing:
    """Read the aggregated health of the local services with a name."""
    if not wanted.name:
        raise ApiError(500, "Bad request: Missing service Name")
    return Listing(
        _HealthOfName(wanted), lambda listed: _health_response(wanted, listed.summary, listed.body)
    )


class _HealthOfName(NamedTuple):
    """The list query for ``health_of_name``. Its result has no index, and its summary is the worst
    status.
    """

    wanted: AgentQuery

    def data_version(self, store: ReadableStore) -> DataVersion:
        return store.data_version

    def begin(self, view: View, _bytes_max: int) -> tuple[Body, Steps[int]]:
        """Ignore the size limit, because a load balancer would treat that error as a failed check."""
        body = Body(sys.maxsize, PRETTY_ARRAY if self.wanted.pretty else ARRAY, "")
        return body, self._steps(view.catalog(), body)

    def _steps(self, catalog: CatalogReader, body: Body) -> Steps[int]:
        query = self.wanted
        found: set[str] = set()
        for node in query.scope.nodes:
            of_node = _checks_of(query, catalog, node)
            for service in catalog.each_service_named(node, query.name):
                if service is not None and query.scope.has(catalog, service):
                    own = _checks_of(query, catalog, node, service.service_id)
                    state = _state(service, own + of_node)
                    found.add(state["AggregatedStatus"])
                    if not query.as_text:
                        body.add(dump_json(state))
                yield
        body.summary = _worst(found) if found else f"ServiceName {query.name} Not Found"
        return 0


def _health_response(wanted: AgentQuery, reason: str, document: bytes) -> Response:
    """Map the worst check status to an HTTP status for load balancers. Any other reason gives 404."""
    status = _STATUS.get(reason, 404)
    head = b"X-Consul-Reason: %b\r\n" % reason.encode("latin-1", "replace").translate(None, b"\r\n")
    if status in {429, 503}:
        head += error_head(ErrorCode.UNHEALTHY)
    if wanted.as_text:
        return Response(status, VARY + TEXT_TYPE + head, reason.encode())
    return Response(status, VARY + JSON_TYPE + head, document)
