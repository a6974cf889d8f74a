"""Directs a request to the agent API at the node that holds its service or check, or explains the miss."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.common.net.addresses import canonical_ip
from kvnode.common.net.api_error import ApiError
from kvnode.errors import BadRequest
from kvnode.server.api.http.messages import VARY, Response, warning_head
from kvnode.server.api.http.operations import Listing, Read, Request, WatchCondition, Write
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.core.acl.filtered_store import (
    has_permission,
    require_permissions,
    unfiltered_catalog,
)
from kvnode.server.core.catalog import advice
from kvnode.server.core.catalog.findings import Finding
from kvnode.server.core.catalog.ownership import Addressee, Ownership, Scope, reason_to_stay
from kvnode.server.core.catalog.targets import Target, service_of
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, check_command
from kvnode.server.core.store.commands.catalog import Deregister, UpdateCheck
from kvnode.server.core.store.commands.cluster_node import read_front_nodes
from kvnode.server.core.store.commands.handover import TakeBack
from kvnode.server.core.store.commands.permissions import read_permission
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.commands.shared_ids import (
    failed_checks,
    has_renamed,
    is_earlier,
    may_run,
)
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, Service, fold
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result, Value
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade

Outcome = Response | Write | Read | Listing

DONE: Final = Response(200, VARY)


class RecordChange(NamedTuple):
    """A request that changes an existing service or check."""

    request: Request
    target: Target
    command_for: Callable[[str, str], Command]
    """Builds the command from the record's node and ID."""
    respond: Callable[[Value], Response]
    """Builds the response from the command's result."""
    may_fall_back: bool = True
    """Whether an ID that the addressed node lacks names the cluster's record."""


class AgentRequests:
    """The reads and writes that the routes for services, checks and sessions share."""

    def __init__(self, replica: ReplicaFacade, ownership: Ownership) -> None:
        self._replica = replica
        self.ownership = ownership
        self._written = 0
        """The index of the latest registration through this node."""

    def scope(self, request: Request) -> Scope:
        """Return the scope that the request's ``Host`` header selects."""
        return self.ownership.scope(request.headers.get("Host", ""))

    def scope_of_node(self, request: Request, node: str) -> Scope | None:
        """Return the scope of a node that a request names, or None if it cannot be the client's agent."""
        scope = self.scope(request)
        is_receiver = fold(node) == fold(scope.node)
        if not scope.is_cluster:
            return scope if is_receiver else None
        # Clients take the name from /v1/agent/self, which any of the servers may have sent.
        if is_receiver or fold(node) in map(fold, read_front_nodes(self._replica.store.engine.get)):
            return Scope(node, Addressee.NODE)
        return None

    def target(self, request: Request, kind: type[Service | Check], record_id: str) -> Target:
        """Return the target that an ID in a request stands for."""
        return Target(kind, record_id, self.scope(request), _address_of(request))

    def sender(self, request: Request) -> str:
        """Return the ``sender`` field for a command."""
        return _address_of(request)

    def with_creator(self, request: Request, command: SessionCreate, node: str) -> SessionCreate:
        """Name the client and the receiving node. ``permit`` adds the token."""
        return command._replace(via=node, address=canonical_ip(request.address))

    def report(self, finding: Finding) -> str:
        """Record a finding, and return it as a warning for the client that caused it."""
        self.ownership.findings.note(finding)
        return finding.message()

    # -- reads ----------------------------------------------------------------------------------------

    def read(
        self,
        request: Request,
        respond: Callable[[ReadableStore], Outcome],
        watch: WatchCondition | None = None,
    ) -> Read:
        """Read a state that includes all earlier writes to the request's address."""
        read = self.current if self.scope(request).is_cluster else self.local
        return read(request.options, respond, watch)

    def current(
        self,
        options: QueryOptions,
        respond: Callable[[ReadableStore], Outcome],
        watch: WatchCondition | None = None,
    ) -> Read:
        """Read a state that includes the writes through all nodes, or the local one without a leader."""
        if self._replica.isolation.is_isolated:
            return self.local(options, respond, watch)
        return Read(options.fresh(), lambda store, *_: respond(store), watch)

    def local(
        self,
        options: QueryOptions,
        respond: Callable[[ReadableStore], Outcome],
        watch: WatchCondition | None = None,
    ) -> Read:
        """Read the local state, without a leader, once it includes all writes through this node."""
        # A stale read would fail on a new node, although its applications can wait until it has joined.
        consistency = Consistency.DEFAULT if self._replica.is_new else Consistency.STALE
        local = options._replace(consistency=consistency, max_stale_ms=0)
        return Read(local, partial(self._read_when_current, respond), watch)

    def _read_when_current(
        self, respond: Callable[[ReadableStore], Outcome],
        store: ReadableStore, _view: ReadView, options: QueryOptions,
    ) -> Outcome:  # fmt: skip
        if store.data_index < self._written and options.consistency is Consistency.STALE:
            return confirmed(options, respond)
        return respond(store)

    # -- misses ---------------------------------------------------------------------------------------

    def fallback(self, target: Target) -> Service | Check | None:
        """Return ``Target.fallback``. Call it only during a ``confirmed`` read."""
        return target.fallback(self._replica.store.catalog(), self._replica.removals)

    def explain_miss(self, request: Request, target: Target, store: ReadableStore) -> str:
        """Return the warning for an ID that is held outside the request's scope, and count the miss.

        The warning is empty unless the token may read that record, and it never names the record's node.
        """
        catalog = unfiltered_catalog(store)
        if target.in_scope(catalog) is not None:
            return ""
        record = target.on_other_server(catalog) or target.in_cluster(catalog)
        if record is None or not has_permission(store, read_permission(record)):
            return ""
        if record.node == CLUSTER_NODE:
            return advice.NOT_APPLIED_TO_CLUSTER
        if target.scope.is_cluster:
            checks = catalog.checks_of(record.node, record.service_id)
            if isinstance(record, Check) and not record.service_id:
                checks = [record]
            reason = reason_to_stay(service_of(catalog, record), checks)
            return self.report(advice.held_by_one_server(record, reason))
        finding = self.ownership.finding_for_miss(request.headers.get("Host", ""), target.sender)
        return advice.HELD_ELSEWHERE if finding is None else self.report(finding)

    # -- writes ---------------------------------------------------------------------------------------

    def write(
        self,
        command: Command,
        respond: Callable[[Value], Response] = lambda _value: DONE,
        warning: str = "",
        if_missed: Callable[[], Read] | None = None,
    ) -> Write:
        """Return the operation for a catalog command, and record its index for later local reads.

        ``if_missed`` continues the request if the command finds nothing to act on. The caller must have
        passed the client's input to ``check_names``.
        """

        def written(result: Result) -> Response | Read:
            self._written = max(self._written, result.index)
            if if_missed is not None and result.value is False:
                return if_missed()
            return with_warning(respond(result.value), warning)

        return Write(command, written, rejection_head=warning_head(warning))

    def apply(self, change: RecordChange) -> Write | Read:
        """Apply a change on the node that holds its target.

        Raises:
            ApiError: A name contains a NUL or an unpaired surrogate.
        """
        target = change.target
        options = change.request.options
        command = change.command_for(target.scope.node, target.record_id)
        check_names(command)
        if target.scope.addressee is Addressee.HOST and isinstance(command, UpdateCheck):
            explain = partial(self.local, options, partial(self._explain_failure, change))
            return self.write(command, change.respond, if_missed=explain)
        return self.local(options, partial(self._plan_locally, change))

    def _explain_failure(self, change: RecordChange, store: ReadableStore) -> Response:
        warning = self.explain_miss(change.request, change.target, store)
        return with_warning(change.respond(False), warning)

    def _plan_locally(self, change: RecordChange, store: ReadableStore) -> Outcome:
        """Write immediately in the usual case. Any other needs a state that is known to be current."""
        target = change.target
        catalog = unfiltered_catalog(store)
        record = target.in_scope(catalog)
        again = partial(confirmed, change.request.options, partial(self._plan, change))
        if record is None or _is_shared(record) or self.successor(target, record):
            return again()
        if record.node == CLUSTER_NODE and not target.scope.is_cluster:
            return Write(TakeBack(target.scope.node, record.service_id), lambda _result: again())
        # The handover may move the target before this write is applied.
        command = change.command_for(record.node, target.record_id)
        return self.write(command, change.respond, if_missed=again)

    def _plan(self, change: RecordChange, store: ReadableStore) -> Outcome:
        target = change.target
        catalog = unfiltered_catalog(store)
        record = target.in_scope(catalog)
        warning = ""
        if record is None and change.may_fall_back:
            record = self.fallback(target)
            warning = advice.APPLIED_TO_CLUSTER
        if record is None:
            node = CLUSTER_NODE if target.scope.is_cluster else target.scope.node
            warning = self.explain_miss(change.request, target, store)
            return self.write(change.command_for(node, target.record_id), change.respond, warning)
        record_id = record.check_id if isinstance(record, Check) else id_for(target, record)
        command = change.command_for(record.node, record_id)
        if successor := self.successor(target, record):
            self._authorize(command, store)
            if isinstance(command, UpdateCheck) and self._may_register_again(successor):
                return change.respond(False)  # clients register again if their check is unknown
            return self.ignore_displaced(successor)
        if isinstance(record, Check) and target.is_ambiguous(catalog, record):
            self._authorize(command, store)
            if isinstance(command, Deregister):  # without its check, the instance would be passing
                return with_warning(DONE, advice.CHECK_KEPT)
            if has_renamed(self._replica.store.engine, record):
                warning = self.report(advice.shared_check_id(record))
        return self.write(command, change.respond, warning)

    def _may_register_again(self, successor: Service) -> bool:
        """Whether a displaced client can take its ID back without removing a live instance."""
        catalog = self._replica.store.catalog()
        return may_run(catalog, successor) or bool(failed_checks(catalog, successor))

    def _authorize(self, command: Command, store: ReadableStore) -> None:
        permissions = DECLARATIONS[type(command)].permissions
        assert permissions is not None, "clients may send the catalog's commands"
        require_permissions(store, permissions(command, self._replica.store.engine))

    def successor(self, target: Target, record: Service | Check) -> Service | None:
        """Return the instance of a record if it has displaced the sender's, and otherwise None."""
        if record.node != CLUSTER_NODE:
            return None
        service = service_of(self._replica.store.catalog(), record)
        return service if service is not None and target.sender in service.displaced else None

    def ignore_displaced(self, successor: Service) -> Response:
        """Respond to a displaced client. An error would make it register again and take the ID back."""
        remedy = self.report(advice.shared_service_id(successor))
        return with_warning(DONE, f"{advice.DISPLACED}; {remedy}")


def _address_of(request: Request) -> str:
    return canonical_ip(request.address) or "unknown"


def _is_shared(record: Service | Check) -> bool:
    return bool(record.shared_id) if isinstance(record, Check) else is_earlier(record)


def id_for(target: Target, service: Service) -> str:
    """Return the stored ID of an earlier instance, and otherwise the ID as the client has spelled it."""
    return service.service_id if is_earlier(service) else target.record_id


def confirmed(options: QueryOptions, respond: Callable[[ReadableStore], Outcome]) -> Read:
    """Read a state that includes every acknowledged write. It fails without a leader."""
    return Read(options.fresh(), lambda store, *_: respond(store))


def check_names(command: Command) -> None:
    """Raise ``ApiError`` if a name in a command contains a NUL or an unpaired surrogate."""
    try:
        check_command(command)
    except BadRequest as error:
        raise ApiError(400, "Invalid name or number in the registration") from error


def id_in_path(request: Request) -> str:
    """Return the ID or name at the end of the path, without replacing invalid bytes."""
    return request.rest.decode("utf-8", "surrogateescape")


def with_warning(response: Response, warning: str) -> Response:
    """Add a warning to a response, unless it is empty."""
    if not warning:
        return response
    return Response(response.status, response.head + warning_head(warning), response.body)
