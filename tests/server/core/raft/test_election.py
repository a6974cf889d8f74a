"""Pre-vote, voting, check quorum and leadership transfer (Raft §5.2, §5.4.1; thesis §3.10, §4.2.3,
§9.6).
"""

import random

import pytest

from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.types import ZERO, HardState, Index, Role, SnapshotMeta, Term
from tests.support.raft.cluster import Disk, RaftCluster, lid, log_of, membership, nid


def sent(node, kind):  # type: ignore[no-untyped-def]
    return [m for m in node.handle() if isinstance(m, kind)]


def every_message(term: int) -> list[Message]:
    """Return messages of the types that carry the sender's term, from n1 to n2."""
    a, b, t = nid(1), nid(2), Term(term)
    meta = SnapshotMeta(lid(1, 1), membership([1, 2, 3]))
    return [
        PreVoteReply(a, b, t, granted=False),
        Vote(a, b, t, lid(9, 9), transfer=False),
        VoteReply(a, b, t, granted=False),
        AppendEntries(a, b, t, ZERO, (), Index(0)),
        AppendEntriesReply(a, b, t, Index(0), False, Index(0), Term(0)),
        Heartbeat(a, b, t, Index(0), 0),
        HeartbeatReply(a, b, t, 0),
        InstallSnapshot(a, b, t, meta),
        TimeoutNow(a, b, t),
    ]


@pytest.mark.parametrize("message", every_message(7), ids=lambda m: type(m).__name__)
def test_higher_term_makes_the_receiver_a_follower(message: Message) -> None:
    """RC-13 and Raft fig. 2, "Rules for Servers", for each message type and role."""
    for role in ("follower", "pre_candidate", "candidate", "leader"):
        cluster = RaftCluster(3)
        node = cluster[2]
        if role == "leader":
            cluster.elect(2)
        elif role == "pre_candidate":
            node.raw.campaign()
        elif role == "candidate":
            node.raw.campaign()
            node.handle()
            node.raw.step(PreVoteReply(nid(3), nid(2), Term(1), granted=True))
        node.handle()
        assert node.raw.role.value == role
        if role == "leader" and isinstance(message, Vote):
            continue  # a leader ignores vote requests, which is tested below
        node.raw.step(message)
        assert (node.raw.role, node.raw.term) == (Role.FOLLOWER, 7)


@pytest.mark.parametrize("message", every_message(1), ids=lambda m: type(m).__name__)
def test_message_with_a_lower_term_changes_nothing(message: Message) -> None:
    """RC-13, RC-27. Only a stale leader gets a response, which carries the new term (RC-18)."""
    cluster = RaftCluster(3, terms={1: 5, 2: 5, 3: 5})
    node = cluster[2]
    before = node.raw.describe()
    node.raw.step(message)
    responses = node.handle()
    assert node.raw.describe() == before
    if isinstance(message, AppendEntries | Heartbeat):
        assert responses == [HeartbeatReply(nid(2), nid(1), Term(5), 0)]
    else:
        assert not responses


def test_messages_for_other_nodes_are_ignored() -> None:
    """A node can receive messages meant for the previous owner of its address (RC-27)."""
    cluster = RaftCluster(3)
    node = cluster[2]
    node.raw.step(Heartbeat(nid(1), nid(3), Term(9), Index(0), 0))
    assert node.raw.term == 0


def test_pre_vote_changes_no_term() -> None:
    """RC-15: nothing is persisted and no timer is reset."""
    cluster = RaftCluster(3)
    one, two = cluster[1], cluster[2]
    two.core.elapsed = 7
    one.raw.campaign()
    cluster.pump(one)
    cluster.deliver(next(m for m in cluster.network if m.to == two.id))
    assert one.raw.term == two.raw.term == 0
    assert (two.raw.vote, two.core.elapsed) == (None, 7), (
        "RC-14: a pre-vote must not reset the timer"
    )
    assert not one.queue
    assert one.disk.hard_state == (0, None)


@pytest.mark.parametrize("kind", [VoteReply, PreVoteReply])
@pytest.mark.parametrize("term", [0, 1, 2])
def test_response_counts_only_in_its_own_election_phase(kind: type[Message], term: int) -> None:
    """RC-16: the type and term of a response identify its phase; canonical/raft #196."""
    cluster = RaftCluster(5)
    node = cluster[1]
    node.raw.campaign()
    node.handle()
    for other in (2, 3):
        node.raw.step(kind(nid(other), nid(1), Term(term), True))  # type: ignore[call-arg]
        node.handle()
    if kind is PreVoteReply and term == 1:
        assert node.raw.role is Role.CANDIDATE
        for other in (2, 3):  # duplicated pre-votes do not count as votes
            node.raw.step(PreVoteReply(nid(other), nid(1), Term(1), granted=True))
            node.handle()
        assert node.raw.role is Role.CANDIDATE
    else:
        assert node.raw.role in {Role.PRE_CANDIDATE, Role.FOLLOWER}
        assert node.raw.role is not Role.LEADER


def test_duplicated_vote_counts_once() -> None:
    cluster = RaftCluster(5)
    node = cluster[1]
    node.raw.campaign()
    node.handle()
    for other in (2, 3):
        node.raw.step(PreVoteReply(nid(other), nid(1), Term(1), granted=True))
    node.handle()
    for _ in range(3):
        node.raw.step(VoteReply(nid(2), nid(1), Term(1), granted=True))
        node.handle()
    assert node.raw.role is Role.CANDIDATE
    node.raw.step(VoteReply(nid(9), nid(1), Term(1), granted=True))
    assert node.raw.role is Role.CANDIDATE, "votes of non-voters must not count"
    node.raw.step(VoteReply(nid(3), nid(1), Term(1), granted=True))
    assert node.raw.role is Role.LEADER


def test_own_vote_counts_only_once_it_is_durable() -> None:
    """RC-2: even a single node is not the leader until its vote is on disk."""
    cluster = RaftCluster(1)
    node = cluster[1]
    node.syncs = False
    node.raw.campaign()
    node.handle()
    assert node.raw.role is Role.CANDIDATE
    node.sync_one()
    assert node.raw.role is Role.LEADER


@pytest.mark.parametrize(
    ("mine", "theirs", "granted"),
    [
        ([1, 1], [1, 1], True),
        ([1, 1], [1, 1, 1], True),
        ([1, 1], [1], False),
        ([1, 1], [2], True),
        ([1, 2], [1, 1, 1], False),
        ([], [], True),
        ([1], [], False),
    ],
)
def test_a_vote_needs_a_log_at_least_as_up_to_date(mine, theirs, granted) -> None:  # type: ignore[no-untyped-def]
    """RC-12, Raft §5.4.1. The same rule applies to pre-votes."""
    last = log_of(*theirs)[-1].id if theirs else ZERO
    for message in (
        PreVote(nid(1), nid(2), Term(5), last),
        Vote(nid(1), nid(2), Term(5), last, transfer=False),
    ):
        cluster = RaftCluster(3, logs={2: mine})
        cluster[2].raw.step(message)
        (response,) = sent(cluster[2], PreVoteReply | VoteReply)
        assert response.granted is granted


def test_one_vote_per_term_is_granted_idempotently() -> None:
    """Raft §5.2: first come, first served. A duplicated request gets the same response."""
    cluster = RaftCluster(3)
    node = cluster[2]
    responses = []
    for sender in (1, 3, 1):
        node.raw.step(Vote(nid(sender), nid(2), Term(4), ZERO, transfer=False))
        responses += sent(node, VoteReply)
    assert [a.granted for a in responses] == [True, False, True]


def test_no_vote_against_a_leader_of_the_same_term() -> None:
    """The term already has a leader, so no other candidate can win it."""
    cluster = RaftCluster(3)
    node = cluster[2]
    node.raw.step(Heartbeat(nid(1), nid(2), Term(4), Index(0), 0))
    node.raw.step(Vote(nid(3), nid(2), Term(4), ZERO, transfer=False))
    (response,) = sent(node, VoteReply)
    assert not response.granted


def test_only_a_granted_vote_or_the_leader_resets_the_election_timer() -> None:
    """RC-14, hashicorp/raft #609."""
    cluster = RaftCluster(3, logs={2: [1, 1]})
    node = cluster[2]
    node.core.elapsed = 8
    node.raw.step(Vote(nid(1), nid(2), Term(4), ZERO, transfer=False))
    assert node.core.elapsed == 8, "a rejected vote must not reset the timer"
    node.raw.step(Vote(nid(1), nid(2), Term(4), lid(2, 1), transfer=False))
    assert node.core.elapsed == 0
    node.core.elapsed = 8
    node.raw.step(Heartbeat(nid(1), nid(2), Term(3), Index(0), 0))
    assert node.core.elapsed == 8, "a stale leader must not reset the timer"
    node.raw.step(Heartbeat(nid(1), nid(2), Term(4), Index(0), 0))
    assert node.core.elapsed == 0


def test_election_timeout_is_redrawn_for_each_election() -> None:
    """RC-14: two nodes that collided once must not collide forever."""
    cluster = RaftCluster(3, draw=lambda node: random.Random(node))
    node = cluster[1]
    drawn = set()
    for _ in range(40):
        cluster.tick([1], 20)
        drawn.add(node.core.timeout)
        cluster.network.clear()
    assert len(drawn) > 4
    assert all(10 <= ticks < 20 for ticks in drawn)


@pytest.mark.parametrize("kind", ["pre_vote", "vote"])
def test_node_with_an_active_leader_ignores_vote_requests(kind: str) -> None:
    """RC-17, thesis §4.2.3: a node that lost contact disrupts neither the followers nor the leader."""
    cluster = RaftCluster(3)
    cluster.elect(1)
    for number in (1, 2):
        node = cluster[number]
        message: Message = (
            PreVote(nid(3), nid(number), Term(9), lid(9, 9))
            if kind == "pre_vote"
            else Vote(nid(3), nid(number), Term(9), lid(9, 9), transfer=False)
        )
        node.raw.step(message)
        assert not node.handle()
        assert node.raw.term == 1
    cluster.tick([2], 10)
    assert cluster.raw(2).leader_id == nid(1)
    cluster.network.clear()
    cluster[2].raw.step(PreVote(nid(3), nid(2), Term(9), lid(9, 9)))
    assert [m.granted for m in sent(cluster[2], PreVoteReply)] == [True]


def test_a_learner_never_campaigns_but_votes() -> None:
    """RC-20, etcd #10998: it may have been promoted without knowing it yet."""
    cluster = RaftCluster(2, learners=[3])
    cluster.tick([3], 100)
    cluster[3].raw.campaign()
    assert cluster.raw(3).role is Role.FOLLOWER
    cluster[3].raw.step(Vote(nid(1), nid(3), Term(1), ZERO, transfer=False))
    assert [m.granted for m in sent(cluster[3], VoteReply)] == [True]


def test_node_without_a_membership_never_campaigns() -> None:
    """An empty node stays silent until a leader contacts it."""
    cluster = RaftCluster(1)
    empty_node = cluster.boot(nid(7), Disk())
    for _ in range(100):
        empty_node.raw.tick()
    assert empty_node.raw.role is Role.FOLLOWER
    assert not empty_node.handle()


def test_pre_candidate_becomes_a_follower_when_it_cannot_win() -> None:
    cluster = RaftCluster(3, terms={1: 3, 2: 3, 3: 3}, logs={2: [1], 3: [1]})
    cluster[1].raw.campaign()
    cluster.settle()
    assert cluster.raw(1).role is Role.FOLLOWER
    assert cluster.raw(1).term == 3


def test_split_vote_is_retried_in_a_new_term() -> None:
    """Raft §5.2."""
    cluster = RaftCluster(2)
    for number in (1, 2):
        cluster[number].raw.campaign()
        cluster.pump(cluster[number])
    cluster.settle()
    assert cluster.raw(1).term == cluster.raw(2).term == 1
    assert cluster.leader is None
    cluster.run(25)
    assert cluster.leader is not None
    assert cluster.leader.raw.term == 2


def test_a_leader_steps_down_after_an_election_timeout_without_a_quorum() -> None:
    """RC-17: it steps down after exactly one election timeout."""
    cluster = RaftCluster(5)
    leader = cluster.elect(1)
    cluster.cut([1, 2])
    cluster.run(9)
    assert leader.raw.role is Role.LEADER
    cluster.run(1)
    assert leader.raw.role is Role.FOLLOWER
    assert leader.raw.term == 1, "stepping down must not change the term"


def test_leader_with_a_minimal_quorum_stays_leader() -> None:
    cluster = RaftCluster(5)
    leader = cluster.elect(1)
    cluster.isolate(4, 5)
    cluster.run(60)
    assert leader.raw.role is Role.LEADER


def test_broken_connection_to_the_leader_shortens_the_election_timeout() -> None:
    """The follower campaigns sooner, but the pre-vote keeps it from deposing a live leader."""
    cluster = RaftCluster(3)
    cluster.elect(1)
    cluster[2].raw.report_unreachable(nid(3))
    assert cluster[2].core.elapsed < 10, "only the leader's connection matters"
    cluster[2].raw.report_unreachable(nid(1))
    cluster.tick([2], 2)
    assert cluster.raw(2).role is Role.PRE_CANDIDATE
    cluster.settle()
    assert cluster.raw(2).term == 1, "n3 still hears from the leader"
    cluster.run(2)
    assert cluster.raw(2).leader_id == nid(1)


# -- transfer ------------------------------------------------------------------------------------------


def test_timeout_now_is_obeyed_only_from_the_leader_in_its_term() -> None:
    """RC-19, RC-27."""
    cluster = RaftCluster(3, learners=[4])
    cluster.elect(1)
    for sender, to, term in ((3, 2, 1), (1, 2, 0), (1, 4, 1), (3, 2, 5)):
        cluster[to].raw.step(TimeoutNow(nid(sender), nid(to), Term(term)))
        assert cluster.raw(to).role is Role.FOLLOWER
    assert cluster.raw(2).term == 5, "a higher term must still be adopted"
    cluster[3].raw.step(TimeoutNow(nid(1), nid(3), Term(1)))
    assert cluster.raw(3).role is Role.CANDIDATE


def test_repeated_timeout_now_starts_no_second_election() -> None:
    cluster = RaftCluster(3)
    cluster.elect(1)
    for term in (1, 1, 2):
        cluster[3].raw.step(TimeoutNow(nid(1), nid(3), Term(term)))
        assert (cluster.raw(3).role, cluster.raw(3).term) == (Role.CANDIDATE, 2)


def test_transfer_is_aborted_when_its_target_is_removed() -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster.isolate(3)
    leader.raw.transfer_leadership(nid(3))
    assert leader.raw.is_transferring
    leader.core.log.append(
        leader.core.log._entries[0]._replace(
            index=Index(leader.raw.log.last_index + 1), kind=2, data=membership([1, 2]).encode()
        )
    )
    leader.core.track_members(leader.raw.log.last_index)
    assert not leader.raw.is_transferring


def test_reads_continue_during_a_transfer() -> None:
    """A read needs no log entry, and its round shows whether this node is still the leader."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster.isolate(3)
    leader.raw.transfer_leadership(nid(3))
    leader.raw.read_index("r")
    cluster.settle()
    assert [state.reads for state in leader.reads] == [["r"]]


def test_the_old_leader_grants_its_vote_to_the_target() -> None:
    cluster = RaftCluster(2)
    leader = cluster.elect(1)
    leader.raw.transfer_leadership(nid(2))
    cluster.settle()
    assert cluster.raw(2).role is Role.LEADER
    assert cluster.raw(1).vote == nid(2)


def test_vote_is_remembered_after_a_restart() -> None:
    """RC-2, thesis §3.8."""
    cluster = RaftCluster(3)
    cluster[2].raw.step(Vote(nid(1), nid(2), Term(1), ZERO, transfer=False))
    cluster[2].handle()
    cluster[2].crash()
    cluster.restart(2)
    assert cluster[2].disk.hard_state == HardState(Term(1), nid(1))
    cluster[2].raw.step(Vote(nid(3), nid(2), Term(1), ZERO, transfer=False))
    (response,) = sent(cluster[2], VoteReply)
    assert not response.granted
