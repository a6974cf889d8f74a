"""Writes with an idempotency key are executed once (RC-58), and the stored results are limited."""

import random

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.core.store.commands import idempotency
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.idempotency import (
    Idempotent,
    ReapIdempotencyKeys,
    StoredResult,
    decode_stored_result,
    encode_stored_result,
)
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import RELEASE, KVPair
from kvnode.server.core.store.encoding.results import pack, unpack
from kvnode.server.core.store.results import RefusalReason, Refused, Result, TxnOutcome
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check

A = "aaaaaaaa-0c4d-4a44-8e0e-5d6f3f1f0a77"
B = "bbbbbbbb-0c4d-4a44-8e0e-5d6f3f1f0a77"
PRINT = b"sixteen bytes..."


def apply(store: Store, command: Command) -> Result:
    [result] = store.apply_batch([(store.applied_index + 1, command)])
    assert check(store) == []
    return result


def written(
    key: bytes, command: Command, print_: bytes = PRINT, keys_max: int = 1000
) -> Idempotent:
    return Idempotent(key, print_, keys_max, 4096, command)


def test_retry_returns_the_first_result(store: Store) -> None:
    first = apply(store, written(b"k", KvAdd(b"n", 5)))
    assert first == Result(5, 1, 1)
    apply(store, KvAdd(b"n", 1))
    assert apply(store, written(b"k", KvAdd(b"n", 5))) == first
    pair = store.get(b"n")
    assert pair is not None
    assert pair.value == b"6"


@pytest.mark.parametrize(
    "command",
    [
        KvSet(b"a", b"1", 0, 7),
        KvDelete(b"a"),
        KvAdd(b"word", 1),
        KvCopy(b"none", b"x", True, False, False, None, 1, 1, 1),
        Txn((TxnOp(Verb.GET, b"word"), TxnOp(Verb.SET, b"b", b"2")), 4096),
        Txn((TxnOp(Verb.GET, b"none"),), 4096),
    ],
    ids=repr,
)
def test_every_kind_of_result_is_replayed(store: Store, command: Command) -> None:
    apply(store, KvSet(b"word", b"five"))
    first = apply(store, written(b"k", command))
    digest = store.digest
    again = apply(store, written(b"k", command))
    assert again == first
    assert type(again.value) is type(first.value)
    assert store.digest == digest


def test_retried_session_create_returns_the_first_session_id(store: Store) -> None:
    """Each attempt generates a new ID, but only the first session exists."""

    def create(session_id: str) -> Idempotent:
        return written(b"k", SessionCreate(session_id, "", "n", 0, RELEASE, "", 0, (), ()))

    assert apply(store, create(A)) == Result(A, 1)
    assert apply(store, create(B)) == Result(A, 1)
    assert [session.session_id for session in store.sessions()] == [A]


def test_different_request_with_the_same_key_is_rejected(store: Store) -> None:
    apply(store, written(b"k", KvSet(b"a", b"1")))
    other = apply(store, written(b"k", KvSet(b"a", b"2"), b"another sixteen."))
    assert other == Result(Refused(RefusalReason.OTHER_REQUEST, 1), 2)
    pair = store.get(b"a")
    assert pair is not None
    assert pair.value == b"1"


def test_retry_of_a_write_with_an_oversized_result_fails_without_executing(store: Store) -> None:
    apply(store, KvSet(b"big", bytes(5000)))
    txn = Txn((TxnOp(Verb.GET, b"big"), TxnOp(Verb.SET, b"a", b"1")), 1 << 20)
    first = apply(store, written(b"k", txn))
    assert isinstance(first.value, TxnOutcome)
    assert apply(store, written(b"k", txn)) == Result(Refused(RefusalReason.NOT_KEPT, 2), 2)


def test_result_size_limit_is_exact_and_huge_results_are_not_packed() -> None:
    def kept(pair: KVPair, count: int, bytes_max: int) -> object:
        write = StoredResult(1, 1, bytes(16), TxnOutcome((pair,) * count, ()))
        return decode_stored_result(b"ik", encode_stored_result(b"ik", write, bytes_max)).value

    shortest, size = KVPair(b"", b"", 0, 0, 0, 0, ""), 44 * 100 + 26
    assert kept(shortest, 100, size) == TxnOutcome((shortest,) * 100, ())
    assert kept(shortest, 100, size - 1) == Refused(RefusalReason.NOT_KEPT, 1)
    cannot_be_packed = shortest._replace(value=1.5)
    assert kept(cannot_be_packed, 101, size) == Refused(RefusalReason.NOT_KEPT, 1)


def test_oldest_keys_are_evicted_at_the_limit(store: Store) -> None:
    for number in range(700):
        entry = written(b"%d" % number, KvAdd(b"n", 1), keys_max=300)
        store.apply_batch([(store.applied_index + 1, entry)])
        assert store.idempotency_key_count() <= 300
    assert check(store) == []
    assert apply(store, written(b"699", KvAdd(b"n", 1))).value == 700
    assert apply(store, written(b"0", KvAdd(b"n", 1))).value == 701, "the key was evicted"


def test_keys_are_reaped_by_age(store: Store) -> None:
    for number in range(5):
        apply(store, written(b"%d" % number, KvAdd(b"n", 1)))
    assert store.idempotency_bound(3, 2) == 2
    assert apply(store, ReapIdempotencyKeys(3)) == Result(3, 6)
    assert store.idempotency_key_count() == 2
    assert apply(store, written(b"4", KvAdd(b"n", 1))).value == 5
    assert apply(store, written(b"2", KvAdd(b"n", 1))).value == 6
    assert apply(store, ReapIdempotencyKeys(3)).value == 0


VALUES = [
    None,
    True,
    False,
    0,
    -(2**63),
    "ç",
    b"\0",
    (),
    (1, (b"k", None), "x"),
]


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_pack_and_unpack_round_trip(value: object) -> None:
    back = unpack(pack(value))
    assert back == value
    assert type(back) is type(value)


def test_malformed_data_and_unsupported_types_are_rejected() -> None:
    good = pack((1, "text", (b"bytes",)))
    for size in range(len(good)):
        with pytest.raises(CorruptLog):
            unpack(good[:size])
    for bad in (b"", b"?", good + b"N", b"I\x01\0\0\0x", b"S\x01\0\0\0\xff", b"Z\0\0\0\0"):
        with pytest.raises(CorruptLog):
            unpack(bad)
    with pytest.raises(TypeError):
        pack(1.5)


def test_corrupt_results_either_decode_or_raise_corrupt_log() -> None:
    rng = random.Random(5)
    pair = KVPair(b"k", b"v" * 9, 1, 2, 3, 4, "s")
    good = [
        idempotency.encode_stored_result(b"ik", idempotency.StoredResult(7, 3, PRINT, value), 4096)
        for value in (
            TxnOutcome((pair, pair), ()),
            Refused(RefusalReason.OVERFLOW, 5, b"x"),
            -5,
            "text",
            None,
        )
    ]
    rejected = 0
    for _ in range(5000):
        record = bytearray(rng.choice(good))
        for _ in range(rng.randrange(1, 4)):
            record[rng.randrange(len(record))] = rng.randrange(256)
        del record[rng.randrange(len(record) // 2, len(record) + 1) :]
        try:
            idempotency.decode_stored_result(b"ik", bytes(record))
        except CorruptLog:
            rejected += 1
    assert rejected > 2000


def test_record_with_an_unknown_format_is_rejected() -> None:
    pair = KVPair(b"k", b"v", 1, 2, 3, 4, "")
    kept = idempotency.StoredResult(7, 3, PRINT, TxnOutcome((pair,), ()))
    record = idempotency.encode_stored_result(b"ik", kept, 4096)
    assert idempotency.decode_stored_result(b"ik", record) == kept
    for bad in (record[:20], record[:16] + b"\x09" + record[17:], record[:-3]):
        with pytest.raises(CorruptLog):
            idempotency.decode_stored_result(b"ik", bad)
    assert idempotency.decode_count(None) == (0, 0)
    with pytest.raises(CorruptLog):
        idempotency.decode_count(record)
