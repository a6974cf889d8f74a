"""Transaction operations on nodes, services and checks."""

from unittest.mock import Mock

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.store.commands import catalog_txn
from kvnode.server.core.store.commands.base import check_command
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.idempotency import (
    IDEMPOTENCY_KEYS,
    StoredResult,
    decode_stored_result,
    encode_stored_result,
)
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import (
    PASSING,
    AnyRecord,
    Check,
    Node,
    Record,
    Service,
)
from kvnode.server.core.store.results import Result, TxnErrorReason, TxnOutcome
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.codec import decode, decoding_result, encode, encode_result
from tests.support.store.checks import check as audit

NODE = Node("", "n1", "10.0.0.1")
WEB = Service("n1", "web-1", "web", ("a",), port=80)
HEALTH = Check("n1", "c", "c", PASSING, service_id="web-1")
OTHER = Node("7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77", "n2", "10.0.0.2")


def op(verb: Verb, record: Record, index: int = 0) -> TxnOp:
    return TxnOp(verb, b"", index=index, record=AnyRecord.of(record))


def run(store: Store, *ops: TxnOp) -> TxnOutcome:
    command = Txn(ops, 10_000)
    check_command(command)
    assert decode(encode(command)) == command
    [result] = store.apply_batch([(store.applied_index + 1, command)])
    assert audit(store) == []
    assert finish(decoding_result(encode_result(result))) == result
    assert isinstance(result.value, TxnOutcome)
    return result.value


@pytest.fixture
def filled(store: Store) -> Store:
    """A store with node ``n1``, a service and its check, all written at index 1."""
    store.apply_batch([(1, Register("n1", NODE, WEB, (HEALTH,)))])
    return store


@pytest.mark.parametrize("record", [NODE, WEB, HEALTH], ids=lambda record: type(record).__name__)
def test_every_verb_works_on_every_kind_of_record(filled: Store, record: Record) -> None:
    def errors(*ops: TxnOp) -> list[int]:
        return [error.reason for error in run(filled, *ops).errors]

    [found] = run(filled, op(Verb.GET, record)).records
    assert found.record.one.modify_index == 1
    assert errors(op(Verb.CAS, record)) == [TxnErrorReason.STALE_SET]
    assert errors(op(Verb.CAS, record, 9)) == [TxnErrorReason.STALE_SET]
    assert errors(op(Verb.DELETE_CAS, record, 9)) == [TxnErrorReason.STALE_DELETE]
    [same] = run(filled, op(Verb.CAS, record, 1)).records
    assert same == found, "an identical write preserves the index"
    assert errors(op(Verb.DELETE_CAS, record, 1)) == []
    assert errors(op(Verb.DELETE, record)) == []
    assert errors(op(Verb.GET, record)) == [TxnErrorReason.NO_KEY]
    assert errors(op(Verb.DELETE_CAS, record)) == [TxnErrorReason.STALE_DELETE]
    index = filled.applied_index + 1
    [made] = run(filled, op(Verb.CAS, record)).records
    assert made.record.one.create_index == index


def test_catalog_and_key_operations_see_earlier_operations(filled: Store) -> None:
    """Results are returned in the order of the operations."""
    service, check = WEB._replace(node="n2"), HEALTH._replace(node="n2")
    outcome = run(
        filled,
        TxnOp(Verb.SET, b"a", b"1"),
        op(Verb.SET, OTHER),
        op(Verb.SET, service),
        TxnOp(Verb.SET, b"b", b"1"),
        op(Verb.SET, check),
        op(Verb.DELETE, WEB),
        op(Verb.GET, OTHER._replace(name="unknown")),
    )
    assert not outcome.errors
    assert [pair.key for pair in outcome.pairs] == [b"a", b"b"]
    kinds = [(found.position, type(found.record.one)) for found in outcome.records]
    assert kinds == [(1, Node), (1, Service), (2, Check), (2, Node)]
    assert outcome.records[3].record.one.name == "n2", "found by its id"
    catalog = filled.catalog()
    assert catalog.check("n2", "c") is not None
    assert catalog.check("n1", "c") is None, "the check was removed with its service"


def test_lookups_by_node_id_share_one_scan(filled: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """With one scan of all nodes per lookup, a transaction could delay all writes for seconds."""
    reads = Mock(wraps=catalog_txn.key_range)
    run(filled, op(Verb.SET, OTHER))
    monkeypatch.setattr(catalog_txn, "key_range", reads)
    moved = OTHER._replace(address="10.0.0.9")
    operations = [op(Verb.GET, OTHER)] * 5
    found = run(filled, *operations, op(Verb.SET, moved), *operations).records
    addresses = [one.record.node.address for one in found if one.record.node is not None]
    assert addresses == ["10.0.0.2"] * 5 + ["10.0.0.9"] * 6
    assert reads.call_count == 2


def test_failed_operation_rolls_back_the_transaction(filled: Store) -> None:
    before = filled.digest
    outcome = run(
        filled,
        op(Verb.SET, NODE._replace(address="10.0.0.9")),
        op(Verb.DELETE, WEB),
        op(Verb.SET, HEALTH),
        op(Verb.SET, WEB._replace(node="none")),
        TxnOp(Verb.SET, b"a", b"1"),
    )
    assert [(error.op, error.detail) for error in outcome.errors] == [
        (2, "Missing service registration"),
        (3, "Missing node registration"),
    ]
    assert filled.digest == before


def test_only_catalog_operations_require_feature_level_1(filled: Store) -> None:
    """Results with and without catalog records must both survive being stored for an idempotency key."""
    assert level_of(Txn((TxnOp(Verb.SET, b"a"),), 0)) == 0
    assert level_of(Txn((op(Verb.GET, NODE),), 0)) == 1
    for outcome in (run(filled, op(Verb.GET, WEB)), run(filled, TxnOp(Verb.SET, b"a"))):
        kept = StoredResult(2, 0, b"f" * 16, outcome)
        raw = IDEMPOTENCY_KEYS + b"k"
        assert decode_stored_result(raw, encode_stored_result(raw, kept, 9999)) == kept
        assert len(encode_result(Result(outcome, 2))[0]) > 0


def test_returned_records_count_toward_the_size_limit(filled: Store) -> None:
    command = Txn((op(Verb.GET, WEB),), 100)
    assert filled.evaluate(command).errors[0].reason == TxnErrorReason.TOO_LARGE
