"""Read and write operations for ACL objects (tokens, policies and so on), shared by their routes.

Changes use optimistic concurrency. A change is validated against this node's rows after a consistent
read, and takes effect only if no row has changed since (``store.commands.acl``). Otherwise it is
validated again.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple

import structlog

from kvnode.common import limits
from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.steps import Job, Steps, finish, run_slice
from kvnode.errors import Reason
from kvnode.server.api.auth.enforcer import AccessControl, enforced
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.messages import Response, dump_json, json_response
from kvnode.server.api.http.operations import (
    CATALOG_WATCHES,
    QUERIES,
    Listing,
    Read,
    ReadResult,
    Request,
    WatchCondition,
    Write,
)
from kvnode.server.api.http.parameters import FLAG, WRITING, Number, Parameter
from kvnode.server.api.http.query_options import NO_OPTIONS, QueryOptions
from kvnode.server.api.http.route_permissions import ACL_WRITE
from kvnode.server.api.http.routes.access.acl_requests import stamp
from kvnode.server.core.acl import sizes
from kvnode.server.core.acl.advice import literal_warning, overlap_warning
from kvnode.server.core.acl.errors import acl_not_found
from kvnode.server.core.acl.filtered_store import require_permissions
from kvnode.server.core.acl.lookup import binding_rule_ids, each_login_token, read_rules
from kvnode.server.core.acl.models import (
    KINDS,
    SECRET,
    AuthMethod,
    BindingRule,
    Policy,
    Role,
    Template,
    Token,
    from_row,
    hashed,
    put,
)
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.core.store.cluster_time import SECOND
from kvnode.server.core.store.commands.acl import (
    ACL_INDEX,
    AclPut,
    AclRow,
    AclWrite,
    read_acl_index,
    read_acl_row,
    read_acl_rows,
    read_query_index,
)
from kvnode.server.core.store.encoding.records import Meta
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Refused, Result
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import catch_up, wait_for

_LOG = structlog.get_logger("kvnode.http")


_EXPIRY_SCAN_TOKENS: Final = 100
"""The number of tokens that are checked for expiry whenever a token is created."""
_ROWS_PER_STEP: Final = 16
"""The number of rows that a sliced change scans between two checks for conflicts."""
_SLICED_TRIES_MAX: Final = 5
"""After this many conflicts, a change is planned in a single iteration. Otherwise continuous logins
could prevent an auth method from ever being deleted.
"""
_KEEP_MANAGEMENT: Final = Parameter(
    "keep-management", "Fail with 409 if no token could manage the ACLs afterwards.", FLAG
)
_IF_INDEX: Final = Number("if-index", "Fail with 409 unless the ACL object has this ModifyIndex.")
CHANGING: Final = (*WRITING, _KEEP_MANAGEMENT, _IF_INDEX)
"""The parameters of a route that can take permissions from a token."""
_LOCKOUT: Final = "this would leave no token that can manage the ACLs; nothing was changed"


class AclChange(NamedTuple):
    """The rows that a request writes and removes."""

    puts: Sequence[AclPut]
    removals: Sequence[tuple[str, str]]
    document: Callable[[int], Any]
    """Builds the response, a JSON value or a ``Response``, from the index at which the change was
    applied.
    """

    def command(self, as_of: int) -> AclWrite:
        """Return a command that applies the change unless a row has changed after index ``as_of``."""
        return AclWrite(as_of, tuple(self.puts), tuple(self.removals))

    def build_response(self, result: Result) -> Response:
        """Build the response to the applied change."""
        return self.response_at(result.index)

    def response_at(self, index: int) -> Response:
        """Build the response to the change, which was applied at ``index``."""
        document = self.document(index)
        return document if isinstance(document, Response) else json_response(document)


AclPlan = Callable[[IndexedRows], AclChange]
"""Validates a request against the current rows, and returns its change."""
SlicedAclPlan = Callable[[IndexedRows], AclChange | Steps[AclChange]]
"""An ``AclPlan`` that may instead return steps, one per row. No scan may stay open between two steps."""


class AclRows:
    """Unfiltered access to the ACL rows. The routes are responsible for authorization."""

    def __init__(
        self,
        replica: ReplicaFacade,
        access: AccessControl | None,
        *,
        are_queries: bool = False,
    ) -> None:
        """Prepared queries have their own index, and they also end with their sessions."""
        self._read_index = read_query_index if are_queries else read_acl_index
        self._are_queries = are_queries
        self._access = access
        self._replica = replica
        self._in_thread = asyncio.Lock()
        """Allows one threaded job at a time, because each thread competes with the event loop for the
        GIL.
        """

    def read[V](
        self,
        request: Request,
        find: Callable[[IndexedRows], V | None],
        show: Callable[[IndexedRows, V], Any],
        missing: ApiError | None = None,
    ) -> Read:
        """Respond with one object as JSON. If it does not exist, raise ``missing``, or else deny access."""
        options = request.options.validated()

        def respond(*_: object) -> ReadResult:
            source = self._replica.store.acl_rows
            found = find(source)
            if found is None:
                raise missing or acl_not_found()
            return ReadResult(self._current_index(), dump_json(show(source, found)))

        return Read(options, respond, self._watch(options))

    def list(
        self, request: Request, question: Hashable, each: Callable[[View], Iterator[Any]]
    ) -> Read:
        """Respond with an array. ``each`` yields the items, and None for a row that is left out."""
        return self.list_by_viewer(request, question, lambda _store, view: each(view))

    def list_by_viewer(
        self,
        request: Request,
        question: Hashable,
        each: Callable[[ReadableStore, View], Iterator[Any]],
    ) -> Read:
        """Like ``list``, but ``each`` also gets the caller's store, whose rules are part of the cache key."""
        options = request.options.validated()

        def respond(store: ReadableStore, *_: object) -> Listing:
            document = Document(
                (question, store.viewer),
                lambda view: (self._reported_index(view.get, view.meta), Items(each(store, view))),
                options.pretty,
            )
            return Listing(document, store=self._replica.store)

        return Read(options, respond, self._watch(options))

    def _reported_index(self, get: Callable[[bytes], bytes | None], meta: Meta) -> int:
        """Return the index of a read. No row records the end of a query's session."""
        return max(self._read_index(get), meta.session_index if self._are_queries else 0)

    def _current_index(self) -> int:
        store = self._replica.store
        return self._reported_index(store.acl_rows.get, store.meta)

    def _watch(self, options: QueryOptions) -> WatchCondition | None:
        def has_changed(*_: object) -> bool:
            return self._current_index() > options.index

        # The prefix also matches the index of prepared queries, so a wake-up may be spurious.
        watches = QUERIES if self._are_queries else CATALOG_WATCHES
        watch = WatchCondition(watches, ACL_INDEX.encode(), True, has_changed, recheck=True)
        return watch if options.index else None

    def change(self, plan: AclPlan, request: Request | None = None) -> Read:
        """Plan a change from the current rows and propose it. It is planned again after a conflict.

        ``request`` is needed if the route has the parameters ``CHANGING``.
        """

        def propose(*_: object) -> Write:
            source = self._replica.store.acl_rows
            as_of = self._read_index(source.get)
            change = plan(source)
            command = self._checked(change.command(as_of), request)
            return Write(command, change.build_response, retry=self.change(plan, request))

        return Read(NO_OPTIONS, propose)

    def _checked(self, command: AclWrite, request: Request | None) -> AclWrite:
        """Return the command, unless one of the conditions in ``CHANGING`` is false."""
        if request is None:
            return command
        if (expected := _IF_INDEX.parse(request.options)) is not None:
            rows = [(put.kind, put.row_id) for put in command.puts] or command.removals
            row = read_acl_row(self._replica.store.acl_rows.get, *rows[0]) if rows else None
            if expected != (row.modify_index if row else 0):
                raise ApiError(409, f"the ModifyIndex is no longer {expected}; nothing was changed")
        access = enforced(self._access)
        if (
            access is not None
            and _KEEP_MANAGEMENT.is_given(request.options)
            and access.locks_out(request.secret, command)
        ):
            raise ApiError(409, _LOCKOUT, reason=Reason.LAST_MANAGEMENT_TOKEN)
        return command

    def remove(
        self, kind: type[Policy | Template | Role | BindingRule], row_id: str, request: Request
    ) -> Read:
        """Delete an object that has no dependent rows, whether or not it exists."""
        removal = AclChange((), [(KINDS[kind], row_id)], lambda _: True)
        return self.change(lambda _: removal, request)

    async def change_in_slices(self, request: Request, plan: SlicedAclPlan) -> Response:
        """Like ``change``, but plan in slices. The request must have ``ACL_WRITE``, checked on every
        attempt.
        """
        replica, tries, slices = self._replica, 0, WorkQueue(budget_table.ACL_CHANGE_S)
        while True:
            await catch_up(replica)
            require_permissions(request.store(), ACL_WRITE(request, replica.store))
            as_of = self._read_index(replica.store.acl_rows.get)
            found = plan(replica.store.acl_rows)
            tries += 1
            change: AclChange | None
            if isinstance(found, AclChange):
                change = found
            else:
                change = (
                    finish(found)
                    if tries > _SLICED_TRIES_MAX
                    else await slices.run(
                        self._while_unchanged(found, replica.store.acl_rows, as_of)
                    )
                )
            if change is not None:
                access = enforced(self._access)
                write = replica.write if access is None else partial(access.propose, request.caller)
                command = self._checked(change.command(as_of), request)
                result: Result = await wait_for(partial(write, command))
                if not isinstance(result.value, Refused):
                    return change.build_response(result)

    async def change_after(self, job: Job, change: Callable[[], Awaitable[Response]]) -> Response:
        """Run ``job`` in a thread to do the expensive part of a plan, and then make the change."""
        async with self._in_thread:
            await asyncio.to_thread(job)
        return await change()

    def _while_unchanged(
        self, steps: Steps[AclChange], source: IndexedRows, as_of: int
    ) -> Steps[AclChange | None]:
        """Run a plan. Return None as soon as the rows change or the engine is replaced."""
        while self._replica.store.acl_rows is source and self._read_index(source.get) == as_of:
            try:
                yield run_slice(steps, _ROWS_PER_STEP, lambda: True)
            except StopIteration as end:
                change: AclChange = end.value
                return change
        return None


def plan_method_removal(name: str, source: IndexedRows) -> Steps[AclChange]:
    """Plan the removal of an auth method, its binding rules, and the tokens that it issued."""
    rows = [(KINDS[AuthMethod], name)]
    rows += [(KINDS[BindingRule], row_id) for row_id in binding_rule_ids(source, name)]
    secrets = []
    for found in each_login_token(source, name):
        if found is not None:
            rows.append((KINDS[Token], found[0]))
            secrets.append(found[1])
        yield
    # RocksDB writes all rows in one step, which is faster if they are sorted.
    rows += [(SECRET, secret) for secret in sorted(secrets)]
    return AclChange((), rows, lambda _: True)


def plan_put[D: (Policy, Template, Role, AuthMethod, BindingRule)](
    former: D | None, value: D, show: Callable[[D], Any]
) -> AclChange:
    """Plan a write of ``value`` that replaces ``former``, if any, and responds with the stored value."""
    stored = value._replace(create_index=former.create_index if former else 0)
    return AclChange([put(value)], (), lambda index: show(with_indexes(stored, index)))


def with_warning(change: AclChange, value: Policy | Template) -> AclChange:
    """Return a change that reports a questionable rule in the log and in ``X-Kvnode-Warning``."""
    name, text = (
        (value.name, value.rules) if isinstance(value, Policy) else (value.row_id, value.text)
    )
    rules = read_rules(text).rules
    is_template = isinstance(value, Template)
    overlap = overlap_warning(rules) if is_template else ""
    warning = overlap or literal_warning(rules, is_template=is_template)

    def respond(index: int) -> Response:
        if overlap:
            _LOG.warning("acl_template_overlaps", name=name, detail=warning)
        else:
            _LOG.warning("acl_rule_matches_literally", name=name, detail=warning)
        head = b"X-Kvnode-Warning: %b\r\n" % warning.encode("ascii", "backslashreplace")
        return json_response(change.document(index), head=head)

    return change._replace(document=respond) if warning else change


def within_limits(
    source: IndexedRows, former: sizes.Linked | None, update: sizes.Linked, change: AclChange
) -> Steps[AclChange]:
    """Return ``change`` unless the update takes a token over the limit on its rules."""
    try:
        yield from sizes.check_update(source, former, update)
    except limits.LimitError as error:
        raise ApiError(400, f"Bad request: {error}") from error
    return change


def new_token(secret: str, now: datetime) -> Token:
    """Create a token without permissions."""
    return Token(str(uuid.uuid4()), hashed(secret), created=stamp(now), secret_id=secret)


def expired_token_rows(
    source: IndexedRows, replica: ReplicaFacade, near: str
) -> list[tuple[str, str]]:
    """Return the rows of some expired tokens, to be removed when a new token is created.

    Only a few tokens are checked: those whose IDs follow ``near``, the new token's ID. IDs are random,
    so every token is checked eventually.
    """
    kind = KINDS[Token]
    sample = islice(
        chain(read_acl_rows(source, kind, near), read_acl_rows(source, kind)), _EXPIRY_SCAN_TOKENS
    )
    expired = [from_row(Token, row) for row in dict.fromkeys(sample) if _is_removable(row, replica)]
    return [row for token in expired for row in rows_of(token)]


def _is_removable(token: AclRow, replica: ReplicaFacade) -> bool:
    """Whether a token has expired even if one member's clock is wrong (RC-83). It is not decoded."""
    expires = _time_after(b'"expires":"', token.document)
    if expires is None or expires > replica.wall_clock.time():
        return False
    if (time := replica.cluster_time()).earliest:
        return time.earliest >= expires * SECOND
    lifetime_s = expires - (_time_after(b'"created":"', token.document) or expires)
    return time.age(max(token.create_index, replica.store.restored_index)) >= lifetime_s * SECOND


def _time_after(field: bytes, document: bytes) -> float | None:
    """Return a field as Unix time. A string cannot imitate it, because the quotes in strings are escaped."""
    text = document.partition(field)[2].partition(b'"')[0]
    return datetime.fromisoformat(text.decode()).timestamp() if text else None


def rows_of(token: Token) -> list[tuple[str, str]]:
    """Return the rows to remove when a token is deleted."""
    return [(KINDS[Token], token.row_id), (SECRET, token.secret)]


def with_indexes(value: Any, index: int) -> Any:
    """Return ``value`` with the create and modify indexes that it has after a write at ``index``."""
    return value._replace(create_index=value.create_index or index, modify_index=index)
