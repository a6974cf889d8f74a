"""Executes the operation that a route handler returns, and builds the response.

The fast path calls ``Runner.dispatch``, which works with callbacks and normally creates no task or future.
``Runner.run`` does the same as a coroutine.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.fair_budget import FairBudget
from kvnode.common.scheduling.steps import Steps
from kvnode.errors import BadRequest, KvnodeError, PermissionDenied
from kvnode.server.api.auth.audit import ANONYMOUS_CALLER, Caller
from kvnode.server.api.auth.enforcer import OBSERVATION_S, AccessControl, enforced
from kvnode.server.api.auth.revocation import Revocations
from kvnode.server.api.auth.users import identity_of
from kvnode.server.api.http import errors, idempotency
from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES
from kvnode.server.api.http.blocking import BlockingQuery, BlockingQueryManager, Cancellable
from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.context import HttpSettings, SaveRegistration
from kvnode.server.api.http.filtered_watch import filtered_watch
from kvnode.server.api.http.guarded_streams import while_allowed
from kvnode.server.api.http.idempotency import Stamp
from kvnode.server.api.http.large_results import DeferredRead, write_within_budget
from kvnode.server.api.http.listing.key_lists import UNREADABLE, KeyListQuery
from kvnode.server.api.http.listing.list_builder import ListBuilder, ListResult
from kvnode.server.api.http.messages import VARY, Respond, Response
from kvnode.server.api.http.operations import (
    Listing,
    Operation,
    Read,
    ReadResult,
    ReplicaCall,
    Request,
    Write,
    caller_of,
)
from kvnode.server.api.http.paired_writes import PairedResponse
from kvnode.server.api.http.parameters import DC, IDEMPOTENCY_KEY
from kvnode.server.api.http.query_options import (
    LOCAL,
    QueryOptions,
    namespace_error,
    parse_options,
    reject_namespace,
)
from kvnode.server.api.http.queued_acquire import QueuedAcquire
from kvnode.server.api.http.route_permissions import (
    OPERATOR_WRITE,
    data_permissions_only,
    no_permission,
)
from kvnode.server.api.http.router import HandlerResult, Route, RouteMatch
from kvnode.server.api.http.unimplemented_options import IF_MATCH, IF_NONE_MATCH
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import require_permissions, unreadable_prefix
from kvnode.server.core.acl.permissions import Permission, visible
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.acl import RULES_CHANGED
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Refused, TxnOutcome
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.server.replication.replica.futures import value_or_raise, wait_for

_STALE: Final = Consistency.STALE


def read_head(index: int, view: ReadView, options: QueryOptions, more: bytes = b"") -> bytes:
    """Build the headers of a read response, followed by ``more``. An index of 0 is reported as 1."""
    known_leader = b"true" if view.known_leader else b"false"
    return (  # mypyc optimizes only a literal format string
        b"%bX-Consul-Index: %d\r\nX-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n"
        b"X-Consul-Effective-Consistency: %b\r\nX-Consul-Query-Backend: blocking-query\r\n%b"
        % (VARY, index or 1, known_leader, view.last_contact_ms, options.effective, more)
    )


class Runner:
    """Runs operations on one replica."""

    def __init__(
        self,
        replica: ReplicaFacade,
        lists: ListBuilder,
        blocking: BlockingQueryManager,
        settings: HttpSettings,
        access: AccessControl | None = None,
        revocations: Revocations | None = None,
        memory: FairBudget | None = None,
        save_registration: SaveRegistration | None = None,
        count_as_read: Callable[[Caller], None] | None = None,
    ) -> None:
        self._replica = replica
        self._save_registration = save_registration
        self._count_as_read = count_as_read or (lambda _caller: None)
        self._lists = lists
        self._blocking = blocking
        self._settings = settings
        self._access = access
        """None if ACLs are disabled for good. Otherwise they can be enabled during a request."""
        self._revocations = revocations
        self._memory = memory or FairBudget(settings.pending_bytes_max)
        self._long_responses = WorkQueue(settings.list_budget_s)

    def store_of(self, secret: str, address: str) -> Callable[[], ReadableStore]:
        """Return the value of ``Request.store`` for a token at an address."""
        return lambda: self._store(secret, address)

    def client_of(self, caller: Caller) -> str:
        """Return the name under which a caller shares the node: its token, or else its address."""
        return identity_of(self._access, caller.secret) or caller.address

    def dispatch(
        self, found: RouteMatch, request: Request, respond: Respond
    ) -> BlockingQuery | asyncio.Task[Response | Stream] | None:
        """Authorize a request, call its route's handler, and start the operation.

        Args:
            found: The route that matched. It retains a reusable read, for ``repeat``.
            request: The complete request.
            respond: Receives the response, possibly during this call, unless a task is returned.

        Returns:
            The handle of a blocking query (see ``start``), the task of a request that takes several steps,
            or None.

        Raises:
            ApiError: The request is invalid.
            KvnodeError: The request failed.
        """
        route, access = found.route, self._access
        _check_namespace(route, request)
        if access is not None and (
            _awaits_restrictions(access, route)
            or self._try_authorize(access, route, request) is not None
        ):
            return asyncio.create_task(self.run(route, request))
        operation = self._call_handler(route, request)
        if isinstance(operation, Response):
            respond(operation)
            return None
        if not isinstance(operation, (Read, Write, ReplicaCall)):
            task: asyncio.Task[Response | Stream] = asyncio.create_task(operation)
            if access is not None:
                task.add_done_callback(partial(self._audit_task, route, request))
            return task
        if isinstance(operation, Write) and (
            operation.large_result is not None or operation.queue_s is not None
        ):
            return asyncio.create_task(self._wait_for(operation, route, request))
        caller = caller_of(request)
        stamp = None if request.method == "GET" else self._stamp(route, request)
        if isinstance(operation, Read) and operation.watch is None:
            if operation.reusable_bytes:
                found.read = operation
            self._read_soon(operation, respond, caller)
            return None
        return self.start(operation, respond, stamp, caller)

    def repeat(self, read: Read, respond: Respond, caller: Caller) -> bool:
        """Start the read of an earlier request again. Return False if ``dispatch`` must be called instead.

        Only routes that declare no permissions have reusable reads, and the store authorizes their data.
        """
        if self._access is not None and not self._access.is_known:
            return False
        self._read_soon(read, respond, caller)
        return True

    def _read_soon(self, read: Read, respond: Respond, caller: Caller) -> None:
        """Start a read that does not block. If it need not wait, it completes during this call."""
        consistency = read.options.consistency
        view = self._replica.read_now(consistency)
        if view is None:
            self._replica.read(consistency, self._read_callback(read, respond, caller))
        else:
            self._read(read, respond, caller, view, None)

    async def run(self, route: Route, request: Request) -> Response | Stream:
        """Authorize a request, call its route's handler, and wait for the response.

        Raises:
            ApiError: The request is invalid.
            KvnodeError: The request failed.
        """
        _check_namespace(route, request)
        await self.authorize(route, request)
        operation = self._call_handler(route, request)
        response: Response | Stream
        if isinstance(operation, Response):
            response = operation
        elif isinstance(operation, (Read, Write, ReplicaCall)):
            response = await self._wait_for(operation, route, request)
        else:
            try:
                response = await operation
            except PermissionDenied as denied:
                self._audit_denial(route, request, denied)
                raise
        return self._guarded(response, route, request) if isinstance(response, Stream) else response

    def _call_handler(self, route: Route, request: Request) -> HandlerResult:
        """Call the handler of an authorized request."""
        try:
            operation = route.handler(request)
        except PermissionDenied as denied:
            self._audit_denial(route, request, denied)
            raise
        is_guarded = self._access is not None and route.needs is not data_permissions_only
        if is_guarded and isinstance(operation, Read):
            operation = self._reauthorized(route, request, operation)
        # Errors of the handler take precedence, as in Consul.
        if "dc" in parse_options(request.query).values and DC in route.parameters:
            try:
                request.options.check_datacenter(self._settings.datacenter)
            except ApiError:
                if isinstance(operation, Coroutine):
                    operation.close()  # it was never started
                raise
        return operation

    def _audit_denial(self, route: Route, request: Request, denied: PermissionDenied) -> None:
        # A login logs its own failure.
        access = enforced(self._access)
        if access is not None and route.needs is not no_permission:
            access.refused(request.caller, denied)

    def _audit_task(
        self, route: Route, request: Request, task: asyncio.Task[Response | Stream]
    ) -> None:
        if not task.cancelled() and isinstance(error := task.exception(), PermissionDenied):
            self._audit_denial(route, request, error)

    def _stamp(self, route: Route, request: Request) -> Stamp | None:
        """Return the stamp for the request's ``Idempotency-Key``, if it has one and the route takes it."""
        key = request.headers.get(idempotency.HEADER)
        if key is None or IDEMPOTENCY_KEY not in route.parameters:
            return None
        query = request.query
        for name in (IF_MATCH, IF_NONE_MATCH):  # a condition makes it a different request
            if request.headers.get(name) == "*":
                query += b" " + name.encode()
        return idempotency.make_stamp(
            key, request.method, request.path, query, request.body, self._settings
        )

    def _guarded(self, stream: Stream, route: Route, request: Request) -> Stream:
        """End an endless stream when its token loses a permission that the route or the stream declares.

        A route that declares none, such as the change feed, authorizes each read of the store instead.
        """
        access, revocations = self._access, self._revocations
        if access is None or revocations is None or route.needs is None or not stream.endless:
            return stream
        needs = tuple(route.needs(request, self._replica.store)) + stream.needs
        if not needs:
            return stream
        chunks = while_allowed(stream.chunks, access, revocations, request.caller, needs)
        return stream._replace(chunks=chunks)

    async def _wait_for(self, operation: Operation, route: Route, request: Request) -> Response:
        stamp = self._stamp(route, request)
        if isinstance(operation, Write) and operation.large_result is not None:
            start = partial(self.start, stamp=stamp, caller=request.caller)
            client = self.client_of(request.caller)
            return await write_within_budget(
                self._memory, client, operation, start, is_idempotent=stamp is not None
            )
        if isinstance(operation, Write) and operation.queue_s is not None:
            run = partial(self._complete, stamp, request.caller)
            client = self.client_of(request.caller)
            recount = partial(self._count_as_read, request.caller)
            return await QueuedAcquire(self._replica, run, operation, client, recount).respond()
        return await self._complete(stamp, request.caller, operation, asyncio.Future())

    async def _complete(
        self,
        stamp: Stamp | None,
        caller: Caller,
        operation: Operation,
        future: asyncio.Future[Response],
    ) -> Response:
        """Run an operation until it completes the future, or the caller does."""

        def respond(response: Response) -> None:
            if not future.done():  # the client may have disconnected
                future.set_result(response)

        query = self.start(operation, respond, stamp, caller)
        try:
            return await future
        finally:
            if query is not None:
                self.cancel(query)

    def _store(self, secret: str, address: str) -> ReadableStore:
        """Return the store, filtered by the current ACLs of a token."""
        return self._replica.store if self._access is None else self._access.store(secret, address)

    async def authorize(self, route: Route, request: Request, *, is_audited: bool = True) -> None:
        """Check that the caller has the permissions that a route declares in addition to those for its
        data. A preliminary check turns ``is_audited`` off, so that the request is logged as granted once.

        Raises:
            PermissionDenied: A permission is missing, or the route has no ``needs``.
            StaleAcls: The read is stale, and the node's ACLs have not been confirmed for too long.
            NoLeader: This node does not know its cluster's restrictions yet.
        """
        access = self._access
        if access is None:
            return
        if _awaits_restrictions(access, route):
            # An agent that has caught up knows them. A stale read does not wait for an election.
            is_stale = parse_options(request.query).consistency is _STALE
            await wait_for(partial(self._replica.read, _STALE if is_stale else Consistency.DEFAULT))
            access.require_known()
            access.require_no_certificate()
        catch_up = self._try_authorize(access, route, request, is_audited=is_audited)
        if catch_up is not None:
            await wait_for(catch_up)
            self._try_authorize(access, route, request, is_audited=is_audited, is_caught_up=True)

    def _try_authorize(
        self, access: AccessControl, route: Route, request: Request,
        *, is_audited: bool = True, is_caught_up: bool = False,
    ) -> Callable[[Done[ReadView]], None] | None:  # fmt: skip
        """Authorize a request with this node's ACLs, or return the read that must first update them.

        ``is_caught_up`` means that this read has completed, so that a denial is final and is raised.
        """
        needs = route.needs
        if needs is no_permission or not access.is_enabled:
            return None
        if needs is None:
            raise PermissionDenied
        if not is_caught_up:
            is_stale = parse_options(request.query).consistency is _STALE
            is_old = is_stale and not access.is_current(request.secret)
            # The data of a cluster without a quorum must remain recoverable. The snapshot holds nothing
            # that was written after the token's deletion, because both are in the same log.
            if is_old and not (route.is_recovery and access.is_management(request.secret)):
                return access.freshness.confirm
            if needs is OPERATOR_WRITE:  # the leader does not check the token again
                return partial(self._replica.read, Consistency.CONSISTENT)
        if needs is data_permissions_only:
            return None
        caller = caller_of(request)
        try:
            access.check(caller, needs(request, self._replica.store), is_audited=is_audited)
        except PermissionDenied as denied:
            if not is_caught_up:  # this node's ACLs may be out of date
                return partial(self._replica.read, Consistency.CONSISTENT)
            access.refused(caller, denied)
            raise
        return None

    def _reauthorized(self, route: Route, request: Request, read: Read) -> Read:
        """Wrap a read so that it is authorized again when it runs, because only then are the ACLs up to
        date.

        An ACL change that has to be retried is authorized again as well.
        """
        guarded = partial(self._read_if_allowed, route, request, read)
        return Read(read.options, guarded, read.watch, read.v1)

    def _read_if_allowed(
        self,
        route: Route,
        request: Request,
        read: Read,
        store: ReadableStore,
        view: ReadView,
        options: QueryOptions,
    ) -> Any:
        assert route.needs is not None, "a route without needs is denied earlier"
        access = enforced(self._access)
        if access is not None:
            require_permissions(store, route.needs(request, self._replica.store))
        result = read.build_response(store, view, options)
        if isinstance(result, Write) and result.retry is not None:
            if access is not None and route.needs is no_permission:  # bootstrap and logout
                action = route.path.rpartition("/")[2]
                access.audit.performed(request.caller, access.accessor(request.secret), action)
            retry = self._reauthorized(route, request, read)
            return Write(result.command, result.build_response, result.v1, retry)
        return result

    def start(
        self,
        operation: Operation,
        respond: Respond,
        stamp: Stamp | None = None,
        caller: Caller = ANONYMOUS_CALLER,
    ) -> BlockingQuery | None:
        """Start an operation. ``respond`` is called exactly once, in a later event-loop iteration.

        ``stamp`` makes a write idempotent. ``caller`` is the origin of the request.

        Returns:
            The handle of a blocking query, otherwise None. Pass it to ``cancel`` if the client
            disconnects; ``respond`` is then not called.
        """
        access = enforced(self._access)
        if isinstance(operation, Read):
            watch = operation.watch
            if watch is not None:
                if access is not None:
                    watch = filtered_watch(access, caller, watch)
                response = Cancellable(respond)
                done = self._read_callback(operation, response.send, caller)
                query = self._blocking.start(
                    operation.options,
                    watch,
                    done,
                    caller.secret,
                    self.client_of(caller),
                    OBSERVATION_S if access is not None and access.warns else None,
                )
                query.response = response
                return query
            self._replica.read(
                operation.options.consistency, self._read_callback(operation, respond, caller)
            )
        elif isinstance(operation, Write):
            if operation.companion is None:
                self._start_write(operation, respond, stamp, caller)
            else:
                pair = PairedResponse(respond)
                self._start_write(operation, pair.of_main, stamp, caller)
                self._start_write(operation.companion, pair.of_companion, None, caller)
        else:
            operation.call(self._replica, self._result_callback(operation, respond, caller))
        return None

    def _start_write(
        self, write: Write, respond: Respond, stamp: Stamp | None, caller: Caller
    ) -> None:
        access = enforced(self._access)
        command = write.command if stamp is None else stamp(write.command)
        if access is not None and write.retry is None:
            self._write(access, caller, write, command, respond)
        elif access is not None:
            access.propose(caller, command, self._result_callback(write, respond, caller))
        else:
            self._replica.write(command, self._result_callback(write, respond, caller))

    def _write(
        self, access: AccessControl, caller: Caller, write: Write, command: Command, respond: Respond,
        *, is_caught_up: bool = False,
    ) -> None:  # fmt: skip
        """Authorize a command and replicate it. Retry if the ACLs change before it is applied.

        ``is_caught_up`` means that this node's ACLs are up to date, so that a denial is final.
        """
        retry = partial(self._write_again, access, caller, write, command, respond)
        try:
            permitted, authorizer = access.permit(caller, command, is_caught_up=is_caught_up)
        except PermissionDenied as denied:
            if not is_caught_up:
                self._replica.read(Consistency.CONSISTENT, retry)
            elif (result := access.result_if_absent(caller.secret, command)) is not None:
                self._done(write, respond, caller, result, None)
            else:
                access.refused(caller, denied)
                respond(errors.error_response(denied, v1=write.v1, write=True))
            return
        except BadRequest as error:
            respond(errors.error_response(error, v1=write.v1, write=True))
            return
        done = self._result_callback(write, respond, caller)
        access.propose(caller, permitted, partial(self._written, authorizer, retry, done))

    def _write_again(
        self, access: AccessControl, caller: Caller, write: Write, command: Command, respond: Respond,
        _view: ReadView | None, error: KvnodeError | None,
    ) -> None:  # fmt: skip
        if error is not None:
            respond(errors.error_response(error, v1=write.v1, write=False))
        else:
            self._write(access, caller, write, command, respond, is_caught_up=True)

    def _written(
        self, authorizer: Authorizer, again: Done[ReadView], done: Done[Any],
        result: Any, error: KvnodeError | None,
    ) -> None:  # fmt: skip
        if error is None:
            value = result.value
            if isinstance(value, Refused) and value.reason == RULES_CHANGED:
                self._replica.read(Consistency.CONSISTENT, again)
                return
            if isinstance(value, TxnOutcome):
                result = result._replace(value=visible(authorizer, value))
        done(result, error)

    def cancel(self, parked: BlockingQuery) -> None:
        """Cancel a blocking query whose client has disconnected. Calling this twice is harmless."""
        self._blocking.cancel(parked)

    # -- callbacks of the replica, which must not raise -----------------------------------------------

    def _read_callback(self, read: Read, respond: Respond, caller: Caller) -> Done[ReadView]:
        return lambda view, error: self._read(read, respond, caller, view, error)

    def _result_callback(
        self, operation: Write | ReplicaCall, respond: Respond, caller: Caller
    ) -> Done[Any]:
        return lambda value, error: self._done(operation, respond, caller, value, error)

    def _read(
        self,
        read: Read,
        respond: Respond,
        caller: Caller,
        view: ReadView | None,
        error: KvnodeError | None,
    ) -> None:
        """Perform a read. The replica guarantees the requested consistency only during this callback."""
        options = read.options
        try:
            if view is None:
                view = value_or_raise(view, error)
            access = enforced(self._access)
            if access is not None and _is_stale(options) and not access.is_current(caller.secret):
                access.freshness.confirm(self._read_callback(read, respond, caller))
                return
            if 0 < options.max_stale_ms < view.last_contact_ms:
                # The local state is too old, so repeat the read with default consistency.
                self.start(read.fresh(), respond, None, caller)
                return
            store = self._store(caller.secret, caller.address)
            result = read.build_response(store, view, options)
            if isinstance(result, ReadResult):
                response = _read_response(read, view, result)
            elif isinstance(result, Listing):
                if (
                    access is not None
                    and access.restrictions.acl_enable_key_list_policy
                    and isinstance(result.wanted, KeyListQuery)
                ):
                    require_permissions(
                        store, [Permission("key", Access.LIST, result.wanted.prefix)]
                    )
                cached = self._lists.find(result.store or store, result.wanted)
                if cached is None:
                    self._build(read, result, view, respond, caller, store)
                    return
                response = self._listed(read, result, view, caller, cached, None)
            elif isinstance(result, Response):
                response = result
            elif isinstance(result, (Read, Write, ReplicaCall)):
                self.start(result, respond, None, caller)
                return
            else:
                self._long_responses.begin(self._preparing(result, read, respond, caller))
                return
        except PermissionDenied as denied:
            if options.consistency in (_STALE, Consistency.LOCAL):  # the ACLs may be out of date
                self.start(read.fresh(), respond, None, caller)
                return
            if self._access is not None:
                self._access.refused(caller, denied)
            response = errors.error_response(denied, v1=read.v1, write=False)
        except Exception as failure:  # noqa: BLE001  # any error becomes the response
            response = errors.error_response(failure, v1=read.v1, write=False)
        self._send(read, respond, caller, response)

    def _preparing(
        self, steps: Steps[Operation | Response], read: Read, respond: Respond, caller: Caller
    ) -> Steps[None]:
        """Prepare an operation or a response in steps, and start or send it."""
        try:
            result = yield from steps
            if isinstance(result, Response):
                self._send(read, respond, caller, result)
            else:
                self.start(result, respond, None, caller)
        except Exception as failure:  # noqa: BLE001  # any error becomes the response
            respond(errors.error_response(failure, v1=read.v1, write=False))

    def _send(self, read: Read, respond: Respond, caller: Caller, response: Response) -> None:
        """Respond to a read, or repeat it later if there is no memory for its response."""
        size, memory = len(response.body), self._memory
        if (
            size <= LARGE_RESPONSE_BYTES
            or isinstance(respond, DeferredRead)
            or memory.has_capacity(size)
        ):
            respond(response)
            return
        again = Read(read.options, read.build_response, None, read.v1)
        repeat = partial(self.start, again, caller=caller)
        DeferredRead(memory, self.client_of(caller), size, repeat, respond, v1=read.v1)

    def _build(
        self, read: Read, listing: Listing, view: ReadView, respond: Respond, caller: Caller,
        store: ReadableStore,
    ) -> None:  # fmt: skip
        self._lists.build(
            listing.store or store,
            listing.wanted,
            lambda listed, error: self._send(
                read, respond, caller, self._listed(read, listing, view, caller, listed, error)
            ),
            self.store_of(caller.secret, caller.address) if listing.store is None else None,
        )

    def _listed(
        self, read: Read, listing: Listing, view: ReadView, caller: Caller,
        listed: ListResult | None, error: Exception | None,
    ) -> Response:  # fmt: skip
        access, wanted = self._access, listing.wanted
        if access is not None and isinstance(error, PermissionDenied):
            access.refused(caller, error)
        elif (
            access and listed and listed.summary == UNREADABLE and isinstance(wanted, KeyListQuery)
        ):
            access.refused(caller, unreadable_prefix(wanted.prefix))
        try:
            if listed is None:
                listed = value_or_raise(listed, error)
            result = listing.build_response(listed)
            response = (
                _read_response(read, view, result) if isinstance(result, ReadResult) else result
            )
        except Exception as failure:  # noqa: BLE001
            response = errors.error_response(failure, v1=read.v1, write=False)
        return response

    def _done(
        self,
        operation: Write | ReplicaCall,
        respond: Respond,
        caller: Caller,
        value: Any,
        error: KvnodeError | None,
    ) -> None:
        writes = isinstance(operation, Write) or operation.writes
        try:
            if error is not None:
                response = errors.error_response(error, v1=operation.v1, write=writes)
            elif isinstance(operation, Write) and isinstance(value.value, Refused):
                if operation.retry is not None:
                    self.start(operation.retry, respond, None, caller)
                    return
                response = errors.rejected_write_response(
                    value.value, operation.command, v1=operation.v1
                )
                head = response.head + operation.rejection_head
                response = Response(response.status, head, response.body)
            else:
                built = operation.build_response(value)
                if isinstance(built, Read):
                    self.start(built, respond, None, caller)
                    return
                if not isinstance(built, Response):
                    self._long_responses.begin(_respond_in_steps(built, operation.v1, respond))
                    return
                save = self._save_registration
                if save is not None and isinstance(operation, Write):
                    command = operation.command
                    if type(command) is Register or type(command) is Deregister:
                        save(command, value.index, partial(respond, built))
                        return
                response = built
        except Exception as failure:  # noqa: BLE001
            response = errors.error_response(failure, v1=operation.v1, write=writes)
        respond(response)


def _awaits_restrictions(access: AccessControl, route: Route) -> bool:
    return not access.is_known and not route.before_acls


def _check_namespace(route: Route, request: Request) -> None:
    """Reject a request that selects a namespace or a partition other than the default."""
    if route.namespaced:
        reject_namespace(request.headers)
        options = parse_options(request.query)
        if options.enterprise and (error := namespace_error(options.values, allowed="default")):
            raise ApiError(400, error)


def _respond_in_steps(steps: Steps[Response], v1: bool, respond: Respond) -> Steps[None]:
    """Build a large response to a write in steps."""
    try:
        response = yield from steps
    except Exception as failure:  # noqa: BLE001
        response = errors.error_response(failure, v1=v1, write=True)
    respond(response)


def _is_stale(options: QueryOptions) -> bool:
    """Whether the client requested a stale read. Reads of the agent's own state do not count."""
    return options.effective == b"stale" and options is not LOCAL


def _read_response(read: Read, view: ReadView, found: ReadResult) -> Response:
    """Build the response to a read, with Consul's read headers if the route is under ``/v1``."""
    head = read_head(found.index, view, read.options, found.head) if read.v1 else found.head
    return Response(found.status, head, found.body)
