"""Execution of transactions (RC-66).

The operations run in order on a forked batch, so each one sees the writes of the earlier ones. The fork
is merged only if all succeed. Execution continues after a failure, so that every failed operation is
reported.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import as_written
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import ANY_SESSION, Extent, applies
from kvnode.server.core.store.commands.catalog import as_register
from kvnode.server.core.store.commands.catalog_txn import delete_record, find_by_id, set_record
from kvnode.server.core.store.commands.check_names import ANY_CHECK
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, delete_key, delete_tree
from kvnode.server.core.store.commands.kv_put import lock_key, put, put_key, unlock_key
from kvnode.server.core.store.commands.permissions import (
    of_operations,
)
from kvnode.server.core.store.commands.txn import (
    ADDING_VERBS,
    PAIR_OVERHEAD,
    WRITING_VERBS,
    Txn,
    TxnOp,
    Verb,
)
from kvnode.server.core.store.encoding.catalog import AnyRecord, Record
from kvnode.server.core.store.encoding.records import KV, KVPair, decode_key, key_range, named
from kvnode.server.core.store.encoding.results import pack
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome, TxnRecord

_OPS_PER_STEP: Final = 4
"""Operations on single keys per step."""
_CAS: Final = int(Verb.CAS)
_GET_TREE: Final = int(Verb.GET_TREE)
_DELETE_TREE: Final = int(Verb.DELETE_TREE)
_LOCK: Final = int(Verb.LOCK)
_TREES_MAX: Final = 8
"""Maximum number of trees in a transaction that are examined to find a large one."""


def _records(command: Txn, verbs: frozenset[Verb]) -> list[AnyRecord]:
    return [op.record for op in command.ops if op.record is not None and op[0] in verbs]


def _deleted_trees(command: Txn) -> list[Extent]:
    prefixes = [op.key for op in command.ops if op[0] == _DELETE_TREE][:_TREES_MAX]
    if prefixes and any(op.record is not None for op in command.ops):
        return []
    return [(KvDeleteTree(prefix), key_range(KV, prefix), 1) for prefix in prefixes]


@applies(
    Txn,
    10,
    lambda txn, source: [one for each in of_operations(txn, source) for one in each],
    needs_fresh_rows=lambda txn, _: bool(_records(txn, WRITING_VERBS)),
    adds_data=lambda txn: any(op[0] in ADDING_VERBS for op in txn.ops),
    sets_keys=True,
    idempotent=True,
    locks=lambda txn: {at: op.key for at, op in enumerate(txn.ops) if op[0] == _LOCK},
    uses_sessions=lambda txn: [
        (at, op.session, op.key) for at, op in enumerate(txn.ops) if op[0] == _LOCK
    ],
    registrations=lambda txn: [as_register(record) for record in _records(txn, ADDING_VERBS)],
    checks=lambda txn: [record.check for record in _records(txn, WRITING_VERBS) if record.check],
    touches_checks=lambda txn: [ANY_CHECK] if _records(txn, WRITING_VERBS) else [],
    ends_sessions=lambda txn, _: [ANY_SESSION] if _records(txn, WRITING_VERBS) else [],
    extents=_deleted_trees,
    result_bytes=lambda txn: txn.read_bytes_max + len(txn.ops) * PAIR_OVERHEAD,
)
def run_txn(batch: Batch, index: int, command: Txn) -> Steps[Result]:
    """Apply a transaction, and merge its writes if no operation failed."""
    fork = batch.fork()
    if batch.precomputed is not None and all(op.record is None for op in command.ops):
        fork.precomputed = partial(batch.precomputed, named=[KV + op.key for op in command.ops])
    outcome = yield from evaluate(fork, index, command)
    if not outcome.errors:
        batch.merge(fork)
    return named(Result, (outcome, index, 0))


def evaluate(batch: Batch, index: int, command: Txn) -> Steps[TxnOutcome]:
    """Run the operations on ``batch``. The caller decides whether to commit the writes."""
    run = _Transaction(batch, index, command)
    for position, op in enumerate(command.ops):
        if op[0] == _DELETE_TREE:
            yield from delete_tree(batch, index, KvDeleteTree(op.key))
            continue
        step = _VERB_HANDLERS.get(op[0])
        if op.record is not None:
            reason = yield from _catalog_operation(run, op, op.record)
        elif op[0] == _GET_TREE:
            reason = yield from _get_tree(run, op)
        else:
            reason = _fail(TxnErrorReason.UNKNOWN_VERB) if step is None else step(run, op)
        if reason is not None:
            run.errors.append(TxnError(position, *reason))
        if position % _OPS_PER_STEP == _OPS_PER_STEP - 1 or op.record is not None:
            yield
    batch.handled_bytes += command.read_bytes_max - run.bytes_left
    if run.errors:
        return TxnOutcome((), tuple(run.errors))
    return named(TxnOutcome, (tuple(run.pairs), (), tuple(run.records)))


_Failure = tuple[int, int | str]


def _fail(reason: TxnErrorReason, detail: int | str = 0) -> _Failure:
    return int(reason), detail


class _Transaction:
    """The state of a running transaction."""

    __slots__ = (
        "as_of",
        "batch",
        "bytes_left",
        "errors",
        "hidden",
        "ids",
        "index",
        "pairs",
        "records",
    )

    def __init__(self, batch: Batch, index: int, command: Txn) -> None:
        self.batch = batch
        self.index = index
        self.as_of = command.as_of
        self.hidden = command.hidden
        self.pairs: list[KVPair] = []
        self.records: list[TxnRecord] = []
        self.errors: list[TxnError] = []
        self.ids: dict[bytes, bytes] = {}
        """The cache for ``find_by_id``."""
        self.bytes_left = command.read_bytes_max

    def written(self, key: bytes) -> None:
        """Add a key to the results, without its value."""
        raw = KV + key
        record = self.batch.get(raw)
        assert record is not None, "it was just written, or read"
        self.pairs.append(decode_key(raw, record, with_value=False))

    def read(self, pair: KVPair) -> _Failure | None:
        """Add a key and its value to the results, or fail if that exceeds the size limit."""
        self.bytes_left -= len(pair.key) + len(pair.value) + PAIR_OVERHEAD
        if self.bytes_left < 0:
            return _fail(TxnErrorReason.TOO_LARGE)
        self.pairs.append(pair)
        return None

    def add_record(self, record: Record) -> _Failure | None:
        """Add a node, service or check to the results, or fail if that exceeds the size limit."""
        self.bytes_left -= len(pack(as_written(record))) + PAIR_OVERHEAD
        if self.bytes_left < 0:
            return _fail(TxnErrorReason.TOO_LARGE)
        self.records.append(TxnRecord(len(self.pairs), AnyRecord.of(record)))
        return None


def _catalog_operation(run: _Transaction, op: TxnOp, wanted: AnyRecord) -> Steps[_Failure | None]:
    """Set, get or delete a node, service or check."""
    batch, verb = run.batch, op.verb
    if verb != Verb.GET:
        run.ids.clear()
    known: Record | None
    if verb == Verb.GET and wanted.node is not None and wanted.node.node_id:
        known = yield from find_by_id(batch, wanted.node.node_id, run.ids)
    else:
        known = CatalogReader(batch).record(wanted)
    is_stale = (known.modify_index if known is not None else 0) != op.index
    match verb:
        case Verb.GET:
            return _fail(TxnErrorReason.NO_KEY) if known is None else run.add_record(known)
        case Verb.SET | Verb.CAS:
            if verb == Verb.CAS and is_stale:
                return _fail(TxnErrorReason.STALE_SET)
            if error := (yield from set_record(batch, run.index, wanted)):
                return _fail(TxnErrorReason.REGISTRY, error)
            known = CatalogReader(batch).record(wanted)
            assert known is not None, "it was just written"
            return run.add_record(known)
        case Verb.DELETE | Verb.DELETE_CAS:
            if verb == Verb.DELETE_CAS and (known is None or is_stale):
                return _fail(TxnErrorReason.STALE_DELETE)
            yield from delete_record(batch, run.index, wanted)
            return None
        case _:
            return _fail(TxnErrorReason.UNKNOWN_VERB)


def _set(run: _Transaction, op: TxnOp) -> _Failure | None:
    verb, key, value, flags, known, _, _, ttl_ns = op
    cas = known if verb == _CAS else None
    if ttl_ns:
        result = put_key(run.batch, run.index, (key, value, flags, cas, "", 0, False, ttl_ns, 0))
    else:
        result = put(run.batch, run.index, (key, value, flags, cas))
    if not result.value:
        return _fail(TxnErrorReason.STALE_SET)
    run.written(key)
    return None


def _lock(run: _Transaction, op: TxnOp) -> _Failure | None:
    batch = run.batch
    if not op.session:
        return _fail(TxnErrorReason.MISSING_SESSION)
    command = (op.key, op.value, op.session, op.flags, run.as_of)
    acquired = lock_key(batch, run.index, command).value
    if acquired is None:
        return _fail(TxnErrorReason.INVALID_SESSION)
    if acquired:
        run.written(op.key)
        return None
    pair = run.batch.pair(op.key)[1]
    held = pair is not None and pair.session
    return _fail(TxnErrorReason.LOCK_HELD if held else TxnErrorReason.LOCK_DELAY)


def _unlock(run: _Transaction, op: TxnOp) -> _Failure | None:
    if not op.session:
        return _fail(TxnErrorReason.MISSING_SESSION)
    command = (op.key, op.value, op.session, op.flags)
    if not unlock_key(run.batch, run.index, command).value:
        return _fail(TxnErrorReason.LOCK_NOT_HELD)
    run.written(op.key)
    return None


def _get(run: _Transaction, op: TxnOp) -> _Failure | None:
    pair = run.batch.pair(op.key)[1]
    return _fail(TxnErrorReason.NO_KEY) if pair is None else run.read(pair)


def _get_or_empty(run: _Transaction, op: TxnOp) -> _Failure | None:
    return run.read(run.batch.pair(op.key)[1] or KVPair(op.key, b"", 0, 0, 0, 0, ""))


def _get_tree(run: _Transaction, op: TxnOp) -> Steps[_Failure | None]:
    found = []
    for start, stop in _visible_ranges(op.key, run.hidden):
        with closing(run.batch.scan(start, stop)) as rows:
            for raw, record in rows:
                found.append(pair := decode_key(raw, record))
                failure = run.read(pair)
                if failure is not None:
                    return failure
                yield
        yield
    # A batch scan returns the batch's own writes first.
    run.pairs[len(run.pairs) - len(found) :] = sorted(found)
    return None


def _visible_ranges(
    prefix: bytes, hidden: tuple[tuple[bytes, bytes], ...]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the ranges of raw keys under a prefix that lie outside ``Txn.hidden``."""
    start, stop = key_range(KV, prefix)
    for at in range(max(0, bisect_right(hidden, (prefix, b"")) - 1), len(hidden)):
        first, end = hidden[at]
        if KV + first >= stop:
            break
        if start < KV + first:
            yield start, KV + first
        if not end:
            return
        start = max(start, KV + end)
    if start < stop:
        yield start, stop


def _check(run: _Transaction, op: TxnOp) -> _Failure | None:
    pair = run.batch.pair(op.key)[1]
    if pair is None:
        return _fail(TxnErrorReason.NO_KEY)
    if op.verb == Verb.CHECK_INDEX and pair.modify_index != op.index:
        return _fail(TxnErrorReason.OTHER_INDEX, pair.modify_index)
    if op.verb == Verb.CHECK_SESSION and pair.session != op.session:
        return _fail(TxnErrorReason.OTHER_SESSION, pair.session)
    run.written(op.key)
    return None


def _check_not_exists(run: _Transaction, op: TxnOp) -> _Failure | None:
    return None if run.batch.pair(op.key)[1] is None else _fail(TxnErrorReason.KEY_EXISTS)


def _delete(run: _Transaction, op: TxnOp) -> _Failure | None:
    cas = op.index if op.verb == Verb.DELETE_CAS else None
    if not delete_key(run.batch, run.index, KvDelete(op.key, cas)).value:
        return _fail(TxnErrorReason.STALE_DELETE)
    return None


_VERB_HANDLERS: Final[dict[int, Callable[[_Transaction, TxnOp], _Failure | None]]] = {
    Verb.SET: _set,
    Verb.CAS: _set,
    Verb.LOCK: _lock,
    Verb.UNLOCK: _unlock,
    Verb.GET: _get,
    Verb.GET_OR_EMPTY: _get_or_empty,
    Verb.CHECK_INDEX: _check,
    Verb.CHECK_SESSION: _check,
    Verb.CHECK_NOT_EXISTS: _check_not_exists,
    Verb.DELETE: _delete,
    Verb.DELETE_CAS: _delete,
}
