"""Transactions, ``PUT /v1/txn``, in one step.

A transaction with an operation that writes goes through the log as one entry. One that only reads is a
read, and so is one that is bound to fail whatever the data is: it is evaluated, since all of its failures
are to be told, and nothing is proposed. The results of whole trees are told a little at a time.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.acl.filtered_store import judge_transaction
from kvnode.acl.rules import Access
from kvnode.catalog import definitions as bodies
from kvnode.catalog.field_rules import TXN, TXN_KV, TXN_RECORD, FieldChecker
from kvnode.catalog.serializers import Json, check_json, node_json, service_json
from kvnode.gocompat.go_json import Members, kind_of, load
from kvnode.gocompat.go_text import quote
from kvnode.http import errors
from kvnode.http.context import HttpSettings
from kvnode.http.kv_serializers import entry_json
from kvnode.http.large_bodies import if_large
from kvnode.http.listing.json_stream import ARRAY, Body, Layout
from kvnode.http.messages import JSON_TYPE, VARY, Response, dump_json, prettify
from kvnode.http.operations import Listing, Read, Request, Write
from kvnode.http.parameters import IDEMPOTENCY_KEY, READING
from kvnode.http.query_options import Options
from kvnode.http.router import Route
from kvnode.http.routes.session_ids import canonical
from kvnode.net.api_error import Refusal
from kvnode.replica.facade import ReadView
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.txn import ADDING_VERBS, WRITING_VERBS, Txn, TxnOp, Verb
from kvnode.store.encoding.catalog import AnyRecord, Check, Node, Service
from kvnode.store.encoding.records import KVPair
from kvnode.store.encoding.validation import checker
from kvnode.store.readable import Moment, ReadableStore
from kvnode.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.store.view import View

_VERBS: Final = {
    verb.name.lower().replace("_", "-"): verb for verb in Verb if verb is not Verb.UNKNOWN
}
_READING: Final = frozenset({Verb.GET, Verb.GET_OR_EMPTY, Verb.GET_TREE})
_TREES: Final = frozenset({Verb.GET_TREE, Verb.DELETE_TREE})
_RECORDS: Final = ("Node", "Service", "Check")
_RECORD_VERBS: Final = frozenset({Verb.SET, Verb.CAS, Verb.GET, Verb.DELETE, Verb.DELETE_CAS})
_is_possible: Final = checker(TxnOp)
_READ_HEAD: Final = (
    VARY + JSON_TYPE + b"X-Consul-KnownLeader: %b\r\nX-Consul-LastContact: %d\r\n"
    b"X-Consul-Effective-Consistency: %b\r\n"
)
_READ_TAIL: Final = b',"Index":0,"LastContact":%d,"KnownLeader":%b,"ConsistencyLevel":""'
_RESULTS: Final = b'{"Results":['
_NO_RESULTS: Final = b'{"Results":null,'
_PAIRS_AT_ONCE: Final = 128
"""An answer with more is told a little at a time."""
_PAIRS_IN_A_STEP: Final = 8
_WRITE_HEAD: Final = VARY + JSON_TYPE + b"X-Kvnode-Index: %d\r\n"


class TxnRoute:
    """The handler."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings

    def routes(self) -> tuple[Route, ...]:
        """Declare it."""
        parameters = (*READING, IDEMPOTENCY_KEY)
        summary = (
            "Do several operations in one step: all of them, or none"  # compiled, ``run`` has none
        )
        route = Route("PUT", "/v1/txn", self.run, parameters, namespaced=True, summary=summary)
        return (route._replace(needs=if_large(Access.READ, "key", "service", "node")),)

    def run(self, request: Request) -> Read | Write:
        """Do several operations in one step: all of them, or none."""
        settings = self._settings
        gathered = _Gathered(settings)
        try:
            items = _items(load(request.body))
            if len(items) > settings.txn_ops_max:
                bound = f"{len(items)} > {settings.txn_ops_max}"
                raise Refusal(
                    413,
                    f"Transaction contains too many operations ({bound}). The setting is txn_ops_max.",
                )
            for item in items:
                gathered.add(item)
        except ValueError as error:
            raise Refusal(400, f"Failed to parse body: {error}") from error
        return gathered.operation(request.options)


def _items(document: Any) -> list[Any]:
    if document is None:
        return []
    if not isinstance(document, list):
        raise ValueError(  # noqa: TRY004  # the client's mistake
            f"json: cannot unmarshal {kind_of(document)} into Go value of type api.TxnOps"
        )
    return document


class _Gathered:
    """The operations of one body, as they come."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._fields = FieldChecker()
        self._ops: list[TxnOp] = []
        self._doomed: dict[int, str] = {}
        """Operations that fail whatever the data is, and why. Their verb is ``UNKNOWN``."""
        self._refused: list[tuple[int, str]] = []
        self._writes = False

    def add(self, item: Any) -> None:
        """Add one operation. An operation of an unknown type is skipped, as in Consul.

        Raises:
            ValueError, Refusal: The operation is malformed or exceeds a limit.
        """
        self._fields.check(item, TXN)
        members = Members(item, "", "api.TxnOp")
        value = members.get("KV")
        if value is not None:
            self._fields.check(value, TXN_KV)
            self._add_kv(Members(value, "TxnOp.KV", "api.KVTxnOp", "KVTxnOp.KV"))
            return
        for kind in _RECORDS:
            value = members.get(kind)
            if value is not None:
                self._fields.check(value, TXN_RECORD)
                name = f"{kind}TxnOp"
                self._add_record(kind, Members(value, f"TxnOp.{kind}", f"api.{name}", name))
                return

    def _add_record(self, kind: str, members: Members) -> None:
        shown = members.text("Verb", "", f"api.{kind}Op")
        verb = _VERBS.get(shown, Verb.UNKNOWN)
        record, index = bodies.txn_record(self._fields, kind, members)
        if verb != Verb.GET:
            try:
                record = bodies.check_txn_record(record)
                if verb in ADDING_VERBS:  # a record above the limits can still be deleted
                    bodies.check_limits(record)
            except Refusal as refusal:
                self._refuse(str(refusal))
        # What is looked up needs its id alone, and a record needs a name.
        elif isinstance(record, Node):
            record = record._replace(name=record.name or record.node_id)
        elif isinstance(record, Service):
            record = record._replace(name=record.name or record.service_id)
        op = TxnOp(verb, b"", index=index, record=AnyRecord.of(record))
        if verb not in _RECORD_VERBS:
            self._doom(f"unknown {kind} verb {quote(shown)}", writes=True)
        elif _is_possible(op):
            self._append(op, writes=verb != Verb.GET)
        elif verb == Verb.GET:
            self._doom(f"{_subject(op)} doesn't exist", writes=False)
        else:
            self._doom(f"{_subject(op)} needs a node and an id, without NUL", writes=True)

    def _doom(self, what: str, *, writes: bool) -> None:
        self._doomed[len(self._ops)] = what
        self._append(TxnOp(Verb.UNKNOWN, b""), writes=writes)

    def _add_kv(self, members: Members) -> None:
        shown = members.text("Verb", "", "api.KVOp")
        verb = _VERBS.get(shown, Verb.UNKNOWN)
        key, value = members.text("Key").encode(), members.base64("Value")
        flags, index, session = (
            members.uint("Flags"),
            members.uint("Index"),
            members.text("Session"),
        )
        settings = self._settings
        if len(value) > settings.value_bytes_max:
            raise Refusal(
                413,
                f"Value for key {quote(key.decode())} is too large "
                f"({len(value)} > {settings.value_bytes_max} bytes). The setting is value_bytes_max.",
            )
        if key.startswith(b"/"):
            raise Refusal(
                400,
                "Invalid key in transaction: invalid key name, must not begin with a '/': "
                + quote(key.decode()),
            )
        if len(key) > settings.key_bytes_max:
            raise Refusal(400, errors.key_too_long(len(key), settings))
        if not key and verb is not Verb.DELETE_TREE:
            self._refuse("Must provide key")
        if session:
            with suppress(Refusal):  # told when it is looked for
                session = canonical(session)
        if verb is Verb.UNKNOWN:
            self._doomed[len(self._ops)] = f"unknown KV verb {quote(shown)}"
        op = TxnOp(verb, key, value, flags, index, session)
        self._append(op, writes=verb in WRITING_VERBS)

    def _refuse(self, what: str) -> None:
        self._refused.append((len(self._ops), what))

    def _append(self, op: TxnOp, *, writes: bool) -> None:
        self._ops.append(op)
        self._writes |= writes

    def operation(self, options: Options) -> Read | Write:
        """Say what is to be done.

        Raises:
            Refusal: It only reads, and the options say how in a way that makes no sense.
        """
        ops, refused = tuple(self._ops), tuple(self._refused)
        reads = any(op.verb in _READING or op.record is not None for op in ops)
        command = Txn(ops, self._settings.txn_read_bytes_max if reads else 0)
        telling = _Telling(
            command, self._doomed, refused, self._settings.datacenter, options.pretty
        )
        if self._writes and not refused and not self._doomed:
            return Write(command, partial(_written, telling))
        evaluate = partial(self._evaluate, telling)
        return Read(options.fresh() if self._writes else options.judged(), evaluate)

    def _evaluate(
        self, telling: _Telling, store: ReadableStore, view: ReadView, options: Options
    ) -> Response | Listing:
        command = telling.command
        head, tail = VARY + JSON_TYPE, b""
        if not self._writes:
            known = b"true" if view.known_leader else b"false"
            head = _READ_HEAD % (known, view.last_contact_ms, options.effective)
            tail = _READ_TAIL % (view.last_contact_ms * 1_000_000, known)
        if telling.refused:
            return _answer(head, telling.body(TxnOutcome((), ()), tail))
        judge_transaction(store, command)
        if any(map(_may_be_long, command.ops)):
            return Listing(_Evaluation(telling, tail), lambda made: _answer(head, made.body))
        return _answer(head, telling.body(store.evaluate(command), tail))


# -- answering ------------------------------------------------------------------------------------


def _written(telling: _Telling, result: Result) -> Response | Steps[Response]:
    outcome, head = result.value, _WRITE_HEAD % result.index
    assert isinstance(outcome, TxnOutcome), "what a transaction gives"
    if len(outcome.pairs) <= _PAIRS_AT_ONCE:
        return _answer(head, telling.body(outcome, b""))
    return _long_answer(head, telling, outcome)


def _long_answer(head: bytes, telling: _Telling, outcome: TxnOutcome) -> Steps[Response]:
    """That is no list: it needs no store, and nothing may refuse it now that it has taken effect."""
    body = Body(sys.maxsize, ARRAY, "")
    for count, _ in enumerate(telling.steps(outcome, b"", body)):
        if count % _PAIRS_IN_A_STEP == 0:
            body.gather()
            yield
    return _answer(head, body.finish()[0])


def _may_be_long(op: TxnOp) -> bool:
    """Whether it looks at a whole tree, or for the id of a node among all."""
    node = None if op.record is None else op.record.node
    return op.verb in _TREES or (node is not None and bool(node.node_id))


def _answer(head: bytes, body: bytes) -> Response:
    """Answer with results, 200, or with everything that failed, 409."""
    return Response(409 if body.startswith(_NO_RESULTS) else 200, head, body)


class _Telling(NamedTuple):
    """How the outcome of one transaction is told."""

    command: Txn
    doomed: Mapping[int, str]
    refused: tuple[tuple[int, str], ...]
    """Operations that cannot be: if there are any, only they are told."""
    datacenter: str
    pretty: bool

    def layout(self, outcome: TxnOutcome, tail: bytes) -> Layout:
        """Return what stands around the results; a failure has none. ``tail``: further members."""
        told = self.refused or [
            (each.op, self.doomed.get(each.op) or _what(self.command, each))
            for each in outcome.errors
        ]
        if told:
            failed = dump_json([{"OpIndex": position, "What": what} for position, what in told])
            return Layout(empty=b'%b"Errors":%b%b}' % (_NO_RESULTS, failed, tail))
        closing = b'],"Errors":null%b}' % tail
        return Layout(_RESULTS, b",", closing, _RESULTS + closing)

    def body(self, outcome: TxnOutcome, tail: bytes) -> bytes:
        """Tell it in one go."""
        layout = self.layout(outcome, tail)
        results = b",".join(_results(outcome, self.datacenter))
        return layout.opening + results + layout.closing if results else layout.empty

    def steps(self, outcome: TxnOutcome, tail: bytes, body: Body) -> Steps[None]:
        """Tell it a result at a time."""
        layout = body.layout = self.layout(outcome, tail)
        if self.pretty and layout.opening == _RESULTS:
            opening, _, closing = prettify(_RESULTS + b"0" + layout.closing).partition(b"0")
            body.layout = Layout(opening, b",\n        ", closing, layout.empty, pretty=True)
        for result in _results(outcome, self.datacenter):
            body.add(result)
            yield


class _Evaluation:
    """A transaction on whole trees that is not proposed: run and told a little at a time, as a list is."""

    def __init__(self, telling: _Telling, tail: bytes) -> None:
        self._telling = telling
        self._tail = tail

    def __hash__(self) -> int:
        return id(self)

    def moment(self, store: ReadableStore) -> Moment:
        """See ``lists.Question``."""
        return store.moment

    def begin(self, view: View, _bytes_max: int) -> tuple[Body, Steps[int]]:
        """See ``lists.Question``; a transaction has a bound of its own."""
        body = Body(sys.maxsize, ARRAY, "")
        return body, self._steps(view, body)

    def _steps(self, view: View, body: Body) -> Steps[int]:
        outcome = yield from view.evaluating(self._telling.command)
        yield from self._telling.steps(outcome, self._tail, body)
        return 0  # the response has no index


def _results(outcome: TxnOutcome, datacenter: str) -> Iterator[bytes]:
    """Yield what the operations returned, in their order."""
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
            # Unlike everywhere else, Consul says null for no tags.
            return {"Service": service_json(service) | {"Tags": service.tags or None}}
        case Check() as check:
            return {"Check": check_json(check) | {"ServiceTags": check.service_tags or None}}


def _subject(op: TxnOp) -> str:
    """Name what an operation is on."""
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


def _what(command: Txn, problem: TxnError) -> str:
    """Say why an operation failed, in Consul's words."""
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
            bound = command.read_bytes_max
            return (
                f"the transaction reads more than {bound} bytes. The setting is txn_read_bytes_max."
            )


_CHECKS: Final[dict[int, str]] = {
    Verb.CHECK_INDEX: "failed to check index, ",
    Verb.CHECK_SESSION: "failed to check session, ",
}


def _invalid_session(session: str) -> str:
    try:
        canonical(session)
    except Refusal as refusal:
        return str(refusal)
    return f"invalid session {quote(session)}"
