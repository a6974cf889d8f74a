"""The driver saves before it sends, applies only durable entries, and sends nothing after it stops."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from kvnode.errors import (
    DiskFailed,
    InvariantBroken,
    LeadershipLost,
    NoLeader,
    NotLeader,
    Removed,
    Timeout,
)
from kvnode.server.core.raft.messages import (
    AppendEntriesReply,
    Heartbeat,
    InstallSnapshot,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.types import Index, LogId, NodeId, Role, SnapshotMeta, Term
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.replication.disk.journal import Save
from kvnode.server.replication.replica.facade import Consistency
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.mistakes import restart, serving


@pytest.fixture
def cluster() -> SimulatedCluster:
    found = SimulatedCluster(3).found()
    found.led_by(0)
    return found


def sent(machine: Machine) -> list[Any]:
    """Record the messages that the machine passes to its transport from now on."""
    messages: list[Any] = []
    send = machine.transport.send

    def spy(to: NodeId, batch: Any) -> None:
        messages.extend(batch)
        send(to, batch)

    machine.transport.send = spy  # type: ignore[method-assign]
    return messages


# -- the Ready contract -----------------------------------------------------------------------------


def test_follower_acknowledges_only_durable_entries(cluster: SimulatedCluster) -> None:
    """RC-1, RC-3."""
    leader, follower, other = cluster.machines
    cluster.isolate(other)
    follower.journal.hold = True
    messages = sent(follower)
    completion = leader.write(b"k")
    cluster.run(0.3)
    last = follower.replica.raft.log.last_index
    assert last == leader.replica.raft.log.last_index
    replies = [m for m in messages if isinstance(m, AppendEntriesReply)]
    assert all(reply.match_index < last for reply in replies)
    assert completion.calls == 0
    follower.journal.release()
    follower.journal.hold = False
    cluster.until(lambda: completion.calls)


def test_vote_is_sent_only_after_it_is_durable(cluster: SimulatedCluster) -> None:
    """RC-2."""
    voter = cluster.machines[1]
    raft = voter.replica.raft
    voter.journal.hold = True
    messages = sent(voter)
    term = Term(raft.term + 1)
    last = LogId(Index(99), term)
    raft.step(Vote(NodeId("n2"), raft.id, term, last, True))
    voter.replica.wake()
    cluster.run(0.05)
    assert not [m for m in messages if isinstance(m, VoteReply)]
    voter.journal.release()
    cluster.run(0.05)
    replies = [m for m in messages if isinstance(m, VoteReply)]
    assert [(reply.granted, reply.term) for reply in replies] == [(True, term)]
    assert voter.stored_log().hard_state == (term, NodeId("n2"))


def test_store_is_never_ahead_of_the_local_log(cluster: SimulatedCluster) -> None:
    """An entry that is committed but not yet durable locally must not be applied (RC-10)."""
    leader = cluster.machines[0]
    cluster.run(0.1)
    leader.journal.hold = True
    before = leader.replica.store.applied_index
    completion = leader.write(b"k")
    cluster.run(0.3)
    assert leader.replica.raft.log.commit_index > before
    assert leader.replica.store.applied_index == before
    assert completion.calls == 0
    leader.journal.release()
    assert completion.calls == 0 or leader.replica.store.applied_index > before
    leader.journal.hold = False
    cluster.until(lambda: completion.calls)
    assert completion.value.value is True


def test_single_node_cluster_responds_after_its_own_sync() -> None:
    """RC-7."""
    cluster = SimulatedCluster(1).found()
    cluster.until(lambda: cluster.leader() and cluster.machines[0].replica.raft.has_term_commit)
    node = cluster.machines[0]
    node.journal.hold = True
    completion = node.write(b"k")
    cluster.run(0.3)
    assert completion.calls == 0
    node.journal.release()
    node.journal.hold = False
    cluster.until(lambda: completion.calls)


def test_writes_of_one_cycle_share_a_log_write_and_one_frame_per_follower(
    cluster: SimulatedCluster,
) -> None:
    leader = cluster.machines[0]
    messages = sent(leader)
    writes: list[Save] = []
    leader.on_durable = writes.append
    completions = [leader.write(b"%d" % number) for number in range(50)]
    cluster.until(lambda: all(found.calls for found in completions))
    assert len([write for write in writes if write.entries]) == 1
    assert len([m for m in messages if getattr(m, "entries", ())]) == 2


# -- fatal errors -----------------------------------------------------------------------------------


def test_nothing_is_sent_after_a_failed_sync(cluster: SimulatedCluster) -> None:
    """RC-8: no replies, votes, heartbeats or successful responses."""
    leader, follower, _ = cluster.machines
    follower.disk.fails_syncs = True
    completion = leader.write(b"k")
    cluster.until(lambda: follower.fatal)
    assert isinstance(follower.fatal, DiskFailed)
    messages = sent(follower)
    late = follower.read()
    cluster.run(5.0)
    assert messages == []
    assert late.error is None or isinstance(late.error, NoLeader)
    assert follower.replica.status().state == "failed"
    assert completion.value.value is True, "the other nodes form a quorum"


def test_failed_sync_on_the_leader_acknowledges_nothing(cluster: SimulatedCluster) -> None:
    leader = cluster.machines[0]
    leader.disk.fails_syncs = True
    completion = leader.write(b"k")
    cluster.until(lambda: leader.fatal)
    cluster.run(3.0)
    assert completion.value is None
    assert cluster.leader() is not leader


@pytest.mark.interpreted
def test_messages_of_a_failed_cycle_are_not_sent(cluster: SimulatedCluster) -> None:
    """An invariant violation is detected while messages are already in the outbox."""
    leader = cluster.machines[0]
    messages = sent(leader)
    leader.write(b"k")

    class Broken:
        def __getattr__(self, name: str) -> Any:
            if name == "applying":
                raise InvariantBroken("entry 7 holds an unknown command")
            return getattr(store, name)

    store = leader.replica.store
    leader.replica.store = Broken()  # type: ignore[assignment]
    cluster.until(lambda: leader.fatal)
    count = len(messages)
    cluster.run(3.0)
    assert len(messages) == count


def test_messages_posted_after_a_fatal_error_are_not_sent(cluster: SimulatedCluster) -> None:
    """A component that handles an outgoing message may find that the node must stop."""
    leader = cluster.machines[0]
    replica, raft = leader.replica, leader.replica.raft
    messages = sent(leader)
    stop: Any = lambda _message: replica.fail(InvariantBroken("found on the way"))  # noqa: E731
    replica.storage.sender.start = stop  # type: ignore[method-assign]
    meta = SnapshotMeta(raft.log.base, raft.membership)
    replica.consensus.driver._post(InstallSnapshot(raft.id, NodeId("n1"), raft.term, meta))
    replica.consensus.driver._post(Heartbeat(raft.id, NodeId("n1"), raft.term, Index(0), 0))
    replica.consensus.driver._send_outbox()
    assert messages == []


def test_input_that_changes_nothing_triggers_no_cycle(monkeypatch: pytest.MonkeyPatch) -> None:
    """A write takes two cycles on the leader, to propose and to commit it, and one on each follower.

    A follower's disk completion takes none, and neither does the second follower's reply.
    """
    cluster = SimulatedCluster(
        3, tick_ms=1000, heartbeat_ms=2000, election_timeout_ms=20_000
    ).found()
    leader = cluster.led_by(0)
    cluster.run(2.0)
    iterations: Counter[str] = Counter()
    for machine in cluster.machines:
        follow = machine.replica.timers.leader_clock.follow

        def counted(name: str = machine.name, follow: Callable[[], None] = follow) -> None:
            iterations[name] += 1
            follow()

        monkeypatch.setattr(machine.replica.timers.leader_clock, "follow", counted)
    completion = leader.write(b"k")
    cluster.run(0.009)  # the followers learn of the commit only after this
    assert completion.calls
    assert iterations == {"n0": 2, "n1": 1, "n2": 1}


def test_exception_in_a_cycle_stops_the_node(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rest of the cycle's saves, messages and entries would be lost."""
    leader = cluster.machines[0]

    def broken() -> None:
        raise ValueError("a bug")

    monkeypatch.setattr(leader.replica.timers.leader_clock, "follow", broken)
    with pytest.raises(InvariantBroken, match="a bug"):
        leader.replica.consensus.driver.run_cycle()


def test_node_stops_when_it_sees_two_leaders_in_one_term(cluster: SimulatedCluster) -> None:
    """RC-75."""
    leader, other, _ = cluster.machines
    beat = Heartbeat(NodeId("n1"), NodeId("n0"), leader.replica.raft.term, Index(0), 0)
    other.transport.send(NodeId("n0"), [beat])
    cluster.until(lambda: leader.fatal)
    assert isinstance(leader.fatal, InvariantBroken)


# -- losing leadership --------------------------------------------------------------------------------


def test_reads_of_a_deposed_leader_are_served_by_its_successor(cluster: SimulatedCluster) -> None:
    """RC-32. Reads that a peer forwarded are returned to that peer (RC-59)."""
    n0 = cluster.machines[0]
    cluster.isolate(n0)
    own, forwarded = n0.read(), Completion()
    n0.replica.requests.intake.serve_read_index(n0.transport.hello, None, forwarded)
    cluster.until(lambda: forwarded.calls)
    assert isinstance(forwarded.error, NotLeader)
    assert own.calls == 0
    cluster.network.heal()
    cluster.until(lambda: own.calls)
    assert own.error is None


def test_write_replaced_by_another_leader_has_no_effect(cluster: SimulatedCluster) -> None:
    n0 = cluster.machines[0]
    cluster.isolate(n0)
    lost = n0.write(b"lost")
    cluster.until(lambda: not n0.replica.is_leader)
    completion = cluster.machines[1].write(b"kept")
    cluster.until(lambda: completion.calls)
    cluster.network.heal()
    cluster.until(lambda: lost.calls)
    assert isinstance(lost.error, LeadershipLost)
    assert lost.effect == "no"
    assert n0.replica.store.get(b"lost") is None


def test_the_commit_index_reaches_followers_without_traffic(cluster: SimulatedCluster) -> None:
    leader, follower, _ = cluster.machines
    completion = leader.write(b"k")
    cluster.until(lambda: completion.calls)
    cluster.run(0.03)
    stale = Completion()
    follower.replica.read(Consistency.STALE, stale)
    cluster.until(lambda: stale.calls)
    assert follower.replica.store.get(b"k") is not None


def test_stale_reads_need_no_other_node(cluster: SimulatedCluster) -> None:
    n0 = cluster.machines[0]
    cluster.until(lambda: not n0.replica.is_new)
    cluster.isolate(n0)
    cluster.run(5.0)
    completion = Completion()
    n0.replica.read(Consistency.STALE, completion)
    assert completion.calls == 0, "never from inside the call"
    cluster.run(0.01)
    assert completion.value.known_leader is False
    assert completion.value.last_contact_ms > 2000


def test_appended_write_gets_a_new_deadline(cluster: SimulatedCluster) -> None:
    """The timeout for finding a leader no longer applies once the write is in the log."""
    leader, *others = cluster.machines
    for machine in others:
        machine.journal.hold = True
    completion = leader.write(b"k")
    cluster.run(leader.settings.leader_wait_s + 1.0)
    assert completion.calls == 0
    for machine in others:
        machine.journal.hold = False
        machine.journal.release()
    cluster.until(lambda: completion.calls)
    assert completion.error is None


def test_appended_write_times_out_regardless_of_the_leader_wait() -> None:
    cluster = SimulatedCluster(3, leader_wait_s=60, request_timeout_s=2).found()
    leader = cluster.led_by(0)
    cluster.run(1.0)
    for machine in cluster.machines[1:]:
        machine.journal.hold = True
    completion = leader.write(b"k")
    cluster.run(2.5)
    assert isinstance(completion.error, Timeout)
    assert completion.effect == "unknown"


@pytest.mark.slow
def test_zero_leader_wait_still_allows_a_known_leader_to_respond() -> None:
    cluster = SimulatedCluster(3, leader_wait_s=0).found()
    leader, follower = cluster.led_by(0), cluster.machines[1]
    for _ in range(100):
        for machine in (leader, follower):
            completions = [machine.read(), machine.write(b"k")]
            cluster.until(lambda: all(each.calls for each in completions))  # noqa: B023
            assert [each.error for each in completions] == [None, None]
    handed_over = Completion()
    follower.replica.transfer_leadership(None, handed_over)
    cluster.until(lambda: handed_over.calls)
    assert handed_over.error is None


def test_catch_up_index_is_learned_from_the_leader_after_a_start(cluster: SimulatedCluster) -> None:
    cluster.until(lambda: all(m.replica.members.lag.start_index for m in cluster.machines))
    n2 = cluster.machines[2]
    n2.kill()
    completion = cluster.machines[0].write(b"k")
    cluster.until(lambda: completion.calls)
    n2.start()
    assert n2.replica.members.lag.start_index == 0
    cluster.until(lambda: n2.replica.members.lag.start_index)
    assert n2.replica.store.get(b"k") is not None


# -- stopping -----------------------------------------------------------------------------------------


def stop(machine: Machine) -> list[bool]:
    done: list[bool] = []
    machine.replica.stop(lambda: done.append(True))
    return done


def test_stopping_leader_transfers_leadership_and_completes_pending_requests(
    cluster: SimulatedCluster,
) -> None:
    """RC-57."""
    leader = cluster.machines[0]
    completions = [leader.write(b"%d" % number) for number in range(5)]
    completions += [leader.read() for _ in range(5)]
    began = cluster.world.now
    done = stop(leader)
    cluster.until(lambda: done)
    assert cluster.world.now - began < 0.5
    assert [found.error for found in completions] == [None] * 10
    assert cluster.leader() not in (None, leader)


@pytest.mark.slow
def test_continuous_requests_do_not_delay_shutdown(cluster: SimulatedCluster) -> None:
    leader = cluster.machines[0]
    completions: list[Completion] = []

    def more() -> None:
        if len(completions) < 2000:
            completions.append(leader.write(b"k"))
            leader.clock.call_later(0.002, more)

    more()
    cluster.run(0.1)
    began = cluster.world.now
    done = stop(leader)
    cluster.until(lambda: done)
    assert cluster.world.now - began < 1.0
    cluster.run(5.0)
    assert len(completions) == 2000
    rejected = [found for found in completions if found.error is not None]
    assert all(found.calls == 1 for found in completions)
    assert all(isinstance(found.error, NoLeader) for found in rejected)


def test_node_without_a_leader_stops_in_time_and_fails_its_requests(
    cluster: SimulatedCluster,
) -> None:
    n0 = cluster.machines[0]
    cluster.isolate(n0)
    in_log, in_core = n0.write(b"k"), n0.read()
    cluster.run(0.01)
    done = stop(n0)
    cluster.until(lambda: done, n0.settings.stop_wait_s + 1)
    assert in_log.effect == "unknown"
    assert isinstance(in_core.error, NoLeader)
    late = n0.write(b"late")
    cluster.run(0.01)
    assert isinstance(late.error, NoLeader)


def test_read_in_the_core_fails_at_shutdown(cluster: SimulatedCluster) -> None:
    """It is in none of the queues of ``PendingRequests``."""
    n0 = cluster.machines[0]
    cluster.isolate(n0)
    cluster.run(0.02)
    read = n0.read()
    cluster.run(0.02)
    assert not n0.replica.requests.pending.reads
    n0.replica.requests.pending.fail_all()
    assert isinstance(read.error, NoLeader)


def test_forwarded_write_has_an_unknown_outcome_at_shutdown(cluster: SimulatedCluster) -> None:
    leader, n1, _ = cluster.machines
    cluster.until(n1.replica.store.level)
    leader.clock.pause()
    cluster.run(0.01)
    completion = n1.write(b"k")
    cluster.run(0.01)
    n1.replica.requests.pending.fail_all()
    assert completion.effect == "unknown"


def test_single_node_and_empty_node_stop_immediately() -> None:
    cluster = SimulatedCluster(1).found()
    node = cluster.machines[0]
    cluster.until(lambda: node.replica.raft.role is Role.LEADER)
    empty = cluster.add("n7")
    empty.seeds = []
    empty.start()
    began = cluster.world.now
    for machine in (node, empty):
        done = stop(machine)
        cluster.until(lambda done=done: done)  # type: ignore[misc]
    assert cluster.world.now - began < 0.2


def test_stopped_node_ignores_messages_and_serves_nothing(cluster: SimulatedCluster) -> None:
    n1 = cluster.machines[1]
    done = stop(n1)
    cluster.until(lambda: done)
    messages = sent(n1)
    completion = Completion()
    cluster.machines[0].transport.request(NodeId("n1"), "write", [b"x"], 1.0, completion)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, NoLeader)
    assert completion.effect == "no"
    cluster.run(2.0)
    assert messages == []


# -- removal ------------------------------------------------------------------------------------------


def test_removed_node_persists_its_removal_fails_its_requests_and_stops(
    cluster: SimulatedCluster,
) -> None:
    """RC-47."""
    leader, _, n2 = cluster.machines
    cluster.until(lambda: n2.replica.members.lag.start_index)
    gone = Completion()
    leader.replica.remove_member(NodeId("n2"), gone)
    waiting = n2.submit(KvDelete(b"k"))
    cluster.until(lambda: n2.fatal)
    assert gone.calls == 1
    assert isinstance(n2.fatal, Removed)
    assert n2.fatal.served
    assert n2.stored_identity.set_aside, "durable before the process exits"
    assert waiting.calls == 1
    assert n2.replica.status().state == "removed"
    assert n2.replica.requests.pending.count == 0


def test_removal_that_is_never_committed_stops_no_node(cluster: SimulatedCluster) -> None:
    """RC-47: the next leader truncates it."""
    n0, n1, n2 = cluster.machines
    cluster.run(0.5)
    n1.journal.hold = n2.journal.hold = True
    n0.replica.remove_member(NodeId("n2"), Completion())
    cluster.until(lambda: not n0.replica.raft.membership.member(NodeId("n2")))
    restart(n1, n2)
    cluster.network.cut(n0.name, n1.name)
    cluster.until(lambda: n1.replica.is_leader or n2.replica.is_leader)
    cluster.network.heal()
    assert serving(cluster) == cluster.machines
    assert not n2.stored_identity.set_aside


def test_request_from_a_callback_during_shutdown_is_rejected(cluster: SimulatedCluster) -> None:
    n2 = cluster.machines[2]
    again: list[Completion] = []

    def done(_value: Any, _error: Any) -> None:
        again.append(n2.write(b"again"))

    cluster.isolate(n2)
    cluster.until(lambda: n2.replica.raft.leader_id is None)
    n2.replica.write(KvDelete(b"k"), done)
    n2.replica.write(KvDelete(b"k"), done)
    n2.replica.members.removal.removed(n2.replica.cluster_id)
    cluster.until(lambda: n2.fatal)
    cluster.run(0.01)
    assert [type(found.error) for found in again] == [NoLeader, NoLeader]


def test_event_loop_stall_is_logged(cluster: SimulatedCluster) -> None:
    """RC-69: the log must show operators why an election happened."""
    leader = cluster.machines[0]
    leader.clock.pause()
    cluster.run(3.0)
    leader.clock.resume()
    cluster.run(1.0)
    assert [2.5 < fields["seconds"] < 3.0 for fields in leader.events("loop_stalled")] == [True]
    assert cluster.machines[1].events("loop_stalled") == []


@pytest.mark.slow
def test_leader_outage_is_logged_once_with_the_missing_members(cluster: SimulatedCluster) -> None:
    last = cluster.machines[0]
    for other in cluster.machines[1:]:
        other.kill()
    cluster.run(60.0)
    missing = sorted(other.name for other in cluster.machines[1:])
    expected = {"seconds": 15, "not_reached": missing, "voters": 3, "needed": 2}
    assert last.events("no_leader") == [expected]
    for other in cluster.machines[1:]:
        other.start()
    cluster.until(lambda: cluster.leader() is not None)
    cluster.run(20.0)
    assert len(last.events("no_leader")) == 1
    assert [55 < fields["seconds"] < 70 for fields in last.events("outage_ended")] == [True]


def test_leader_with_a_hung_disk_transfers_leadership(cluster: SimulatedCluster) -> None:
    """RC-69: otherwise it would keep sending heartbeats and committing, but never respond to clients."""
    leader = cluster.machines[0]
    leader.journal.hold = True
    completion = leader.write(b"k")
    cluster.until(lambda: cluster.machines[0].replica.raft.role is not Role.LEADER, 60.0)
    cluster.until(lambda: cluster.leader() not in (None, leader))
    assert leader.events("disk_stalled")
    leader.journal.hold = False
    leader.journal.release()
    cluster.until(lambda: completion.calls)
