"""Corner cases of the Raft core, one property per test."""

import sys

import pytest

from kvnode.errors import MembershipRefused
from kvnode.server.core.raft import replication
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.log import RaftLog
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
)
from kvnode.server.core.raft.progress import Progress, ProgressState
from kvnode.server.core.raft.types import Index, Role, SnapshotMeta, Term
from tests.support.planted import fails_with
from tests.support.raft.cluster import (
    RaftCluster,
    command,
    lid,
    log_of,
    member,
    membership,
    nid,
    without_n3,
)


def test_removing_the_last_other_voter_releases_the_open_read_round() -> None:
    """No other voter is left to respond, so the change itself must confirm the round (RC-30)."""
    cluster = RaftCluster(2)
    leader = cluster.elect(1)
    cluster.isolate(2)
    leader.raw.read_index("r")
    cluster.settle()
    assert not leader.reads
    leader.raw.propose_membership(leader.raw.membership.without(nid(2)))
    cluster.settle()
    assert [state.reads for state in leader.reads] == [["r"]]
    leader.raw.read_index("s")
    cluster.settle()
    assert [state.reads for state in leader.reads] == [["r"], ["s"]]


def test_voter_that_never_responded_does_not_count_for_a_membership_change() -> None:
    """RC-45: a new leader's grace period must not let it remove the only other live voter."""
    cluster = RaftCluster(3)
    cluster.isolate(3)
    leader = cluster.elect(1)
    assert leader.raw.has_term_commit
    with pytest.raises(MembershipRefused):
        leader.raw.propose_membership(leader.raw.membership.without(nid(2)))


def test_learner_that_never_responded_cannot_be_promoted() -> None:
    """RC-45: one of the two voters would be a node that has never responded."""
    cluster = RaftCluster(1)
    leader = cluster.elect(1)
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(2))))
    cluster.settle()
    with pytest.raises(MembershipRefused):
        leader.raw.propose_membership(leader.raw.membership.with_voter(nid(2)))


@fails_with(RaftLog.reset, "stable_index = Index(0)", "stable_index = base.index")
def test_snapshot_is_acknowledged_only_after_the_log_reset_is_durable() -> None:
    """RC-3, RC-37: a late duplicate from before the snapshot must not release the response either."""
    cluster = RaftCluster(3)
    node = cluster[2]
    node.syncs = False
    leader = nid(1)
    cluster.send(node, node.handle())
    meta = SnapshotMeta(lid(10, 1), cluster.first)
    # The term is durable already, so only the entries can hold a reply back.
    node.raw.step(AppendEntries(leader, nid(2), Term(1), lid(5, 1), (), Index(0)))
    assert [m.rejected for m in _write_all(node) if isinstance(m, AppendEntriesReply)] == [True]
    node.raw.step(InstallSnapshot(leader, nid(2), Term(1), meta))
    node.raw.step(AppendEntries(leader, nid(2), Term(1), lid(3, 1), (command(4, 1),), Index(0)))
    assert not [m for m in node.handle() if isinstance(m, AppendEntriesReply)]
    replies = [m for m in _write_all(node) if isinstance(m, AppendEntriesReply)]
    assert {m.match_index for m in replies} == {10}


def _write_all(node):  # type: ignore[no-untyped-def]
    out = node.handle()
    while node.queue:
        out += node.sync_one()
        out += node.handle()
    return out


def test_read_rounds_do_not_resend_the_probe_each_time() -> None:
    """A probe, which can carry a megabyte, is repeated once per heartbeat interval rather than per read."""
    cluster = RaftCluster(3, heartbeat_ticks=3)
    leader = cluster.elect(1)
    cluster.settle()
    leader.raw.report_unreachable(nid(3))
    assert leader.raw.progress_state(nid(3)) == "probe"
    leader.raw.propose([b"x" * 1000])
    first = [m for m in leader.handle() if isinstance(m, AppendEntries) and m.to == nid(3)]
    assert len(first) == 1
    again = []
    for round_number in range(1, 6):
        leader.raw.read_index(round_number)
        leader.handle()
        leader.raw.step(HeartbeatReply(nid(3), nid(1), leader.raw.term, leader.core.read_round))
        again += [m for m in leader.handle() if isinstance(m, AppendEntries) and m.to == nid(3)]
    assert not again
    # A lost probe is still repeated within one interval.
    for _ in range(6):
        leader.raw.tick()
        leader.handle()
        leader.raw.step(HeartbeatReply(nid(3), nid(1), leader.raw.term, 0))
        again += [m for m in leader.handle() if isinstance(m, AppendEntries) and m.to == nid(3)]
    assert 1 <= len(again) <= 3


def test_rejection_at_or_below_the_match_index_is_ignored_while_probing() -> None:
    """RC-26: otherwise a late duplicate would start an endless exchange of probes and rejections."""
    progress = Progress(Index(11), 0)
    progress.acknowledged(Index(10))
    progress.become_probe()
    progress.sent(Index(10), 0, 0, 0)
    assert not progress.refused(Index(10), Index(3))
    assert progress.next_index == 11
    assert progress.probe_sent


def test_hint_below_the_base_triggers_a_snapshot_immediately() -> None:
    """No retained position can match, so further probes are pointless."""
    cluster = RaftCluster(3)
    cluster.isolate(3)
    leader = cluster.elect(1)
    for number in range(20):
        cluster.propose(1, str(number))
    cluster.compact(1, 15)
    cluster.propose(1, "tail")
    leader.raw.report_unreachable(nid(3))
    cluster.network.clear()
    cluster.heal()
    leader.core.progress[nid(3)].next_index = Index(20)
    leader.core.progress[nid(3)].probe_sent = False
    cluster.pump(leader)
    requested = []
    cluster.on_send = lambda m: requested.append(m) if m.to == nid(3) else None  # type: ignore[func-returns-value]
    cluster.settle()
    kinds = [type(m).__name__ for m in requested if isinstance(m, AppendEntries | InstallSnapshot)]
    assert kinds[0] == "InstallSnapshot"
    assert cluster.raw(3).log.last_index == leader.raw.log.last_index


def _steps(function) -> int:  # type: ignore[no-untyped-def]
    """Count the lines that ``function`` executes. Unlike time, this does not depend on machine load."""
    count = 0

    def trace(_frame, _event, _argument):  # type: ignore[no-untyped-def]
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(before)
    return count


def test_find_conflict_does_not_scan_the_log() -> None:
    """Terms never decrease along a log, which permits a binary search."""
    log = RaftLog(lid(0, 0), membership([1]), log_of(*[1] * 10, *[2] * 50_000))
    found = []
    assert _steps(lambda: found.append(log.find_conflict(Index(50_000), Term(1)))) < 500
    assert found == [lid(10, 1)]


def test_slice_copies_only_the_entries_that_it_returns() -> None:
    """A lagging follower catches up through many messages, so each must be cheap."""

    class Counting(list):  # type: ignore[type-arg]
        copied = 0

        def __getitem__(self, key):  # type: ignore[no-untyped-def]
            result = super().__getitem__(key)
            if isinstance(key, slice):
                Counting.copied += len(result)
            return result

    log = RaftLog(lid(0, 0), membership([1]), log_of(*[1] * 20_000))
    log._entries = Counting(log._entries)
    part = log.slice(Index(1), Index(20_001), 1000)
    assert 1 < len(part) < 30
    assert Counting.copied < 2 * len(part) + 10


@fails_with(replication._send_empty, "core.send(", "term is not None and core.send(")
def test_full_window_recovers_after_its_entries_are_lost_and_compacted() -> None:
    """All entries in flight were lost, the window is full, and the leader has compacted past them."""
    cluster = RaftCluster(3, inflight_messages_max=2)
    leader = cluster.elect(1)
    cluster.isolate(3)
    for number in range(6):
        cluster.propose(1, str(number))
    assert leader.raw.progress_state(nid(3)) == "replicate"
    cluster.compact(1, leader.raw.log.applied_index)
    cluster.propose(1, "tail")
    cluster.heal()
    cluster.run(5)
    assert cluster.raw(3).log.last == leader.raw.log.last


def test_a_follower_that_restarts_is_caught_up_again() -> None:
    """The messages sent before the restart are lost, and the loss is not reported (RC-27)."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster[3].crash()
    for number in range(5):
        cluster.propose(1, str(number))
    assert leader.core.progress[nid(3)].state is ProgressState.REPLICATE
    cluster.restart(3)
    cluster.run(3)
    assert cluster.raw(3).log.last == leader.raw.log.last


def test_lost_snapshot_is_resent_after_a_heartbeat_response() -> None:
    """The driver reports the broken stream, and the next heartbeat response starts another (RC-68)."""
    cluster = without_n3(5)
    leader = cluster[1]
    cluster.compact(1, 4)
    leader.raw.report_unreachable(nid(3))
    cluster.settle()
    assert leader.raw.progress_state(nid(3)) in {"probe", "snapshot"}
    cluster.run(2)
    cluster.heal()
    cluster.run(3)
    assert cluster.raw(3).log.last == leader.raw.log.last
    assert leader.raw.role is Role.LEADER


def test_write_of_an_earlier_term_does_not_make_the_own_vote_count() -> None:
    """RC-2: two writes are pending, and only the second contains the vote."""
    cluster = RaftCluster(3)
    node = cluster[2]
    node.syncs = False
    node.raw.step(Heartbeat(nid(1), nid(2), Term(1), Index(0), 0))
    node.handle()
    node.core.become_candidate()
    node.handle()
    node.sync_one()
    assert nid(2) not in node.core.votes
    node.sync_one()
    assert node.core.votes[nid(2)]


def test_transfer_is_cleared_when_the_leader_steps_down() -> None:
    """A reelected leader must not reject proposals because of an old transfer."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster[3].crash()
    leader.raw.transfer_leadership(nid(3))
    cluster.elect(2)
    assert not leader.raw.is_transferring
    cluster.elect(1)
    cluster.propose(1, "x")


def test_write_started_before_a_snapshot_does_not_count_after_it() -> None:
    """RC-5: the log was reset to a snapshot below the entries that were being written."""
    log = RaftLog(lid(0, 0), membership([1]), log_of(1))
    log.append_after(lid(1, 1), [command(index, 1) for index in range(2, 21)])
    log.take_unstable()
    log.reset(lid(15, 2), membership([1]))
    log.append_after(lid(15, 2), [command(index, 2) for index in range(16, 19)])
    log.stable_to()
    assert log.stable_index < 15
    log.take_unstable()
    log.stable_to()
    assert log.stable_index == 18


def test_proposals_do_not_start_a_round_while_one_is_open() -> None:
    """Otherwise every proposal on a busy leader would start its own heartbeat round."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    for number in range(5):
        leader.raw.read_index(number)
        leader.raw.propose([b"x"])
        leader.handle()
    assert leader.core.read_round == 1


def test_candidate_timer_starts_when_its_requests_are_sent() -> None:
    """The candidate's sync and the voters' syncs can together take longer than the election timeout."""
    cluster = RaftCluster(3)
    waiting: dict[str, list[int]] = {node: [] for node in cluster.nodes}
    for node in cluster.nodes.values():
        node.syncs = False
    for now in range(200):
        cluster.tick()
        cluster.settle()
        for node in cluster.nodes.values():
            due = waiting[node.id]
            due += [now + 8] * (len(node.queue) - len(due))
            while due and due[0] <= now:
                due.pop(0)
                cluster.send(node, node.sync_one())
        cluster.settle()
    assert cluster.leader is not None
    assert cluster.leader.raw.log.commit_index > 0


def test_hung_disk_does_not_accumulate_pre_votes() -> None:
    """RC-67: a node that cannot send its pre-votes must not keep queuing new ones."""
    cluster = RaftCluster(3)
    node = cluster[1]
    node.syncs = False
    node.raw.step(Heartbeat(nid(2), nid(1), Term(1), Index(0), 0))
    node.handle()
    cluster.tick([1], 1000)
    assert len(node.queue) == 1
    assert not cluster.network


@fails_with(Core.may_campaign, "log.membership_index > log.commit_index", "False")
def test_leader_of_two_is_reelected_while_its_own_removal_is_uncommitted() -> None:
    """The other node cannot win against the longer log (thesis §4.2.2)."""
    cluster = RaftCluster(2)
    leader = cluster.elect(1)
    cluster.isolate(1)
    leader.raw.propose_membership(cluster.first.without(leader.id))
    cluster.run(30)
    assert cluster.leader is None
    cluster.heal()
    cluster.run(100)
    assert cluster.leader is cluster[2]


@fails_with(Core.may_campaign, "self.last_at_rejection == log.last", "False")
def test_two_of_three_voters_elect_a_leader_despite_an_overwritten_promotion() -> None:
    """RC-20: n1 needs the vote of the learner n4, which has the newest log."""
    cluster = RaftCluster(3, learners=[4])
    leader = cluster.elect(1)
    cluster.isolate(1)
    leader.raw.propose_membership(leader.raw.membership.with_voter(nid(4)))
    cluster.settle()
    cluster.raw(3).forget_leader()
    cluster.raw(2).campaign()
    cluster.pump(cluster[2])
    while cluster.raw(2).role is not Role.LEADER:
        cluster.deliver(cluster.network.pop(0))
    cluster.cut([1], [3], [2, 4])
    cluster.settle()
    cluster[2].crash()
    assert [cluster.raw(n).log.last for n in (1, 3, 4)] == [lid(2, 1), lid(1, 1), lid(2, 2)]
    cluster.heal()
    cluster.run(100)
    assert cluster.leader in (cluster[1], cluster[3])
    assert cluster.leader.raw.has_term_commit
    assert cluster.leader.raw.membership.learners == {nid(4)}


@pytest.mark.parametrize("case", ["not asked", "granted", "log changed"])
def test_learner_that_blocks_no_voter_does_not_campaign(case: str) -> None:
    cluster = RaftCluster(3, learners=[4])
    cluster.elect(1)
    learner = cluster.raw(4)
    learner.forget_leader()
    if case != "not asked":
        last = learner.log.last if case == "granted" else lid(0, 0)
        learner.step(PreVote(nid(2), nid(4), Term(2), last))
    if case == "log changed":
        cluster.propose(1, "x")
        cluster.settle()
    cluster.tick([4], 100)
    assert learner.role is Role.FOLLOWER
