"""Snapshots, promotions and restores on volumes that hold only one copy of the state (RC-44, RC-79)."""

from dataclasses import replace
from itertools import count

import pytest

from kvnode.errors import CorruptLog, DiskNearlyFull, NoLeader, Overloaded
from kvnode.server.core.raft import replication
from kvnode.server.core.raft.messages import Heartbeat, InstallSnapshot, PreVoteReply, VoteReply
from kvnode.server.core.raft.types import LogId
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.listener import TransportListener
from kvnode.server.replication.replica.membership.operation.promotion import LearnerProgress
from kvnode.server.replication.replica.requests import intake
from kvnode.server.replication.replica.state import incoming_snapshot, recovery
from kvnode.server.replication.replica.state.snapshot_space import SnapshotSpace
from tests.server.replication.replica.state.volumes import CAPACITY, cut_power, limit, nearly_full
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.followers import assert_identical, behind, caught_up
from tests.support.planted import fails_with
from tests.support.store.restores import key_row, pieces

pytestmark = pytest.mark.slow


def discarded() -> tuple[SimulatedCluster, Machine, Machine]:
    """Return a cluster and its two followers. The leader died when the second had discarded its state."""
    cluster, leader, late = nearly_full()
    cluster.until(lambda: not late.replica.store.applied_index)
    leader.kill()
    return cluster, cluster.machines[1], late


@pytest.mark.parametrize(("capacity", "discards"), [(CAPACITY, 1), (2 * CAPACITY, 0)])
def test_old_state_is_discarded_only_if_both_do_not_fit(capacity: int, discards: int) -> None:
    cluster, leader, late = nearly_full()
    limit(late, capacity)
    cluster.until(lambda: caught_up(leader, late))
    assert len(late.events("state_discarded")) == discards
    assert len(leader.events("snapshot_sending")) == 1
    assert_identical(cluster)


def test_nothing_is_sent_or_discarded_if_the_snapshot_cannot_fit() -> None:
    cluster, leader, late = nearly_full()
    limit(late, 76_000)
    cluster.run(5.0)
    assert not leader.events("snapshot_sending")
    assert "enlarge its volume" in leader.events("snapshot_send_failed")[-1]["error"]
    assert "enlarge its volume" in late.replica.status().reason
    assert late.replica.store.get(b"large")
    limit(late)
    cluster.until(lambda: caught_up(leader, late))
    assert late.replica.status().reason == ""


def test_stream_that_runs_out_of_space_is_deleted_and_retried_less_often() -> None:
    cluster, leader, late = nearly_full()
    cluster.until(lambda: not late.replica.store.applied_index)
    late.free_bytes = lambda: CAPACITY - 2 * late.engines.used_bytes()
    cluster.run(25.0)
    assert len(leader.events("snapshot_sending")) == 5, "after pauses of 1, 2, 4 and 8 s"
    assert late.engines.used_bytes() == 0
    limit(late)
    cluster.until(lambda: caught_up(leader, late))


def test_leader_ends_a_stream_that_fills_its_own_volume() -> None:
    cluster, leader, late = nearly_full()
    cluster.network.snapshot_delays[late.name] = 1.0
    cluster.until(lambda: late.events("snapshot_receiving"))
    cluster.run(0.1)
    leader.leave_free(leader.thresholds.send_snapshot - 1)
    cluster.until(lambda: leader.events("snapshot_send_failed"))
    cluster.free_space(leader)
    cluster.until(lambda: caught_up(leader, late))
    assert "leader's volume filled up" in leader.events("snapshot_send_failed")[-1]["error"]


@fails_with(intake._completing_read, "not node.life.has_data", "False")
def test_node_without_a_state_serves_no_requests() -> None:
    cluster, _, late = discarded()
    stale = Completion()
    late.replica.read(Consistency.STALE, stale)
    completions = [stale, late.read(), late.write(b"key")]
    cluster.run(0.01)
    assert [type(each.error) for each in completions] == [NoLeader] * 3
    assert late.replica.read_now(Consistency.STALE) is None
    with pytest.raises(NoLeader):
        late.replica.store.view()


@fails_with(TransportListener.on_messages, " or not node.life.has_data", "")
def test_node_without_a_state_votes_but_acknowledges_no_entries() -> None:
    cluster, other, late = discarded()
    last = late.replica.raft.log.last
    limit(late, 0)
    cluster.until(lambda: other.replica.is_leader)
    write = other.write(b"key")
    cluster.run(3.0)
    assert write.value is None, "only one node could ever apply it"
    assert late.replica.raft.log.last == last
    limit(late)
    cluster.until(lambda: caught_up(other, late))


def test_node_without_a_state_stops_if_it_is_elected() -> None:
    """Only a voter that has lost data can grant it a vote."""
    cluster, other, late = discarded()
    other.kill()
    raft = late.replica.raft
    cluster.until(lambda: raft.leader_id is None)
    raft.campaign()
    raft.step(PreVoteReply(other.name, raft.id, raft.term + 1, True))
    raft.step(VoteReply(other.name, raft.id, raft.term, True))
    late.replica.wake()
    cluster.until(lambda: late.replica.is_leader)
    late.replica.storage.snapshot_space.request_snapshot()
    assert "other voters have lost data" in str(late.fatal)


@fails_with(SnapshotSpace._may_discard, " and not node.raft.log.matches(committed)", "")
def test_node_that_holds_the_offered_entry_keeps_its_state() -> None:
    """The entry may be committed only because of this node."""
    cluster, leader, late = nearly_full()
    cluster.until(lambda: caught_up(leader, late))
    raft = late.replica.raft
    leader.write(b"key")
    cluster.until(lambda: raft.log.last_index > raft.log.commit_index)
    leader.kill()
    offer = [raft.term, *raft.log.last, 70_000]
    response = late.serve(leader.transport.hello, "offer_snapshot", offer)
    cluster.until(lambda: response.calls)
    assert not late.replica.store.is_discarded


@fails_with(SnapshotSpace.is_useful, "self.awaited is not None", "False")
def test_node_without_a_state_accepts_no_earlier_snapshot() -> None:
    """After a restart, that could take it behind the state that it has served."""
    _, _, late = discarded()
    last = late.replica.storage.snapshot_space.awaited.last
    cut_power(late)
    assert late.replica.storage.snapshot_space.is_useful(last)
    assert not late.replica.storage.snapshot_space.is_useful(LogId(last.index - 1, last.term))


@fails_with(replication.require_snapshot, "core.log.matches(committed)", "False")
def test_new_leader_that_has_forgotten_its_commit_index_sends_the_snapshot() -> None:
    cluster, other, late = discarded()
    cut_power(other)
    cluster.until(lambda: late.replica.store.get(b"39"), 15.0)
    assert cluster.submit(late, KvSet(b"key", b"value"))


@fails_with(
    incoming_snapshot.switch_to_empty, "write_marker(snapshots, meta, DISCARDED)", "", CorruptLog
)
def test_node_without_a_state_restarts_with_its_log_and_vote() -> None:
    cluster, other, late = discarded()
    before = late.stored_log()
    cut_power(late)
    assert late.stored_log() == before
    assert late.replica.store.is_discarded
    cluster.until(lambda: caught_up(other, late))


@pytest.mark.gate
@fails_with(recovery._reconcile, "engines.adopt_next()", "pass", CorruptLog)
def test_power_loss_after_any_job_of_the_installation_is_recovered() -> None:
    for jobs in count(1):
        cluster, leader, late = nearly_full()
        late.worker.hold = True
        for _ in range(jobs):
            cluster.until(lambda worker=late.worker: worker.held)
            late.worker.release(1)
        cluster.run(0.01)
        is_complete = caught_up(leader, late)
        cut_power(late)
        limit(late)
        assert_identical(cluster)
        if is_complete:
            break
    assert jobs > 6


@fails_with(LearnerProgress.promotable, "state.has_applied and ", "")
def test_learner_is_not_promoted_before_it_has_loaded_its_snapshot() -> None:
    cluster, leader, _ = behind()
    new = cluster.add("n9")
    new.start()
    cluster.until(new.snapshots.complete)
    new.worker.hold = True
    cluster.run(4.0)
    raft = leader.replica.raft
    assert raft.match_index("n9") == raft.log.last_index
    assert "n9" not in raft.membership.voters
    new.worker.hold = False
    new.worker.release()
    cluster.until(lambda: "n9" in raft.membership.voters)


@pytest.mark.parametrize("through", [0, 1, 2], ids=["leader", "follower", "other agent"])
def test_restore_is_rejected_if_an_agent_lacks_space(through: int) -> None:
    cluster = SimulatedCluster(2).found()
    leader = cluster.led_by(0)
    for name in ("spacious", "full"):
        agent = cluster.add(name)
        agent.settings = replace(cluster.settings, bootstrap_expect=0, read_replica=True)
        agent.reserve_bytes = 1000
        agent.start()
    cluster.until(lambda: len(leader.replica.raft.membership.read_replicas) == 2)
    cluster.run(1.0)
    for piece in pieces([key_row(b"%d" % number) for number in range(9)], 1)[:3]:
        cluster.submit(leader, piece)
    for free, error in ((1, DiskNearlyFull), (1 << 39, type(None))):
        agent.leave_free(free)
        completion = Completion()
        cluster.machines[through].replica.await_restore_prepared(3.0, completion)
        cluster.run(1.0)
        assert (completion.calls, type(completion.error)) == (1, error)


def test_offer_of_a_former_leader_discards_nothing() -> None:
    cluster, leader, late = nearly_full()
    leader.kill()
    cluster.isolate(late)
    offer = [late.replica.raft.term - 1, *leader.replica.raft.log.last, 70_000]
    response = late.serve(leader.transport.hello, "offer_snapshot", offer)
    cluster.until(lambda: response.calls)
    assert isinstance(response.error, Overloaded)
    assert late.replica.store.get(b"large")


def test_snapshot_that_is_not_installed_leaves_the_marker_of_the_discarded_state() -> None:
    """Without the marker, the next start would report lost data or install an abandoned snapshot."""
    cluster, leader, late = nearly_full()
    raft = late.replica.raft

    def depose_the_sender(_message: InstallSnapshot) -> None:
        leader.kill()
        raft.step(Heartbeat(cluster.machines[1].name, raft.id, raft.term + 1, 0, 0))

    late.replica.node.events.snapshot_received.insert(0, depose_the_sender)
    cluster.until(lambda: not leader.is_up and not late.replica.node.life.is_loading)
    cut_power(late)
    assert late.replica.store.is_discarded
    cluster.until(lambda: caught_up(cluster.machines[1], late))


@pytest.mark.parametrize(("terms_ago", "commits"), [(0, True), (1, False)])
def test_only_a_request_of_the_current_term_commits_the_entry_that_it_names(
    terms_ago: int, commits: bool
) -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.run(1.0)
    cluster.isolate(leader)
    leader.write(b"key")
    cluster.run(0.05)
    raft = leader.replica.raft
    request = [raft.term - terms_ago, *raft.log.last]
    response = leader.serve(cluster.machines[1].transport.hello, "request_snapshot", request)
    cluster.until(lambda: response.calls)
    assert response.error is None
    assert (raft.log.commit_index == raft.log.last_index) == commits
