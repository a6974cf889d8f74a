"""Atomic transactions, ``PUT /v1/txn``.

A transaction that writes is replicated as one log entry. A read-only transaction is served as a read.
So is a transaction that must fail whatever the data is: it is evaluated so that all its errors can be
reported, but it is not proposed. Large results are encoded in steps.
"""

import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_json import JsonFields, kind_of, load
from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.common.scheduling.steps import Steps
from kvnode.errors import Reason
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.kv_serializers import entry_json
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.listing.json_stream import ARRAY, Body, Layout
from kvnode.server.api.http.messages import (
    JSON_TYPE,
    VARY,
    Response,
    dump_json,
    error_head,
    prettify,
)
from kvnode.server.api.http.operations import RESULT_TOO_LARGE, Listing, Read, Request, Write
from kvnode.server.api.http.parameters import IDEMPOTENCY_KEY, READING, Parameter
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.sessions.session_ids import canonical, session_in_query
from kvnode.server.api.http.unimplemented_options import (
    PRECONDITIONS,
    SELECTORS,
    reject,
    reject_headers,
)
from kvnode.server.core.acl.filtered_store import authorize_transaction
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog import definitions as bodies
from kvnode.server.core.catalog.errors import InvalidDefinition
from kvnode.server.core.catalog.field_rules import (
    TXN,
    TXN_KV,
    TXN_NODE,
    TXN_NODE_OPERATION,
    TXN_RECORD,
    FieldChecker,
    reject_unknown,
)
from kvnode.server.core.catalog.serializers import Json, check_json, node_json, service_json
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.commands.sessions import SessionDestroy
from kvnode.server.core.store.commands.txn import ADDING_VERBS, WRITING_VERBS, Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import AnyRecord, Check, Node, Service
from kvnode.server.core.store.encoding.records import KVPair, named
from kvnode.server.core.store.encoding.validation import checker
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReadView

_RELEASE_BYTES_MAX: Final = 16 * 1024
"""A larger transaction does not count as a release, so that delaying it costs no parsing."""
_VERBS: Final = {
    verb.name.lower().replace("_", "-"): verb for verb in Verb if verb is not Verb.UNKNOWN
}
_UNKNOWN: Final = Verb.UNKNOWN
_READING: Final = frozenset({Verb.GET, Verb.GET_OR_EMPTY, Verb.GET_TREE})
_TREES: Final = frozenset({Verb.GET_TREE, Verb.DELETE_TREE})
_RECORDS: Final = ("Node", "Service", "Check")
_RECORD_VERBS: Final = frozenset({Verb.SET, Verb.CAS, Verb.GET, Verb.DELETE, Verb.DELETE_CAS})
_is_possible: Final = checker(TxnOp)
_READ_HEAD: Final = (
    VARY + JSON_TYPE + b"X-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n"
    b"X-Consul-Effective-Consistency: %b\r\n"
)
_READ_TAIL: Final = b',"Index":0,"LastContact":%d,"KnownLeader":%b,"ConsistencyLevel":""'
_RESULTS: Final = b'{"Results":['
_NO_RESULTS: Final = b'{"Results":null,'
_STALE_INDEX: Final = (TxnErrorReason.STALE_SET, TxnErrorReason.STALE_DELETE)
_UNSLICED_PAIRS_MAX: Final = 128
"""A response with more entries is encoded in steps."""
_PAIRS_PER_STEP: Final = 8
_WRITE_HEAD: Final = VARY + JSON_TYPE + b"X-Kvnode-Index: %d\r\n"
_THEN_DESTROY: Final = Parameter(
    "then-destroy", "Also try to destroy this session, unless it still holds a key."
)
_DESTROYED_HEAD: Final = b"X-Kvnode-Session-Destroyed: true\r\n"


class TxnRoute:
    """The handler for ``/v1/txn``."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings

    def routes(self) -> tuple[Route, ...]:
        """Return the transaction route."""
        parameters = (*READING, IDEMPOTENCY_KEY, _THEN_DESTROY)
        # Compiled functions have no docstring to take the summary from.
        summary = "Execute several operations atomically"
        route = Route("PUT", "/v1/txn", self.run, parameters, namespaced=True, summary=summary)
        return (
            route._replace(
                may_only_read=True,
                is_read_only=is_read_only,
                is_never_delayed=self._only_releases,
                needs=if_large(Access.READ, "key", "service", "node"),
            ),
        )

    def run(self, request: Request) -> Read | Write:
        """Execute several operations atomically."""
        settings = self._settings
        builder = _TxnBuilder(settings)
        try:
            items = _items(load(request.body))
            if len(items) > settings.txn_ops_max:
                limit = f"{len(items)} > {settings.txn_ops_max}"
                raise ApiError(
                    413,
                    f"Transaction contains too many operations ({limit}). The setting is txn_ops_max.",
                )
            for item in items:
                builder.add(item)
        except ValueError as error:
            raise ApiError(400, f"Failed to parse body: {error}") from error
        builder.reject_conditions(request)
        return builder.operation(request.options, len(request.body))

    def _only_releases(self, request: Request) -> bool:
        """Whether a transaction only unlocks keys, or deletes keys on condition that a session holds them."""
        if len(request.body) > _RELEASE_BYTES_MAX:
            return False
        operation = self.run(request)
        if not isinstance(operation, Write) or not isinstance(operation.command, Txn):
            return False
        held: set[bytes] = set()
        for op in operation.command.ops:
            if op.record is not None:
                return False
            if op.verb == Verb.UNLOCK or (op.verb == Verb.CHECK_SESSION and op.session):
                held.add(op.key)
            elif op.verb != Verb.DELETE or op.key not in held:
                return False
        return True


def is_read_only(body: bytes) -> bool:
    """Whether a request body is a transaction whose operations are all known not to write."""
    try:
        for item in _items(load(body)):
            fields = JsonFields(item, "", "api.TxnOp")
            for kind in ("KV", *_RECORDS):
                value = fields.get(kind)
                if value is not None:
                    verb = _VERBS.get(JsonFields(value, "", kind).text("Verb"), _UNKNOWN)
                    if verb is _UNKNOWN or verb in WRITING_VERBS:
                        return False
    except ValueError, ApiError:
        return False
    return True


def _items(document: Any) -> list[Any]:
    if document is None:
        return []
    if not isinstance(document, list):
        raise ValueError(  # noqa: TRY004  # invalid input, not a bug
            f"json: cannot unmarshal {kind_of(document)} into Go value of type api.TxnOps"
        )
    return document


class _TxnBuilder:
    """Collects and validates the operations in a request body."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._fields = FieldChecker()
        self._ops: list[TxnOp] = []
        self._failing: dict[int, str] = {}
        """The error messages of operations that always fail, by position. Their verb is ``UNKNOWN``."""
        self._invalid: list[tuple[int, str]] = []
        self._writes = False

    def add(self, item: Any) -> None:
        """Add one operation. An operation of an unknown type is skipped, as in Consul.

        Raises:
            ValueError, ApiError, InvalidDefinition: The operation is malformed or exceeds a limit.
        """
        datacenter = self._settings.datacenter
        self._fields.check(item, TXN)
        fields = JsonFields(item, "", "api.TxnOp")
        value = fields.get("KV")
        if value is not None:
            self._fields.check(value, TXN_KV)
            self._add_kv(JsonFields(value, "TxnOp.KV", "api.KVTxnOp", "KVTxnOp.KV"))
            if self._ops[-1].verb == Verb.DELETE_TREE and not self._ops[-1].key:
                reject_unknown(
                    value, TXN_KV, datacenter, "delete every key; set Key, or omit the field"
                )
            return
        for kind in _RECORDS:
            value = fields.get(kind)
            if value is not None:
                self._fields.check(value, TXN_RECORD)
                name = f"{kind}TxnOp"
                operation = JsonFields(value, f"TxnOp.{kind}", f"api.{name}", name)
                self._add_record(kind, operation)
                if kind == "Node" and self._ops[-1].verb in (Verb.DELETE, Verb.DELETE_CAS):
                    consequence = "remove the whole node; use a Service or Check operation"
                    reject_unknown(value, TXN_NODE_OPERATION, datacenter, consequence)
                    reject_unknown(operation.get(kind), TXN_NODE, datacenter, consequence)
                return

    def _add_record(self, kind: str, members: JsonFields) -> None:
        verb_name = members.text("Verb", "", f"api.{kind}Op")
        verb = _VERBS.get(verb_name, Verb.UNKNOWN)
        record, index = bodies.txn_record(self._fields, kind, members)
        if verb != Verb.GET:
            try:
                record = bodies.check_txn_record(record)
                if verb in ADDING_VERBS:  # a record above the limits can still be deleted
                    bodies.check_limits(record)
            except InvalidDefinition as error:
                self._mark_invalid(str(error))
        # A lookup needs only the ID, but a record must have a name.
        elif isinstance(record, Node):
            record = record._replace(name=record.name or record.node_id)
        elif isinstance(record, Service):
            record = record._replace(name=record.name or record.service_id)
        op = TxnOp(verb, b"", index=index, record=AnyRecord.of(record))
        if verb not in _RECORD_VERBS:
            self._add_failing(f"unknown {kind} verb {quote(verb_name)}", writes=True)
        elif _is_possible(op):
            self._append(op, writes=verb != Verb.GET)
        elif verb == Verb.GET:
            self._add_failing(f"{_subject(op)} doesn't exist", writes=False)
        else:
            self._add_failing(f"{_subject(op)} needs a node and an id, without NUL", writes=True)

    def _add_failing(self, what: str, *, writes: bool) -> None:
        self._failing[len(self._ops)] = what
        self._append(TxnOp(Verb.UNKNOWN, b""), writes=writes)

    def _add_kv(self, members: JsonFields) -> None:
        verb_name = members.text("Verb", "", "api.KVOp")
        verb = _VERBS.get(verb_name, _UNKNOWN)
        key, value = members.text("Key").encode(), members.base64("Value")
        flags, index, session = (
            members.uint("Flags"),
            members.uint("Index"),
            members.text("Session"),
        )
        settings = self._settings
        if len(value) > settings.value_bytes_max:
            raise errors.value_too_large(key, len(value), settings)
        if key.startswith(b"/"):
            raise ApiError(
                400,
                "Invalid key in transaction: invalid key name, must not begin with a '/': "
                + quote(key.decode()),
            )
        if len(key) > settings.key_bytes_max:
            raise ApiError(400, errors.key_too_long(len(key), settings))
        if not key and verb is not Verb.DELETE_TREE:
            self._mark_invalid("Must provide key")
        if session:
            with suppress(ApiError):  # an invalid ID is reported when the operation runs
                session = canonical(session)
        if verb is _UNKNOWN:
            self._failing[len(self._ops)] = f"unknown KV verb {quote(verb_name)}"
        op = named(TxnOp, (verb, key, value, flags, index, session, None, 0))
        self._append(op, writes=verb in WRITING_VERBS)

    def _mark_invalid(self, what: str) -> None:
        self._invalid.append((len(self._ops), what))

    def _append(self, op: TxnOp, *, writes: bool) -> None:
        self._ops.append(op)
        self._writes |= writes

    def reject_conditions(self, request: Request) -> None:
        """Raise an ``ApiError`` if the transaction writes, and has a condition outside its body."""
        if not self._writes:
            return
        reject_headers(request.headers)
        if request.query:
            reject(request.options, PRECONDITIONS)
            if any(op.verb == Verb.DELETE_TREE for op in self._ops):
                reject(request.options, SELECTORS)

    def operation(self, options: QueryOptions, body_bytes: int) -> Read | Write:
        """Return the read or write that executes the transaction.

        Raises:
            ApiError: The transaction is read-only and its read options are invalid.
        """
        ops, invalid = tuple(self._ops), tuple(self._invalid)
        reads = any(op.verb in _READING or op.record is not None for op in ops)
        command = Txn(ops, self._settings.txn_read_bytes_max if reads else 0)
        encoder = _TxnEncoder(
            command, self._failing, invalid, self._settings.datacenter, options.pretty
        )
        if self._writes and not invalid and not self._failing:
            written = partial(_written, encoder)
            if reads:
                return Write(command, written, large_result=self._large_result(encoder, body_bytes))
            return Write(command, written, companion=_destruction(options, self._settings))
        evaluate = partial(self._evaluate, encoder)
        return Read(options.fresh() if self._writes else options.validated(), evaluate)

    def _large_result(self, encoder: _TxnEncoder, body_bytes: int) -> tuple[int, Write] | None:
        """Return ``Write.large_result``. A result exists twice in memory: decoded, and as JSON."""
        command, small_bytes = encoder.command, LARGE_RESPONSE_BYTES + 2 * body_bytes
        size = command.read_bytes_max
        if all(op.verb != Verb.GET_TREE and op.record is None for op in command.ops):
            gets = sum(op.verb in _READING for op in command.ops)
            size = min(size, gets * self._settings.value_bytes_max)
        if size <= small_bytes:
            return None
        limited = command._replace(read_bytes_max=small_bytes)
        return 2 * size, Write(limited, partial(_written_if_small, encoder))

    def _evaluate(
        self, encoder: _TxnEncoder, store: ReadableStore, view: ReadView, options: QueryOptions
    ) -> Response | Listing:
        command = encoder.command
        head, tail = VARY + JSON_TYPE, b""
        if not self._writes:
            known_leader = b"true" if view.known_leader else b"false"
            head = _READ_HEAD % (known_leader, view.last_contact_ms, options.effective)
            tail = _READ_TAIL % (view.last_contact_ms * 1_000_000, known_leader)
        if encoder.invalid:
            return _response(head, encoder.body(TxnOutcome((), ()), tail))
        authorize_transaction(store, command)
        if any(map(_may_be_long, command.ops)):
            return Listing(_Evaluation(encoder, tail), lambda made: _response(head, made.body))
        return _response(head, encoder.body(store.evaluate(command), tail))


def _destruction(options: QueryOptions, settings: HttpSettings) -> Write | None:
    """Return the write for ``?then-destroy``. It spares a session with keys, so it starts no lock-delay."""
    if not _THEN_DESTROY.is_given(options):
        return None
    session = session_in_query(options, _THEN_DESTROY.name)
    if f"/v1/session/destroy/{session}".startswith(settings.http_block_endpoints):
        return None
    return Write(SessionDestroy(session, if_no_keys=True), _destroyed)


def _destroyed(result: Result) -> Response:
    return Response(200, _DESTROYED_HEAD if result.value is True else b"")


# -- responses ------------------------------------------------------------------------------------


def _written(encoder: _TxnEncoder, result: Result) -> Response | Steps[Response]:
    outcome, head = result.value, _WRITE_HEAD % result.index
    assert isinstance(outcome, TxnOutcome), "a transaction returns a TxnOutcome"
    if outcome.errors and all(error.reason in _STALE_INDEX for error in outcome.errors):
        head += error_head(ErrorCode.CONFLICT, Reason.CAS_FAILED)
    if len(outcome.pairs) <= _UNSLICED_PAIRS_MAX:
        return _response(head, encoder.body(outcome, b""))
    return _large_response(head, encoder, outcome)


def _written_if_small(encoder: _TxnEncoder, result: Result) -> Response | Steps[Response]:
    outcome = result.value
    assert isinstance(outcome, TxnOutcome), "a transaction returns a TxnOutcome"
    if any(error.reason == TxnErrorReason.TOO_LARGE for error in outcome.errors):
        return RESULT_TOO_LARGE
    return _written(encoder, result)


def _large_response(head: bytes, encoder: _TxnEncoder, outcome: TxnOutcome) -> Steps[Response]:
    """Encode a large result in steps. Unlike a list, it must not be rejected, because it has taken
    effect.
    """
    body = Body(sys.maxsize, ARRAY, "")
    for count, _ in enumerate(encoder.steps(outcome, b"", body)):
        if count % _PAIRS_PER_STEP == 0:
            body.gather()
            yield
    return _response(head, body.finish()[0])


def _may_be_long(op: TxnOp) -> bool:
    """Whether an operation scans a whole prefix, or searches all nodes for an ID."""
    node = None if op.record is None else op.record.node
    return op.verb in _TREES or (node is not None and bool(node.node_id))


def _response(head: bytes, body: bytes) -> Response:
    """Return 200 for a body with results, or 409 for one with errors."""
    return Response(409 if body.startswith(_NO_RESULTS) else 200, head, body)


class _TxnEncoder(NamedTuple):
    """Encodes the outcome of one transaction."""

    command: Txn
    failing: Mapping[int, str]
    invalid: tuple[tuple[int, str], ...]
    """The positions and messages of invalid operations. If there are any, no other errors are reported."""
    datacenter: str
    pretty: bool

    def layout(self, outcome: TxnOutcome, tail: bytes) -> Layout:
        """Return the JSON around the results, or the errors of a failure. ``tail`` holds further fields."""
        failures = self.invalid or [
            (each.op, self.failing.get(each.op) or _error_message(self.command, each))
            for each in outcome.errors
        ]
        if failures:
            failed = dump_json(
                [{"OpIndex": position, "What": message} for position, message in failures]
            )
            return Layout(empty=b'%b"Errors":%b%b}' % (_NO_RESULTS, failed, tail))
        closing = b'],"Errors":null%b}' % tail
        return Layout(_RESULTS, b",", closing, _RESULTS + closing)

    def body(self, outcome: TxnOutcome, tail: bytes) -> bytes:
        """Encode the whole response body at once."""
        layout = self.layout(outcome, tail)
        results = b",".join(_results(outcome, self.datacenter))
        return layout.opening + results + layout.closing if results else layout.empty

    def steps(self, outcome: TxnOutcome, tail: bytes, body: Body) -> Steps[None]:
        """Encode the response into ``body``, one result per step."""
        layout = body.layout = self.layout(outcome, tail)
        if self.pretty and layout.opening == _RESULTS:
            opening, _, closing = prettify(_RESULTS + b"0" + layout.closing).partition(b"0")
            body.layout = Layout(opening, b",\n        ", closing, layout.empty, pretty=True)
        for result in _results(outcome, self.datacenter):
            body.add(result)
            yield


class _Evaluation:
    """A list query that evaluates and encodes a large, unreplicated transaction in steps."""

    def __init__(self, encoder: _TxnEncoder, tail: bytes) -> None:
        self._encoder = encoder
        self._tail = tail

    def __hash__(self) -> int:
        return id(self)

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the store state that the result depends on."""
        return store.data_version

    def begin(self, view: View, _bytes_max: int) -> tuple[Body, Steps[int]]:
        """Start the evaluation. ``txn_read_bytes_max`` applies instead of the size limit for lists."""
        body = Body(sys.maxsize, ARRAY, "")
        return body, self._steps(view, body)

    def _steps(self, view: View, body: Body) -> Steps[int]:
        outcome = yield from view.evaluating(self._encoder.command)
        yield from self._encoder.steps(outcome, self._tail, body)
        return 0  # the response has no index


def _results(outcome: TxnOutcome, datacenter: str) -> Iterator[bytes]:
    """Yield the encoded results in the order of the operations."""
    at = 0
    for position, record in outcome.records:
        yield from map(_pair_json, outcome.pairs[at:position])
        at = position
        yield dump_json(_record_json(record, datacenter))
    yield from map(_pair_json, outcome.pairs[at:])


def _pair_json(pair: KVPair) -> bytes:
    return b'{"KV":%b}' % entry_json(pair)


def _record_json(record: AnyRecord, datacenter: str) -> Json:
    match record.one:
        case Node() as node:
            return {"Node": node_json(node, datacenter)}
        case Service() as service:
            # Only in transactions does Consul return null for an empty list of tags.
            return {"Service": service_json(service) | {"Tags": service.tags or None}}
        case Check() as check:
            return {"Check": check_json(check) | {"ServiceTags": check.service_tags or None}}


def _subject(op: TxnOp) -> str:
    """Describe the target of an operation, for error messages."""
    if op.record is None:
        return f"key {quote(op.key.decode('utf-8', 'replace'))}"
    match op.record.one:
        case Node() as node:
            is_by_id = node.name == node.node_id
            return f"node {quote('' if is_by_id else node.name)}"
        case Service() as service:
            return f"service {quote(service.service_id)} on node {quote(service.node)}"
        case Check() as check:
            return f"check {quote(check.check_id)} on node {quote(check.node)}"


def _error_message(command: Txn, problem: TxnError) -> str:
    """Return Consul's error message for a failed operation."""
    op = command.ops[problem.op]
    key, subject = quote(op.key.decode("utf-8", "replace")), _subject(op)
    match problem.reason:
        case TxnErrorReason.STALE_SET:
            return f"failed to set {subject}, index is stale"
        case TxnErrorReason.STALE_DELETE:
            return f"failed to delete {subject}, index is stale"
        case TxnErrorReason.REGISTRY:
            return str(problem.detail)
        case TxnErrorReason.MISSING_SESSION:
            return "missing session"
        case TxnErrorReason.INVALID_SESSION:
            return _invalid_session(op.session)
        case TxnErrorReason.LOCK_HELD:
            return f"failed to lock key {key}, lock is already held"
        case TxnErrorReason.LOCK_DELAY:
            return f"failed to lock key {key} due to lock delay"
        case TxnErrorReason.LOCK_NOT_HELD:
            return f"failed to unlock key {key}, lock isn't held, or is held by another session"
        case TxnErrorReason.NO_KEY:
            return f"{_CHECKS.get(op.verb, '')}{subject} doesn't exist"
        case TxnErrorReason.KEY_EXISTS:
            return f"key {key} exists"
        case TxnErrorReason.OTHER_INDEX:
            found = f"current modify index {problem.detail} != {op.index}"
            return f"failed index check for key {key}, {found}"
        case TxnErrorReason.OTHER_SESSION:
            found = f"current session {quote(str(problem.detail))} != {quote(op.session)}"
            return f"failed session check for key {key}, {found}"
        case _:
            limit = command.read_bytes_max
            return (
                f"the transaction reads more than {limit} bytes. The setting is txn_read_bytes_max."
            )


_CHECKS: Final[dict[int, str]] = {
    Verb.CHECK_INDEX: "failed to check index, ",
    Verb.CHECK_SESSION: "failed to check session, ",
}


def _invalid_session(session: str) -> str:
    try:
        canonical(session)
    except ApiError as error:
        return str(error)
    return f"invalid session {quote(session)}"
