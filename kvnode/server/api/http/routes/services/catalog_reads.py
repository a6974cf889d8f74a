"""Catalog reads: ``/v1/catalog/…`` and ``/v1/health/…``.

As in Consul, each kind of read has its own index to block on. For example, a query for a service wakes
only on changes to its instances and to the checks and nodes that they depend on.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_text import FALSE, TRUE
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.catalog_lists import CatalogList, Encoding, encode_item
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.listing.list_builder import ListQuery, ListResult
from kvnode.server.api.http.listing.service_names import InstanceCriteria, service_names_query
from kvnode.server.api.http.messages import JSON_TYPE, Response, json_response
from kvnode.server.api.http.operations import (
    CATALOG_WATCHES,
    Listing,
    Read,
    ReadResult,
    Request,
    WatchCondition,
)
from kvnode.server.api.http.parameters import BLOCKING, BOOLEAN, FILTER, FLAG, PRETTY, Parameter
from kvnode.server.api.http.query_options import QueryOptions, size_of
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Route, data_route
from kvnode.server.core.acl.filtered_store import unaudited_authorizer
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog.filter_fields import CHECK, HEALTH, INSTANCE, NODE, SERVICE, Field
from kvnode.server.core.catalog.filters import Filter, parse_filter
from kvnode.server.core.catalog.serializers import (
    Json,
    as_reported,
    check_json,
    health_json,
    instance_json,
    node_json,
    service_json,
)
from kvnode.server.core.store.catalog_reads import CatalogReader, Instance
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CRITICAL,
    EXTINCTION_INDEX,
    MEMBER_LOST,
    NODE_INDEX,
    PASSING,
    SERVICE_INDEX,
    WARNING,
    Check,
    Node,
    decode_check,
    decode_node,
    fold,
)
from kvnode.server.core.store.encoding.records import CHECKS, NODES
from kvnode.server.core.store.lists.service_names import ServiceNames
from kvnode.server.core.store.lists.sources import Instances, Records
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import Consistency, ReadView


class CatalogQuery(NamedTuple):
    """The parameters of one catalog request."""

    name: str
    """The node, service or check state in the path, or empty if the route takes none."""
    datacenter: str
    passing: bool
    tags: tuple[str, ...]
    """The required service tags, in lower case."""
    node_meta: tuple[tuple[str, str], ...]
    """The required node metadata."""
    near: bytes
    """The folded name of the node whose items are listed first; empty for the usual order."""
    expression: str
    """The text of ``matches``, which identifies it in cache keys."""
    matches: Filter | None
    """The filter expression, which is applied to each item of the response."""

    def takes(self, node: Node | None) -> bool:
        """Whether a node has the requested metadata."""
        return not self.node_meta or (node is not None and set(self.node_meta) <= set(node.meta))

    def takes_instance(self, instance: Instance) -> bool:
        """Whether an instance has the requested node metadata, tags and health."""
        return (
            self.takes(instance.node)
            and (not self.tags or set(self.tags) <= {tag.lower() for tag in instance.service.tags})
            and (not self.passing or all(check.status == PASSING for check in instance.checks))
        )

    def encoding(self, document: Callable[[Any, CatalogQuery], Json | None]) -> Encoding:
        """Return the encoding of a cached list. Requests that differ in filter or order share the list."""
        criteria = self._replace(near=b"", expression="", matches=None)
        return Encoding(document, criteria, criteria != self)


Scan = Callable[[CatalogReader, CatalogQuery], Items]
Selection = Instances | Records | ServiceNames | Scan
"""A list whose items are cached, or a function that reads all items again after each change."""


class CatalogRead(NamedTuple):
    """The declaration of one catalog read and its route."""

    path: str
    """The route's path. If it ends with a slash, a name follows it in the request."""
    summary: str
    select: Callable[[CatalogQuery], Selection]
    item: Field
    """The schema that filter expressions are evaluated against."""
    index_of: Callable[[CatalogReader, CatalogQuery], int]
    watch: Callable[[CatalogQuery], bytes]
    """Returns the name of the index to watch, or an empty name to watch all."""
    parameters: tuple[Parameter, ...]
    """The route's parameters. If they include ``_CACHED``, the response may come from this node's local
    state. Replication keeps that up to date, like the cache of a Consul agent, so ``Cache-Control`` is
    ignored, as it is there.
    """
    missing: str = ""
    """The kind of name in the path, for the error message if it is missing."""
    rejects: frozenset[str] = frozenset()
    """See ``Route.rejects``."""
    version: str = "catalog_version"
    """The property of the store that changes with the rows of a ``Scan``."""


# -- the reads ------------------------------------------------------------------------------------


def _scan(read: Scan) -> Callable[[CatalogQuery], Selection]:
    return lambda _wanted: read


def _nodes(wanted: CatalogQuery) -> Selection:
    return Records(NODES, decode_node, encode_item, wanted.encoding(_node_document))


def _node_document(node: Node, wanted: CatalogQuery) -> Json | None:
    return node_json(node, wanted.datacenter) if wanted.takes(node) else None


def _services(wanted: CatalogQuery) -> Selection:
    criteria = InstanceCriteria(
        wanted.datacenter, wanted.node_meta, wanted.expression, wanted.matches
    )
    return ServiceNames(criteria if _selects_by_node(wanted) else None)


def _service(wanted: CatalogQuery) -> Selection:
    return Instances(wanted.name, False, encode_item, wanted.encoding(_instance_document))


def _instance_document(instance: Instance, wanted: CatalogQuery) -> Json | None:
    return instance_json(instance, wanted.datacenter) if wanted.takes_instance(instance) else None


def _health_service(wanted: CatalogQuery) -> Selection:
    return Instances(wanted.name, True, encode_item, wanted.encoding(_health_document))


def _health_document(instance: Instance, wanted: CatalogQuery) -> Json | None:
    return health_json(instance, wanted.datacenter) if wanted.takes_instance(instance) else None


def _node(catalog: CatalogReader, wanted: CatalogQuery) -> Items:
    node = catalog.node(wanted.name)
    if node is None:
        return Items((), around=lambda _services: None)
    node_document = node_json(node, wanted.datacenter)
    services = (
        None if service is None else (service.service_id, service_json(service))
        for service in catalog.each_service(node.name)
    )
    return Items(
        services, named=True, around=lambda services: {"Node": node_document, "Services": services}
    )


def _node_services(catalog: CatalogReader, wanted: CatalogQuery) -> Items:
    node = catalog.node(wanted.name)
    if node is None:
        return Items((), around=lambda _services: {"Node": None, "Services": None})
    node_document = node_json(node, wanted.datacenter)
    services = (
        None if service is None else service_json(service)
        for service in catalog.each_service(node.name)
    )
    return Items(
        services, around=lambda services: {"Node": node_document, "Services": services or None}
    )


def _checks(catalog: CatalogReader, wanted: CatalogQuery, checks: Iterable[Check | None]) -> Items:
    def matches(check: Check) -> bool:
        return not wanted.node_meta or wanted.takes(catalog.node(check.node))

    return Items(check_json(check) if check and matches(check) else None for check in checks)


def _health_node(wanted: CatalogQuery) -> Selection:
    encoding = wanted._replace(name=_ANY_STATE).encoding(_check_document)
    return Records(CHECKS + fold(wanted.name) + b"\0", decode_check, encode_item, encoding)


def _check_document(check: Check, wanted: CatalogQuery) -> Json | None:
    check = as_reported(check)
    return check_json(check) if wanted.name in (_ANY_STATE, check.status) else None


def _health_checks(catalog: CatalogReader, wanted: CatalogQuery) -> Items:
    return _checks(catalog, wanted, catalog.each_check_of_service(wanted.name))


def _health_state(wanted: CatalogQuery) -> Selection:
    if wanted.node_meta:
        return _health_state_by_meta
    # The check of a lost member is reported as critical, whatever its status; see ``as_reported``.
    strings = {CRITICAL: (CRITICAL, MEMBER_LOST), WARNING: (WARNING,)}.get(wanted.name, ())
    return Records(CHECKS, decode_check, encode_item, wanted.encoding(_check_document), strings)


def _health_state_by_meta(catalog: CatalogReader, wanted: CatalogQuery) -> Items:
    found = (check and as_reported(check) for check in catalog.each_check())
    if wanted.name != _ANY_STATE:
        found = (check if check and check.status == wanted.name else None for check in found)
    return _checks(catalog, wanted, found)


def _nothing(_catalog: CatalogReader, _wanted: CatalogQuery) -> Items:
    """Return no items, because kvnode has no service mesh."""
    return Items(())


def _of(*tables: str) -> Callable[[CatalogReader, CatalogQuery], int]:
    return lambda catalog, _wanted: catalog.index(*tables)


def _selects_by_node(wanted: CatalogQuery) -> bool:
    """Whether the list of service names depends on the nodes. A filter can refer to their fields."""
    return bool(wanted.node_meta or wanted.expression)


def _services_index(catalog: CatalogReader, wanted: CatalogQuery) -> int:
    if _selects_by_node(wanted):
        return catalog.index(NODE_INDEX, SERVICE_INDEX)
    return catalog.index(SERVICE_INDEX)


def _service_index(catalog: CatalogReader, wanted: CatalogQuery) -> int:
    return catalog.service_index(wanted.name)


def _health_index(catalog: CatalogReader, wanted: CatalogQuery) -> int:
    return catalog.service_index(wanted.name, checks=True)


def _absent_index(catalog: CatalogReader, _wanted: CatalogQuery) -> int:
    """Return the index of a query for a service that does not exist."""
    return catalog.index(EXTINCTION_INDEX) or catalog.index(NODE_INDEX, SERVICE_INDEX)


def _state_index(catalog: CatalogReader, query: CatalogQuery) -> int:
    return catalog.index(CHECK_INDEX, NODE_INDEX) if query.node_meta else catalog.index(CHECK_INDEX)


def _checks_index(catalog: CatalogReader, wanted: CatalogQuery) -> int:
    """An instance that is renamed takes its checks to another service, although no check is written."""
    if of_service := catalog.index(f"service.{wanted.name}"):
        return max(of_service, catalog.index(CHECK_INDEX))
    return catalog.newest_index() if wanted.node_meta else catalog.index(SERVICE_INDEX, CHECK_INDEX)


def _on(name: str) -> Callable[[CatalogQuery], bytes]:
    key = fold(name)
    return lambda wanted: b"" if wanted.node_meta else key


def _on_services(wanted: CatalogQuery) -> bytes:
    return b"" if _selects_by_node(wanted) else fold(SERVICE_INDEX)


def _on_service(wanted: CatalogQuery) -> bytes:
    return fold(f"service.{wanted.name}")


def _on_any(_wanted: CatalogQuery) -> bytes:
    return b""


_ANY_STATE: Final = "any"
_NODE, _SERVICE = "node name", "service name"
_CACHED: Final = Parameter(
    "cached",
    "Read this node's local state. The Age header gives the seconds since it last heard from the leader.",
    FLAG,
)
_PASSING: Final = Parameter("passing", "Only instances whose checks are all passing.", BOOLEAN)
_TAG: Final = Parameter("tag", "Only instances with this tag (case-insensitive). May be repeated.")
_META: Final = Parameter("node-meta", "Only nodes with this metadata (key:value). May be repeated.")
_NEAR: Final = Parameter(
    "near",
    "List this node first; `_agent` is the node that responds. The others are not sorted by distance.",
)
_PEER: Final = Parameter("peer", "Only entries imported from this cluster peer. There are none.")
_ANY: Final = (FILTER, _PEER, *BLOCKING)
_NODES: Final = (_META, _NEAR, *_ANY)
_INSTANCES: Final = (_TAG, *_NODES)

KINDS: Final = (
    CatalogRead("/v1/catalog/nodes", "List the nodes",
         _nodes, NODE, _of(NODE_INDEX), _on(NODE_INDEX), _NODES),
    CatalogRead("/v1/catalog/services", "List the service names with their tags",
         _services, INSTANCE, _services_index, _on_services,
         (_META, *_ANY, _CACHED)),
    CatalogRead("/v1/catalog/service/", "List a service's instances",
         _service, INSTANCE, _service_index, _on_service, (*_INSTANCES, _CACHED), _SERVICE),
    CatalogRead("/v1/catalog/connect/", "List mesh-capable instances (always empty)",
         _scan(_nothing), INSTANCE, _absent_index, _on_any, _INSTANCES, _SERVICE),
    CatalogRead("/v1/catalog/node/", "Read a node with its services",
         _scan(_node), SERVICE, _of(NODE_INDEX, SERVICE_INDEX), _on_any, _ANY, _NODE,
         version="services_version"),
    CatalogRead("/v1/catalog/node-services/", "Read a node with a list of its services",
         _scan(_node_services), SERVICE, _of(NODE_INDEX, SERVICE_INDEX), _on_any, _ANY, _NODE,
         version="services_version"),
    CatalogRead("/v1/health/node/", "List a node's checks",
         _health_node, CHECK, _of(CHECK_INDEX), _on(CHECK_INDEX), _ANY, _NODE),
    CatalogRead("/v1/health/checks/", "List the checks of a service",
         _scan(_health_checks), CHECK, _checks_index, _on_any, _NODES, _SERVICE),
    CatalogRead("/v1/health/state/", "List the checks in a state",
         _health_state, CHECK, _state_index, _on(CHECK_INDEX), _NODES, "check state"),
    CatalogRead("/v1/health/service/", "List a service's instances with their checks",
         _health_service, HEALTH, _health_index, _on_service, (_PASSING, *_INSTANCES, _CACHED),
         _SERVICE, frozenset({"sameness-group", "sg"})),
    CatalogRead("/v1/health/connect/", "List mesh-capable instances with their checks (always empty)",
         _scan(_nothing), HEALTH, _absent_index, _on_any, (_PASSING, *_INSTANCES), _SERVICE),
)  # fmt: skip


# -- handlers -------------------------------------------------------------------------------------


_READ_BYTES: Final = 2000
"""The memory of a read operation without a filter."""


class CatalogRoutes:
    """The handlers for catalog and health reads."""

    def __init__(self, settings: HttpSettings) -> None:
        self._datacenter = settings.datacenter
        self._node_name = settings.node_name

    def routes(self) -> tuple[Route, ...]:
        """Return the catalog and health routes."""
        get = partial(data_route, "GET")
        routes = [get("/v1/catalog/datacenters", self.datacenters, (PRETTY,), needs=no_permission)]
        for kind in KINDS:
            route = get(kind.path, partial(self.read, kind), kind.parameters, rejects=kind.rejects)
            routes.append(route._replace(summary=kind.summary, is_verbatim=True))
        return tuple(routes)

    def datacenters(self, request: Request) -> Response:
        """List the datacenters. There is always exactly one."""
        request.options.validated()
        return json_response([self._datacenter])

    def read(self, kind: CatalogRead, request: Request) -> Read:
        """Return the read operation of a catalog request."""
        options, name = request.options.validated(), request.rest
        if kind.missing and not name:
            raise ApiError(400, f"Missing {kind.missing}")
        expression = FILTER.text(options) or ""
        matches = parse_filter(expression, kind.item) if expression else None
        if _PEER.text(options):  # there is no cluster peering, so nothing is imported
            name, expression, matches = _NO_SUCH_NAME, _NO_MATCH, lambda _item: False
        if _is_cached(kind, options):
            options = options._replace(consistency=Consistency.STALE, effective=b"stale")
        passing = _PASSING.text(options) if kind.select is _health_service else None
        if passing and passing not in TRUE | FALSE:
            raise ApiError(400, "Invalid value for ?passing")
        near = (_NEAR.text(options) or "") if _NEAR in kind.parameters else ""
        query = CatalogQuery(
            name.decode("utf-8", "surrogateescape"),
            self._datacenter,
            passing is not None and passing not in FALSE,
            tuple([tag.lower() for tag in options.values.get("tag", ()) if tag]),
            tuple([_meta_pair(item) for item in options.values.get("node-meta", ()) if item]),
            fold(self._node_name if near == "_agent" else near),
            expression,
            matches,
        )
        watch = None
        if options.index:
            key = kind.watch(query)
            has_changed = partial(_has_changed, kind, query, options.index)
            watch = WatchCondition(CATALOG_WATCHES, key, not key, has_changed, recheck=True)
        listing = Listing(_list_query(kind, query, options), _respond)
        # The memory of a compiled filter is unknown.
        size = 0 if expression else _READ_BYTES + 8 * len(name) + size_of(options)
        build = partial(_with_age, listing) if _is_cached(kind, options) else lambda *_: listing
        return Read(options, build, watch, reusable_bytes=size)


def _list_query(kind: CatalogRead, wanted: CatalogQuery, options: QueryOptions) -> ListQuery:
    selection = kind.select(wanted)
    question = (kind.path, wanted[:-1])
    if isinstance(selection, ServiceNames):
        return service_names_query(
            selection, lambda catalog: kind.index_of(catalog, wanted), pretty=options.pretty
        )
    if isinstance(selection, (Instances, Records)):
        describe = partial(_describe, kind, wanted, isinstance(selection, Instances))
        return CatalogList(selection, question, describe, _passes(wanted), pretty=options.pretty)
    read = partial(_read, kind, selection, wanted)
    return Document(question, read, options.pretty, attrgetter(kind.version))


def _has_changed(
    kind: CatalogRead, wanted: CatalogQuery, seen: int, store: ReadableStore, _: object
) -> bool:
    """The read's index is computed once per state of the store, and shared by all waiting queries."""
    key = (kind.path, wanted.name, wanted.node_meta, bool(wanted.expression))
    index: int | None = store.cache.find(store.data_version, key)
    if index is None:
        index = kind.index_of(store.catalog(), wanted)
        store.cache.keep(store.data_version, key, index, 0)
    return index > seen


def _with_age(
    listing: Listing, _store: ReadableStore, view: ReadView, options: QueryOptions
) -> Listing:
    """Add the headers of a ``?cached`` read, unless it had to be repeated with fresh data."""
    if options.consistency is not Consistency.STALE:
        return listing
    head = JSON_TYPE + b"X-Cache: HIT\r\nAge: %d\r\n" % (view.last_contact_ms // 1000)
    return Listing(listing.wanted, partial(_respond, head=head))


def _respond(listed: ListResult, head: bytes = JSON_TYPE) -> ReadResult:
    # The header is not X-Kvnode-Denied, for which released clients raise an error about keys. Names in
    # rules are case-sensitive and lookups are not, so the list may have items despite the summary.
    if listed.summary and listed.body in (b"[]", b"[]\n"):
        head += b"X-Kvnode-Lacks: %b\r\n" % listed.summary.encode()
    return ReadResult(listed.index, listed.body, head)


def _lacking_permission(view: View, service: str) -> str:
    """Name the missing permission that hides all possible instances of a service, by the rules alone."""
    rules = unaudited_authorizer(view)
    if rules is None:
        return ""
    if not rules.allows("service", Access.READ, service.encode(errors="surrogateescape")):
        return "service:read"
    return "" if rules.allows_any("node", Access.READ) else "node:read"


def _describe(
    kind: CatalogRead, wanted: CatalogQuery, is_service: bool, view: View
) -> tuple[int, str]:
    summary = _lacking_permission(view, wanted.name) if is_service else ""
    return kind.index_of(view.catalog(), wanted), summary


def _read(kind: CatalogRead, scan: Scan, wanted: CatalogQuery, view: View) -> tuple[int, Items]:
    catalog = view.catalog()
    items = scan(catalog, wanted)
    if passes := _passes(wanted):
        parts = [scan(catalog, wanted).kept(matches).each for matches in passes]
        items = items._replace(each=chain(*parts))
    return kind.index_of(catalog, wanted), items


def _passes(wanted: CatalogQuery) -> tuple[Filter, ...]:
    """Return one filter for each pass over the items. Two passes put ``near`` first without a long step."""
    near, matches = wanted.near, wanted.matches
    if not near:
        return () if matches is None else (matches,)
    return (
        lambda item: _node_of(item) == near and (matches is None or matches(item)),
        lambda item: _node_of(item) != near and (matches is None or matches(item)),
    )


def _node_of(item: dict[str, Any]) -> bytes:
    """Return the folded node name of a node, an instance or a check in its JSON form."""
    node = item["Node"]
    return fold(node if isinstance(node, str) else node["Node"])


def _is_cached(kind: CatalogRead, options: QueryOptions) -> bool:
    return _CACHED in kind.parameters and _CACHED.is_given(options)


_NO_SUCH_NAME: Final = b"\0"
"""A name that no node, service or check state can have."""
_NO_MATCH: Final = "("
"""The cache key of the filter that rejects every item. Its invalid syntax prevents collisions."""


def _meta_pair(item: str) -> tuple[str, str]:
    key, _, value = item.partition(":")
    return key, value
