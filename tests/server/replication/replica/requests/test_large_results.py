"""The result of a transaction that reads a large tree is encoded and decoded in slices."""

from collections import Counter
from typing import Any

import msgpack
import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.errors import RemoteProtocolError
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import AnyRecord, Node
from kvnode.server.core.store.encoding.records import KVPair
from kvnode.server.core.store.results import Result, TxnOutcome, TxnRecord
from kvnode.server.replication.replica import codec
from tests.support.cluster import SimulatedCluster

SLICE = 10
KEYS = [b"tree/%02d" % number for number in range(45)]
PAIRS = tuple([KVPair(key, b"v", 1, 2, 3, 4, "") for key in KEYS])


@pytest.fixture(autouse=True)
def short_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(codec, "PAIRS_PER_STEP", SLICE)


@pytest.mark.interpreted
def test_neither_node_handles_more_than_one_slice_per_iteration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The limit also holds with several concurrent results."""
    cluster = SimulatedCluster(3).found()
    leader, follower = cluster.led_by(0), cluster.machines[1]
    for key in KEYS:
        cluster.submit(leader, KvSet(key, b"v"))
    iteration = 0
    written: Counter[int] = Counter()
    read: Counter[int] = Counter()
    pack, pair = codec._pack, codec._pair

    def packing(value: Any) -> bytes:
        data = pack(value)
        written[iteration] += data.count(b"tree/")
        return data

    def reading(fields: Any) -> KVPair:
        read[iteration] += 1
        return pair(fields)

    def has_response() -> bool:
        nonlocal iteration
        iteration += 1
        return all(completion.calls for completion in waiting)

    monkeypatch.setattr(codec, "_pack", packing)
    monkeypatch.setattr(codec, "_pair", reading)
    txn = Txn((TxnOp(Verb.DELETE, b"x"), TxnOp(Verb.GET_TREE, b"tree")), 10_000)
    waiting = [follower.submit(txn) for _ in range(3)]
    cluster.until(has_response)
    for completion in waiting:
        assert [each.key for each in completion.value.value.pairs] == KEYS
    for counted in (written, read):
        assert (max(counted.values()), counted.total()) == (SLICE, 3 * len(KEYS))


@pytest.mark.parametrize("records", [(), (TxnRecord(3, AnyRecord.of(Node("", "n", "10.0.0.1"))),)])
@pytest.mark.parametrize("count", [SLICE + 1, 2 * SLICE, len(PAIRS)])
def test_sliced_encoding_produces_the_same_bytes(
    count: int, records: tuple[TxnRecord, ...]
) -> None:
    """Every version can therefore decode them."""
    result = Result(TxnOutcome(PAIRS[:count], (), records), 7)
    encoded = finish(codec.encoding_result(result))
    assert encoded == codec.encode_result(result)
    assert finish(codec.decoding_result(encoded)) == result


@pytest.mark.parametrize(
    "data",
    [
        msgpack.packb((PAIRS, ()))[:-30],
        msgpack.packb(((*PAIRS, (b"k",)), ())),
        msgpack.packb((PAIRS,)),
        msgpack.packb((PAIRS, ())) + b"x",
    ],
    ids=["cut off", "no pair", "no errors", "too long"],
)
def test_malformed_data_after_the_first_slice_is_detected(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        finish(codec.decoding_result((data, 7, 0)))
