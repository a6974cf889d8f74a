"""Catalog queries, and the indexes that they report.

As in Consul's state store, a read reports the index of its table or service. For a service without
instances, it reports the index at which any service last lost its last instance, or else the index of
the tables.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import islice
from typing import NamedTuple

from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CLUSTER_NODE,
    EXTINCTION_INDEX,
    MEMBER_CHECK,
    NODE_INDEX,
    SERVICE_INDEX,
    AnyRecord,
    Check,
    Node,
    Record,
    Service,
    check_key,
    decode_check,
    decode_node,
    decode_service,
    fold,
    folded_id,
    node_key,
    service_key,
)
from kvnode.server.core.store.encoding.records import (
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    INDEXES,
    NODES,
    SERVICES,
    decode_tombstone,
    find,
    key_range,
)
from kvnode.server.core.store.engine import Row, RowSource

EachRow = Callable[[bytes, bytes], Iterator[Row | None]]
"""Yields the rows of a range, fetching a few at a time (see ``View.each_row``)."""


class Instance(NamedTuple):
    """A service instance with its node and, if requested, its health checks."""

    node: Node
    service: Service
    checks: tuple[Check, ...]
    """The node's checks, followed by the service's checks."""


class CatalogReader:
    """Read access to the catalog. It is cheap to create and caches nothing.

    The ``each_`` methods are for long reads. The caller may yield to the event loop between two items,
    and receives None for each hidden or missing row.
    """

    __slots__ = ("_each_row", "_source")

    def __init__(self, source: RowSource, each_row: EachRow | None = None) -> None:
        """Read from ``source``. Without ``each_row``, a query fetches all its rows when it starts."""
        self._source = source
        self._each_row = each_row

    # -- single records -----------------------------------------------------------------------------

    def record(self, wanted: AnyRecord) -> Record | None:
        """Return the stored record with the same name or ID as ``wanted``, or None."""
        match wanted.one:
            case Node() as node:
                return self.node(node.name)
            case Service() as service:
                return self.service(service.node, service.service_id)
            case Check() as check:
                return self.check(check.node, check.check_id)

    def node(self, name: str) -> Node | None:
        """Return a node, or None."""
        raw = node_key(name)
        record = self._source.get(raw)
        return None if record is None else decode_node(raw, record)

    def service(self, node: str, service_id: str) -> Service | None:
        """Return a service of a node, or None."""
        raw = service_key(node, service_id)
        record = self._source.get(raw)
        return None if record is None else decode_service(raw, record)

    def check(self, node: str, check_id: str) -> Check | None:
        """Return a check of a node, or None."""
        raw = check_key(node, check_id)
        record = self._source.get(raw)
        return None if record is None else decode_check(raw, record)

    def claimed_by(self, service: Service) -> Service | None:
        """Return the cluster's instance that registering a service on a member would replace, or None."""
        shared = self.service(CLUSTER_NODE, service.service_id)
        if shared is None or service.via_cluster or fold(shared.former_node) == fold(service.node):
            return shared
        return None

    def _get[T](self, raw: bytes, decode: Callable[[bytes, bytes], T]) -> T | None:
        return find(self._source.get, raw, decode)

    # -- lists --------------------------------------------------------------------------------------

    def nodes(self) -> list[Node]:
        """Return all nodes, ordered by name."""
        return list(filter(None, self.each_node()))

    def each_node(self) -> Iterator[Node | None]:
        """Yield all nodes, ordered by name."""
        return self._decoded(NODES, b"", decode_node)

    def nodes_with(self, ids: Iterable[str]) -> list[Node]:
        """Return the nodes with one of these IDs, ignoring case, ordered by name. No others are decoded."""
        wanted = set(map(fold, ids))
        with closing(self._source.scan(*key_range(NODES, b""))) as rows:
            found = [row for row in rows if folded_id(row[1]) in wanted]
        return [decode_node(*row) for row in sorted(found)]

    def nodes_after(self, after: Node | None, limit: int) -> list[Node]:
        """Return a page of nodes. ``after`` is the last node of the previous page."""
        last = b"" if after is None else node_key(after.name)
        return [decode_node(*row) for row in self._page(NODES, b"", last, limit)]

    def services(self, node: str | None = None) -> Iterator[Service]:
        """Yield the services of one node or of all nodes, ordered by node and ID."""
        return filter(None, self.each_service(node))

    def each_service(self, node: str | None = None) -> Iterator[Service | None]:
        """Like ``services``, but yield None for each hidden row."""
        return self._decoded(SERVICES, _under(node), decode_service)

    def each_service_named(self, node: str | None, name: str) -> Iterator[Service | None]:
        """Yield the instances of the named service on one node or on all nodes, ordered by node and ID."""
        begin = len(BY_NAME + fold(name)) + 1
        for row in self._rows(BY_NAME, fold(name) + b"\0" + _under(node)):
            yield None if row is None else self._get(SERVICES + row[0][begin:], decode_service)

    def checks(self, node: str | None = None) -> Iterator[Check]:
        """Yield the checks of one node or of all nodes, ordered by node and ID."""
        return filter(None, self.each_check(node))

    def each_check(self, node: str | None = None) -> Iterator[Check | None]:
        """Like ``checks``, but yield None for each hidden row."""
        return self._decoded(CHECKS, _under(node), decode_check)

    def checks_after(self, after: Check | None, limit: int, node: str | None = None) -> list[Check]:
        """Return a page of checks. ``after`` is the last check of the previous page."""
        last = b"" if after is None else check_key(after.node, after.check_id)
        return [decode_check(*row) for row in self._page(CHECKS, _under(node), last, limit)]

    def _page(self, table: bytes, prefix: bytes, last: bytes, limit: int) -> list[Row]:
        start, stop = key_range(table, prefix)
        with closing(self._source.scan(last + b"\0" if last else start, stop)) as rows:
            return list(islice(rows, limit))

    def _decoded[T](
        self, table: bytes, prefix: bytes, decode: Callable[[bytes, bytes], T]
    ) -> Iterator[T | None]:
        for row in self._rows(table, prefix):
            yield None if row is None else decode(*row)

    def _rows(self, table: bytes, prefix: bytes) -> Iterator[Row | None]:
        start, stop = key_range(table, prefix)
        if self._each_row is not None:
            return self._each_row(start, stop)
        return iter(sorted(self._source.scan(start, stop)))  # a batch scan is not sorted

    def checks_of(self, node: str, service_id: str) -> list[Check]:
        """Return the checks of a service, or of the node if ``service_id`` is empty, ordered by ID.

        A node's checks are only those that its services inherit (``affects_services``).
        """
        if not service_id and fold(node) == fold(CLUSTER_NODE):
            health = self.check(node, MEMBER_CHECK)
            return [] if health is None else [health]
        ids = self.rest(BY_SERVICE, fold(node, service_id) + b"\0")
        raws = [CHECKS + fold(node) + b"\0" + check_id for check_id in ids]
        found = [self._get(raw, decode_check) for raw in raws]
        return [check for check in found if check is not None]

    def each_check_of_service(self, name: str) -> Iterator[Check | None]:
        """Yield the checks of every instance of a service, ordered by node and ID."""
        node = ""
        of_node: list[Check] = []
        for instance in self.each_instance(name):
            yield None
            if instance is None:
                continue
            if instance.node.name != node:
                yield from sorted(of_node, key=_check_id)
                node, of_node = instance.node.name, []
            of_node += self.checks_of(node, instance.service.service_id)
        yield from sorted(of_node, key=_check_id)

    def instances(self, name: str, *, checks: bool = False) -> list[Instance]:
        """Return the instances of a service, ordered by node and ID."""
        return list(filter(None, self.each_instance(name, checks=checks)))

    def each_instance(self, name: str, *, checks: bool = False) -> Iterator[Instance | None]:
        """Yield the instances of a service, ordered by node and ID."""
        prefix = fold(name) + b"\0"
        begin = len(BY_NAME) + len(prefix)
        folded, node = b"", None
        of_node: list[Check] = []
        for row in self._rows(BY_NAME, prefix):
            suffix = b"" if row is None else row[0][begin:]
            service = self._get(SERVICES + suffix, decode_service)
            if service is not None and suffix.partition(b"\0")[0] != folded:
                folded, node = suffix.partition(b"\0")[0], self.node(service.node)
                of_node = self.checks_of(service.node, "") if checks else []
            if service is None or node is None:
                yield None
                continue
            own = self.checks_of(service.node, service.service_id) if checks else ()
            yield Instance(node, service, (*of_node, *own))

    def instance(self, name: str, suffix: bytes, *, checks: bool) -> Instance | None:
        """Return the service whose raw key ends with ``suffix``, if it is an instance of the named
        service.
        """
        service = self._get(SERVICES + suffix, decode_service)
        if service is None or fold(service.name) != fold(name):
            return None
        node = self.node(service.node)
        if node is None or not checks:
            return None if node is None else Instance(node, service, ())
        own = self.checks_of(service.node, service.service_id)
        return Instance(node, service, (*self.checks_of(service.node, ""), *own))

    def rest(self, table: bytes, prefix: bytes) -> list[bytes]:
        """Return the sorted key suffixes of the rows under a prefix in a derived table."""
        start, stop = key_range(table, prefix)
        return sorted(raw[len(start) :] for raw, _ in self._source.scan(start, stop))

    # -- indexes ------------------------------------------------------------------------------------

    def index(self, *names: str) -> int:
        """Return the highest of the named indexes, or 0 if none has been set."""
        found = [self._get(INDEXES + fold(name), decode_tombstone) for name in names]
        return max((index for index in found if index is not None), default=0)

    def newest_index(self) -> int:
        """Return the index of the last change to any node, service or check.

        The index of a single service is not a substitute, because it does not advance when a check
        moves to another service.
        """
        return self.index(NODE_INDEX, SERVICE_INDEX, CHECK_INDEX)

    def service_index(self, name: str, *, checks: bool = False) -> int:
        """Return the index of a read of the instances of a service, with or without their checks."""
        found = 0 if self._has_instances(name) else self.index(EXTINCTION_INDEX)
        found = found or self.index(f"service.{name}")
        if found:
            return found
        tables = (NODE_INDEX, SERVICE_INDEX, CHECK_INDEX)
        return self.index(*(tables if checks else tables[:2]))

    def own_service_index(self, name: str) -> int:
        """Return ``service_index`` if it changes only with this service, and otherwise 0."""
        return self.index(f"service.{name}") if self._has_instances(name) else 0

    def _has_instances(self, name: str) -> bool:
        with closing(self._source.scan(*key_range(BY_NAME, fold(name) + b"\0"))) as rows:
            return next(rows, None) is not None


def _check_id(check: Check) -> bytes:
    return fold(check.check_id)


def _under(node: str | None) -> bytes:
    return b"" if node is None else fold(node) + b"\0"
