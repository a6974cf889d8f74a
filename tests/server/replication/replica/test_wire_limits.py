"""The most that a sender can produce stays within each limit of the receiver.

The limits of the previous release are deliberately duplicated here, because its nodes still enforce them.
"""

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvnode.errors import BadRequest, MembershipRefused, Overloaded
from kvnode.server.config.settings import Config
from kvnode.server.core import wire_limits
from kvnode.server.core.raft.core import RaftConfig
from kvnode.server.core.raft.messages import AppendEntries, HeartbeatReply
from kvnode.server.core.raft.types import Entry, EntryKind, Index, LogId, Member, NodeId, Term
from kvnode.server.core.store.commands.idempotency import FINGERPRINT_BYTES, Idempotent
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import KVPair
from kvnode.server.core.store.results import Result, TxnOutcome
from kvnode.server.core.store.snapshot import Dump
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk import log_format, snapshots
from kvnode.server.replication.disk.identity import RUNS_KEPT
from kvnode.server.replication.ports import JOURNAL_CALLS_MAX
from kvnode.server.replication.replica.clocks import renewals
from kvnode.server.replication.replica.codec import encode, encode_result
from kvnode.server.replication.replica.requests import forwarding
from kvnode.server.replication.replica.requests.pending import WriteRequest
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.codec import decode_message, encode_message
from kvnode.server.replication.transport.framing import (
    HEADER_BYTES,
    pack_frame,
    pack_messages,
    unpack_frame,
)
from kvnode.server.replication.transport.settings import TransportSettings
from kvnode.server.replication.transport.snapshot_stream import CHUNK_SLACK_BYTES
from tests.support.cluster import SimulatedCluster as Replicas
from tests.support.raft.cluster import RaftCluster, nid
from tests.support.store.memory import MemoryEngine

pytestmark = pytest.mark.slow

LONGEST_ID = "\N{MATHEMATICAL DOUBLE-STRUCK SMALL K}" * 64
"""Each character takes four bytes."""
LARGEST = 2**63 - 1


def old_unpack(frame: bytes) -> Any:
    """Decode a frame as a node of the previous release would."""
    assert len(frame) - HEADER_BYTES <= 8 * 1024 * 1024 + 64 * 1024
    return msgpack.unpackb(
        frame[HEADER_BYTES:], use_list=False, max_array_len=8192, max_map_len=8192, max_ext_len=0
    )


def appended(entries: tuple[Entry, ...]) -> AppendEntries:
    first = entries[0]
    prev = LogId(Index(first.index - 1), first.term)
    return AppendEntries(
        NodeId(LONGEST_ID), NodeId(LONGEST_ID), Term(LARGEST), prev, entries, Index(LARGEST)
    )


@settings(max_examples=settings().max_examples // 3)
@given(
    st.lists(
        st.tuples(st.integers(1, 9000), st.sampled_from((0, 1, 40, 5000, 2 << 20))), min_size=1
    )
)
def test_every_append_that_a_leader_sends_is_accepted(runs: list[tuple[int, int]]) -> None:
    """Runs of equally sized entries exercise both the count limit and the size limit."""
    cluster = RaftCluster(2)
    leader = cluster.elect(1)
    budget = 16 << 20
    for count, size in runs:
        count = min(count, max(1, budget // (size + 1)))
        budget -= count * size
        leader.raw.propose([bytes(size)] * count)
    sent = [m for m in leader.handle() if isinstance(m, AppendEntries)]
    for frame, _ in pack_messages([encode_message(message) for message in sent]):
        assert frame
        assert len(old_unpack(frame)) > 1
        assert [decode_message(raw) for raw in unpack_frame(frame[HEADER_BYTES:])[1:]]


@pytest.mark.parametrize("count", [8191, 8192, 30_000])
def test_any_number_of_messages_can_be_sent(count: int) -> None:
    """A node that was paused replies to all the heartbeats of that period together."""
    reply = HeartbeatReply(nid(1), nid(2), Term(1), 7)
    frames = list(pack_messages([encode_message(reply)] * count))
    assert sum(number for _, number in frames) == count
    assert [len(old_unpack(frame)) - 1 for frame, _ in frames] == [number for _, number in frames]


def test_largest_entry_fits_in_every_message_that_carries_it() -> None:
    data = bytes(wire_limits.ENTRY_BYTES_MAX)
    entry = Entry(Index(LARGEST - 1), Term(LARGEST), EntryKind.COMMAND, data)
    old_unpack(pack_frame((framing.RAFT, encode_message(appended((entry,))))))
    old_unpack(pack_frame((framing.REQUEST, LARGEST, "write", [data])))
    assert len(data) <= log_format.ENTRY_BYTES_MAX


def test_row_of_the_largest_entry_fits_in_a_snapshot_chunk() -> None:
    store = Store(MemoryEngine())
    store.apply_batch([(Index(1), KvSet(b"small", bytes(250_000)))])
    command = KvSet(b"k" * 1000, b"")
    value_bytes = wire_limits.ENTRY_BYTES_MAX - len(encode(command)) - 4
    command = command._replace(value=bytes(value_bytes))
    assert len(encode(command)) <= wire_limits.ENTRY_BYTES_MAX
    store.apply_batch([(Index(2), command)])
    dump = store.dump()
    assert isinstance(dump, Dump)
    largest = max(map(len, dump))
    dump.close()
    assert value_bytes < largest <= wire_limits.FRAME_BYTES_MAX - CHUNK_SLACK_BYTES
    assert largest <= snapshots.CHUNK_BYTES_MAX


@pytest.mark.parametrize("number", [0, 1])
def test_write_larger_than_an_entry_is_rejected_on_any_node(number: int) -> None:
    """In the log, it would stop every leader in turn."""
    cluster = Replicas(3).found()
    cluster.led_by(0)
    completion = cluster.machines[number].write(b"k", bytes(wire_limits.ENTRY_BYTES_MAX))
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, BadRequest)
    assert "the limit for a log entry" in str(completion.error)


@pytest.mark.parametrize("number", [0, 1])
def test_largest_write_is_replicated_through_any_node(number: int) -> None:
    """Any write that the leader accepts from a client or a restore also works through a follower."""
    cluster = Replicas(3).found()
    cluster.led_by(0)
    completion = cluster.machines[number].write(b"k", bytes(wire_limits.ENTRY_BYTES_MAX - 100))
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    cluster.run(0.5)
    assert [machine.replica.store.count() for machine in cluster.machines] == [1, 1, 1]


def test_hung_disk_rejects_writes_before_the_journal_queue_overflows() -> None:
    """Clients time out and new ones replace them, so the queue would keep growing."""
    cluster = Replicas(1).found()
    leader = cluster.led_by(0)
    last = leader.replica.raft.log.last_index
    leader.journal.pending = lambda: JOURNAL_CALLS_MAX // 2  # type: ignore[method-assign]
    completion = leader.write(b"k")
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, Overloaded)
    assert leader.replica.raft.log.last_index == last


def test_response_to_a_forwarded_batch_fits_in_one_frame() -> None:
    """This includes idempotent transactions and transactions that only write."""
    pair = KVPair(b"k", b"", 2**64 - 1, 2**40, 2**40, 2**40, "s" * 36)
    writes = Txn(tuple([TxnOp(Verb.SET, b"k", b"", 0, 0, "")] * 4096), 0, 0)
    reads = Txn((TxnOp(Verb.GET_TREE, b"", b"", 0, 0, ""),), 6 << 20, 0)
    once = Idempotent(b"i", bytes(FINGERPRINT_BYTES), 1, 1, reads)
    completions = {
        writes: TxnOutcome((pair,) * 4096, ()),
        once: TxnOutcome((pair._replace(value=bytes(6 << 20)),), ()),
    }
    for command, outcome in completions.items():
        request = WriteRequest(command, encode(command), lambda *_: None, 0.0)
        weight = forwarding._weight(request)
        size = len(msgpack.packb(encode_result(Result(outcome, 1, 1))))
        together = max(1, forwarding_batch() // weight)
        assert size * together < wire_limits.FRAME_BYTES_MAX - wire_limits.ENVELOPE_BYTES


def forwarding_batch() -> int:
    return Replicas(1).settings.forward_batch_bytes_max


def test_membership_too_large_for_other_nodes_is_rejected() -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster.run(2)
    new = leader.raw.membership
    for number in range(1100):
        new = new.with_learner(Member(NodeId(f"x{number}"), "n" * 512, "a" * 512))
    with pytest.raises(MembershipRefused, match="would exceed the size limit"):
        leader.raw.propose_membership(new)


def test_follower_requests_no_more_than_the_send_buffer_holds() -> None:
    """Otherwise the leader would consider it dead, and the outcome of all those writes would be unknown."""
    cluster = Replicas(3).found()
    cluster.led_by(0)
    follower = cluster.machines[1]
    requested: list[int] = []
    reads = Txn((TxnOp(Verb.GET_TREE, b"", b"", 0, 0, ""),), 6 << 20, 0)

    def request(_to: Any, method: str, payload: Any, *_: Any) -> None:
        requested.append(len(payload) if method == "write" else 0)

    follower.replica.transport.request = request  # type: ignore[method-assign]
    for _ in range(30):
        follower.submit(reads)
    cluster.run(0.5)
    unsent_max = 2 * TransportSettings().bulk_bytes_max
    assert (
        0 < sum(requested) * reads.read_bytes_max <= unsent_max - renewals.REQUESTS_MAX * (1 << 20)
    )


def test_related_limits_are_consistent() -> None:
    """Check limits that are defined in two places or in two units."""
    config = RaftConfig(node_id=nid(1))
    assert config.append_entries_max <= wire_limits.ARRAY_LEN_MAX
    assert forwarding.WRITES_PER_REQUEST_MAX <= wire_limits.ARRAY_LEN_MAX
    assert RUNS_KEPT <= framing.HELLO_ARRAY_LEN_MAX
    expected = next(f for f in Config.__dataclass_fields__.values() if f.name == "bootstrap_expect")
    assert expected.metadata["bounds"][1] <= wire_limits.ADDRESSES_MAX
