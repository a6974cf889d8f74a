"""Forwarding to the leader: batching, retries, and lost responses (RC-33, RC-58)."""

from functools import partial
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from kvnode.errors import (
    BadRequest,
    DiskNearlyFull,
    KvnodeError,
    LeadershipLost,
    NoLeader,
    NotLeader,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
    Timeout,
)
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.peer_client import PeerClient
from kvnode.server.replication.replica.requests.forwarding import (
    LONG_REQUESTS_MAX,
    READ_REQUESTS_MAX,
    WRITE_REQUESTS_MAX,
    Forwarder,
    serve_writes,
)
from kvnode.server.replication.replica.requests.intake import READ_INDEX
from kvnode.server.replication.replica.requests.pending import (
    PendingRequests,
    ReadRequest,
    WriteRequest,
)
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.support.cluster import Completion, SimulatedCluster
from tests.support.planted import fails_with


class Wire:
    """A fake transport whose requests wait until the test responds."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, str, Any, float, Done[Any]]] = []

    def request(
        self, to: str, method: str, payload: Any, timeout_s: float, done: Done[Any]
    ) -> None:
        self.requests.append((to, method, payload, timeout_s, done))

    def respond(self, value: Any = None, error: KvnodeError | None = None) -> None:
        self.requests.pop(0)[4](value, error)


class Setup:
    def __init__(self) -> None:
        self.pending = PendingRequests(1000, 1 << 20)
        self.wire = Wire()
        self.progress = 0
        settings = ReplicaSettings(forward_batch_bytes_max=100)
        peers = PeerClient(self.wire, None, lambda _peer: None)  # type: ignore[arg-type]
        self.forwarder = Forwarder(
            settings,
            self.pending,
            peers,
            lambda leader, done: peers.call(leader, READ_INDEX, None, 2.0, done),
            self._on_progress,
        )

    def _on_progress(self) -> None:
        self.progress += 1

    def write(self, data: bytes = b"x") -> Completion:
        completion = Completion()
        self.pending.admit(WriteRequest(KvSet(b"k", b""), data, completion, 7.0))
        return completion

    def read(self) -> Completion:
        completion = Completion()
        self.pending.admit(ReadRequest(completion, 7.0))
        return completion

    def flush(self, leader: str = "L") -> None:
        self.forwarder.flush(leader)  # type: ignore[arg-type]


@pytest.fixture
def setup() -> Setup:
    return Setup()


OK = ["ok", [True, 5, 5]]
NOT_LEADER = ["not_leader", "not the leader", "no"]


def test_writes_of_one_cycle_are_batched_up_to_a_size_limit(setup: Setup) -> None:
    for size in (60, 30, 30, 200, 1):
        setup.write(bytes(size))
    setup.flush()
    assert [[len(data) for data in sent[2]] for sent in setup.wire.requests] == [
        [60, 30], [30], [200], [1]
    ]  # fmt: skip


def test_short_writes_are_sent_first_and_separately_from_long_ones(setup: Setup) -> None:
    """A batch completes only when all its writes do, so a short write would wait for the long ones."""
    for size in (5000, 10, 5000, 5000, 5000, 20):
        setup.write(bytes(size))
    setup.flush()
    assert [[len(data) for data in sent[2]] for sent in setup.wire.requests] == [
        [10, 20], *[[5000]] * LONG_REQUESTS_MAX
    ]  # fmt: skip
    setup.write(b"x")
    setup.flush()
    assert setup.wire.requests.pop()[2] == [b"x"], "sent while long writes are in flight"
    setup.wire.respond([OK, OK])
    setup.wire.respond([OK])
    setup.flush()
    assert len(setup.wire.requests) == LONG_REQUESTS_MAX
    assert len(setup.pending.long_writes) == 1


def test_large_delete_is_sent_alone_and_outside_the_window(setup: Setup) -> None:
    """The leader may defer it for minutes."""
    setup.forwarder._is_large_command = lambda request: request.data == b"delete"
    for _ in range(WRITE_REQUESTS_MAX):
        setup.write(b"delete")
    setup.write(b"x")
    setup.write(b"y")
    setup.flush()
    *deletions, others = setup.wire.requests
    assert [sent[2] for sent in deletions] == [[b"delete"]] * WRITE_REQUESTS_MAX
    assert others[2] == [b"x", b"y"]
    assert min(sent[3] for sent in deletions) > 10 * others[3]
    setup.write(b"z")
    setup.flush()
    assert setup.wire.requests[-1][2] == [b"z"]


def test_each_write_gets_its_own_result(setup: Setup) -> None:
    completions = [setup.write() for _ in range(4)]
    setup.flush()
    setup.wire.respond(
        [
            OK,
            ["overloaded", "full", "no"],
            ["leadership_lost", "lost", "unknown"],
            ["disk_nearly_full", "1 MiB free", "no"],
        ]
    )
    assert completions[0].value == Result(True, 5, 5)
    kinds = [type(found.error) for found in completions[1:]]
    assert kinds == [Overloaded, LeadershipLost, DiskNearlyFull]
    assert [found.effect for found in completions[1:]] == ["no", "unknown", "no"]


def test_unappended_writes_are_requeued_in_order_before_newer_ones(setup: Setup) -> None:
    for name in (b"a", b"b", b"c"):
        setup.write(name)
    setup.flush()
    setup.write(b"d")
    setup.wire.respond([NOT_LEADER, OK, NOT_LEADER])
    assert [request.data for request in setup.pending.writes] == [b"a", b"c", b"d"]
    assert setup.progress == 0, "a rejection must not cause a busy loop"


@pytest.mark.parametrize(
    "error",
    [
        NotLeader("x"),
        PeerUnreachable("never written", took_effect="no"),
        Overloaded("too many under way"),
        NoLeader("stopping"),
    ],
)
@fails_with(Forwarder._send_writes, "if not to_retry:", "if True:")
def test_batch_that_had_no_effect_is_requeued(setup: Setup, error: KvnodeError) -> None:
    completions = [setup.write(), setup.write()]
    setup.flush()
    setup.wire.respond(None, error)
    assert [found.calls for found in completions] == [0, 0]
    assert len(setup.pending.writes) == 2
    assert setup.progress == 0, "an immediate retry would be a busy loop"


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (PeerUnreachable("broke", took_effect="unknown"), PeerUnreachable),
        (Timeout("late"), Timeout),
        (RemoteProtocolError("?"), Timeout),
    ],
)
def test_batch_without_a_response_has_an_unknown_outcome(
    setup: Setup, error: KvnodeError, kind: type[KvnodeError]
) -> None:
    """RC-58: it may have been appended."""
    completion = setup.write()
    setup.flush()
    setup.wire.respond(None, error)
    assert isinstance(completion.error, kind)
    assert completion.effect == "unknown"


@pytest.mark.parametrize(
    "response",
    [
        None,
        [],
        [OK, OK],
        ["ok"],
        [[["ok"], "text", "no"]],
        [[5, "text", "no"]],
        [["not_leader", "text"]],
        [["ok", "no result"]],
        [["ok", [True, "five", 5]]],
        [["ok", [b"", 5, 5]]],
    ],
)
def test_malformed_response_only_makes_the_outcome_unknown(setup: Setup, response: Any) -> None:
    """Data from a peer is never trusted."""
    completion = setup.write()
    setup.flush()
    setup.wire.respond(response)
    assert completion.effect == "unknown"
    assert setup.pending.count == 0


def test_unresponsive_leader_does_not_block_its_successor(setup: Setup) -> None:
    """A paused leader occupies a whole window for as long as its connection stays open."""
    for _ in range(WRITE_REQUESTS_MAX + 1):
        setup.write(bytes(100))
    setup.flush("old")
    assert len(setup.wire.requests) == WRITE_REQUESTS_MAX
    setup.flush("old")
    assert len(setup.wire.requests) == WRITE_REQUESTS_MAX, "the window is full"
    setup.flush("new")
    assert setup.wire.requests[-1][0] == "new"
    for _ in range(WRITE_REQUESTS_MAX):
        setup.wire.respond(None, Timeout("late"))
    setup.write()
    setup.flush("new")
    assert len(setup.wire.requests) == 2


def test_reads_sent_to_a_former_leader_are_retried(setup: Setup) -> None:
    """RC-33: the retry is a new request, and a late response to the old one is ignored."""
    first = setup.read()
    setup.flush("old")
    second = setup.read()
    setup.flush("old")
    setup.forwarder.follow(None)
    assert len(setup.pending.reads) == 2
    setup.flush("new")  # type: ignore[arg-type]
    old, _, new = (sent[4] for sent in setup.wire.requests)
    old(3, None)
    assert setup.pending.take_readable(Index(100)) == []
    new(9, None)
    assert setup.pending.take_readable(Index(8)) == []
    for read in setup.pending.take_readable(Index(9)):
        setup.pending.finish(read, "view")
    assert (first.value, second.value) == ("view", "view")


def test_reads_are_batched_while_two_requests_are_in_flight(setup: Setup) -> None:
    for _ in range(5):
        setup.read()
        setup.flush()
    assert len(setup.wire.requests) == READ_REQUESTS_MAX
    setup.wire.respond(4, None)
    setup.flush()
    assert len(setup.wire.requests) == READ_REQUESTS_MAX
    assert not setup.pending.reads


@pytest.mark.parametrize(
    ("value", "error"), [("x", None), (-1, None), (True, None), (None, NotLeader())]
)
def test_read_is_requeued_if_no_read_index_arrives(
    setup: Setup, value: Any, error: KvnodeError | None
) -> None:
    completion = setup.read()
    setup.flush()
    setup.wire.respond(value, error)
    assert completion.calls == 0
    assert len(setup.pending.reads) == 1


# -- retryable writes -----------------------------------------------------------------------------


def once(key: bytes = b"k", keys_max: int = 100_000) -> Idempotent:
    return Idempotent(key, bytes(16), keys_max, 4096, KvAdd(b"n", 1))


def repeatable(setup: Setup, keys_max: int = 100_000) -> Completion:
    completion = Completion()
    command = once(keys_max=keys_max)
    setup.pending.admit(WriteRequest(command, b"once", completion, 7.0))
    return completion


def test_idempotent_writes_are_retried_with_the_next_leader(setup: Setup) -> None:
    """The former leader's host may be gone. Other writes are not retried."""
    again, other = repeatable(setup), setup.write()
    setup.flush("old")
    setup.forwarder.follow(None)  # type: ignore[arg-type]
    assert [request.data for request in setup.pending.writes] == [b"once"]
    setup.flush("new")
    old, new = (sent[4] for sent in setup.wire.requests)
    old(None, PeerUnreachable("silent", took_effect="unknown"))
    assert (again.calls, other.effect) == (0, "unknown")
    assert not setup.pending.writes, "it is in flight"
    new([OK], None)
    assert again.value == Result(True, 5, 5)
    assert setup.pending.count == 0


def test_late_success_from_a_former_leader_counts_but_a_late_error_does_not(
    setup: Setup,
) -> None:
    completions = [repeatable(setup), repeatable(setup)]
    setup.flush("old")
    setup.forwarder.follow(None)  # type: ignore[arg-type]
    setup.wire.respond([OK, NOT_LEADER])
    assert [found.calls for found in completions] == [1, 0]
    assert len(setup.pending.writes) == 2, "no write is queued twice"


@pytest.mark.parametrize("leads", [False, True])
def test_write_completed_by_a_late_response_is_not_resent(setup: Setup, leads: bool) -> None:
    """By the next election its idempotency key may have expired, and newer values may have been written."""
    completion = repeatable(setup)
    setup.flush("old")
    setup.forwarder.follow(None)  # type: ignore[arg-type]
    setup.wire.respond([OK])
    assert completion.calls == 1
    if leads:
        assert setup.pending.take_writes() == []
    else:
        setup.flush("new")
        assert setup.wire.requests == []
    assert not setup.pending.writes


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (None, PeerUnreachable("broke", took_effect="unknown")),
        (None, Timeout("late")),
        ([["leadership_lost", "lost", "unknown"]], None),
    ],
)
def test_unknown_outcome_is_resolved_by_a_retry(
    setup: Setup, response: Any, error: KvnodeError | None
) -> None:
    completion = repeatable(setup)
    setup.flush()
    setup.wire.respond(response, error)
    assert (completion.calls, len(setup.pending.writes)) == (0, 1)
    setup.flush()
    setup.wire.respond([["overloaded", "full", "no"]])
    assert completion.effect == "unknown", "the first attempt may have been executed"


def test_write_that_a_deposed_leader_may_have_appended_is_not_sent_again(setup: Setup) -> None:
    completion = setup.write()
    setup.flush()
    setup.wire.respond([["not_leader", "not the leader", "unknown"]])
    assert (type(completion.error), completion.effect) == (LeadershipLost, "unknown")
    assert not setup.pending.writes


def test_write_is_not_retried_if_few_idempotency_keys_are_retained(setup: Setup) -> None:
    completion = repeatable(setup, keys_max=1000)
    setup.flush()
    setup.wire.respond(None, Timeout("late"))
    assert completion.effect == "unknown"


def test_delete_returned_by_the_leader_is_resent_alone(setup: Setup) -> None:
    """This node was lagging, and considered the delete small."""
    setup.pending.admit(WriteRequest(KvDeleteTree(b"big/"), b"delete", Completion(), 7.0))
    setup.write()
    setup.flush()
    setup.wire.respond([NOT_LEADER, NOT_LEADER])
    setup.flush()
    assert [sent[2] for sent in setup.wire.requests] == [[b"delete"], [b"x"]]


# -- both ends together ---------------------------------------------------------------------------


def submit(
    cluster: SimulatedCluster, sender: int, to: int, method: str, payload: Any
) -> Completion:
    completion = Completion()
    machines = cluster.machines
    machines[sender].transport.request(
        machines[to].record.node_id, method, payload, 30.0, completion
    )
    return completion


def test_write_through_a_follower_is_applied_once_and_completes() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    completion = cluster.machines[1].write(b"k")
    cluster.until(lambda: completion.calls)
    assert completion.value.value is True
    cluster.run(0.5)
    assert all(machine.replica.store.count() == 1 for machine in cluster.machines)


def test_write_is_executed_once_when_the_leaders_host_is_lost() -> None:
    """This holds whether the lost leader had committed the write or never received it."""
    for delay_s in (0.0, 0.0015, 0.003, 0.01):
        cluster = SimulatedCluster(3).found()
        cluster.led_by(0)
        began = cluster.world.now
        completion = cluster.machines[1].submit(once())
        cluster.run(delay_s)
        cluster.isolate(cluster.machines[0])
        cluster.until(lambda: completion.calls)  # noqa: B023  # called immediately
        assert completion.value.value == 1
        assert cluster.world.now - began < cluster.settings.leader_wait_s
        assert cluster.submit(cluster.machines[2], once(b"other")) == 2


def test_write_without_a_result_is_not_retried_forever() -> None:
    """Otherwise its client would wait forever, and its idempotency key would eventually expire."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.until(lambda: all(machine.replica.store.level() for machine in cluster.machines))
    leader.replica.node.life.handle(Trigger.BEGIN_LOAD)
    last = leader.replica.raft.log.last_index
    waiting = []
    for number in range(5):
        waiting.append(cluster.machines[1].submit(once(b"%d" % number)))
        cluster.run(0.05)  # one tick
    cluster.until(lambda: all(completion.calls for completion in waiting), 12.0)
    assert {completion.effect for completion in waiting} == {"unknown"}
    assert leader.replica.raft.log.last_index == last + 5


def test_a_forwarded_write_is_not_forwarded_again() -> None:
    """RC-59: the write is returned, and the node that forwarded it decides what to do."""
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    completion = submit(cluster, 1, 2, "write", [encode(KvSet(b"k", b"v"))])
    cluster.until(lambda: completion.calls)
    assert [part[0] for part in completion.value] == ["not_leader"]
    assert completion.value[0][2] == "no"
    reads = submit(cluster, 1, 2, "read_index", None)
    cluster.until(lambda: reads.calls)
    assert isinstance(reads.error, NotLeader)


def test_invalid_write_is_rejected_without_affecting_its_batch() -> None:
    """The writes come from different clients, and a rejected one is definitely not appended."""
    cluster = SimulatedCluster(3, command_bytes_max=1000).found()
    cluster.led_by(0)
    good = encode(KvSet(b"k", b"v"))
    unknown, bad_type = msgpack.packb((99,)), msgpack.packb((1, "text", b"", 0, None))
    negative = msgpack.packb((1, b"k", b"", -1, None))
    batch = [good, bytes(2000), unknown, bad_type, negative, b"", "text", good]
    completion = submit(cluster, 1, 0, "write", batch)
    cluster.until(lambda: completion.calls)
    assert [part[0] for part in completion.value] == ["ok", *["refused"] * 6, "ok"]
    assert {part[2] for part in completion.value[1:-1]} == {"no"}
    assert cluster.machines[0].fatal is None


def test_rejected_write_fails_with_bad_request() -> None:
    cluster = SimulatedCluster(3, command_bytes_max=1000).found()
    cluster.led_by(0)
    completion = cluster.machines[1].write(b"k", bytes(2000))
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, BadRequest)


@pytest.mark.parametrize("payload", [None, [], "text", {}, [b"x"] * 1025])
def test_malformed_batch_is_rejected(payload: Any) -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    completion = submit(cluster, 1, 0, "write", payload)
    cluster.until(lambda: completion.calls)
    assert completion.error is not None
    assert cluster.machines[0].fatal is None


def test_writes_held_back_by_a_transfer_reach_the_next_leader() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    n0, n1, n2 = cluster.machines
    n0.replica.transfer_leadership(n1.record.node_id, lambda _value, _error: None)
    completions = [machine.write(machine.name.encode()) for machine in (n0, n1, n2)]
    cluster.until(lambda: all(found.calls for found in completions))
    assert [found.value.value for found in completions] == [True] * 3
    assert cluster.leader() is n1


def test_paused_leader_delays_requests_only_until_the_election() -> None:
    """Its process is stopped but its connections stay open, so the transport reports no error."""
    cluster = SimulatedCluster(3, forward_batch_bytes_max=100).found()
    n0 = cluster.led_by(0)
    n1 = cluster.machines[1]
    n0.clock.pause()
    lost: list[Completion] = []
    for number in range(WRITE_REQUESTS_MAX + 4):
        lost.append(n1.write(b"%d" % number, bytes(n1.settings.forward_batch_bytes_max)))
        lost.append(n1.read())
        cluster.run(0.001)
    reads = lost[1::2]
    cluster.until(lambda: cluster.leader() not in (None, n0))
    completion = n1.write(b"after")
    began = cluster.world.now
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    assert cluster.world.now - began < 1.0
    cluster.until(lambda: all(found.calls for found in reads), 1.0)
    assert all(found.error is None for found in reads)


def test_reads_sent_to_a_paused_leader_move_to_its_successor() -> None:
    """This also holds without other requests, and if the reading node itself becomes the leader."""
    cluster = SimulatedCluster(3, read_index_timeout_s=100.0).found()
    n0 = cluster.led_by(0)
    n0.clock.pause()
    n1 = cluster.machines[1]
    completion = n1.read()
    cluster.run(0.01)
    n1.replica.raft.report_unreachable(NodeId("n0"))
    cluster.until(lambda: completion.calls, 6.0)
    assert completion.error is None


def test_queued_requests_fail_with_no_leader_after_the_wait() -> None:
    """Consul holds them for 7 s."""
    cluster = SimulatedCluster(3).found()
    cluster.run(0.1)
    n0 = cluster.machines[0]
    cluster.isolate(n0)
    began = cluster.world.now
    for found in (n0.write(b"k"), n0.read()):
        cluster.until(lambda responses=found: responses.calls)  # type: ignore[misc]
        assert isinstance(found.error, NoLeader)
        assert 7.0 <= cluster.world.now - began < 7.6


def test_follower_read_does_not_wait_for_the_commit_index_broadcast() -> None:
    """Its read index comes from a round that may have involved only other followers."""
    cluster = SimulatedCluster(3, commit_spread_s=5.0, heartbeat_ms=500).found()
    leader = cluster.led_by(0)
    cluster.until(lambda: all(machine.replica.store.level() for machine in cluster.machines))
    for number in range(6):
        write = leader.write(b"k%d" % number)
        cluster.until(partial(getattr, write, "calls"))
        for machine in cluster.machines:
            began = cluster.world.now
            read = machine.read()
            cluster.until(partial(getattr, read, "calls"))
            assert read.error is None
            assert machine.replica.store.get(b"k%d" % number) is not None
            assert cluster.world.now - began < 0.05


@pytest.mark.parametrize("effect", ["no", "unknown"])
def test_leaders_error_without_a_code_is_retried_only_if_the_write_had_no_effect(
    setup: Setup, effect: Any
) -> None:
    error = PeerUnreachable("broke", took_effect=effect)
    intake: Any = SimpleNamespace(write=lambda _command, done, **_options: done(None, error))
    sender: Any = SimpleNamespace()
    data = encode(KvSet(b"k", b""))
    completion = setup.write(data)
    setup.flush()
    serve_writes(intake, 1000, sender, [data], setup.wire.respond)
    if effect == "no":
        assert (completion.calls, len(setup.pending.writes)) == (0, 1)
    else:
        assert (type(completion.error), completion.effect) == (Timeout, "unknown")
        assert not setup.pending.writes
