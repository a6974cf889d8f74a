"""Membership changes (thesis §4.1, §4.2, RC-42 to RC-47)."""

import pytest

from kvnode.errors import MembershipRefused, NotLeader
from kvnode.server.core.raft.messages import AppendEntries, HeartbeatReply, TimeoutNow
from kvnode.server.core.raft.types import Index, Membership, Role, Term
from tests.support.raft.cluster import RaftCluster, RaftNode, member, membership, nid


def grow(cluster: RaftCluster, number: int) -> None:
    """Add a node as a learner, let it catch up and promote it."""
    leader = cluster.leader
    assert leader is not None
    cluster.boot(nid(number))
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(number))))
    cluster.settle()
    cluster.run(1)
    leader.raw.propose_membership(leader.raw.membership.with_voter(nid(number)))
    cluster.settle()
    cluster.run(1)


def remove(node: RaftNode, number: int) -> None:
    node.raw.propose_membership(node.raw.membership.without(nid(number)))


def test_cluster_grows_from_one_to_five_voters_and_back() -> None:
    cluster = RaftCluster(1)
    cluster.elect(1)
    for number in (2, 3, 4, 5):
        grow(cluster, number)
    assert len(cluster.raw(5).membership.voters) == 5
    for number in (5, 4, 3, 2):
        remove(cluster[1], number)
        cluster.settle()
        cluster.run(1)
    assert cluster.raw(1).membership.voters == {nid(1)}
    cluster.propose(1, "alone")
    assert cluster.raw(1).log.commit_index == cluster.raw(1).log.last_index


def test_change_takes_effect_when_appended() -> None:
    """RC-42: the leader and the promoted learner commit the promotion without the other voter."""
    cluster = RaftCluster(2, learners=[3])
    leader = cluster.elect(1)
    cluster.run(1)
    cluster.isolate(2)
    leader.raw.propose_membership(leader.raw.membership.with_voter(nid(3)))
    cluster.settle()
    assert leader.raw.log.commit_index == leader.raw.log.membership_index == 2
    assert cluster.raw(3).membership.voters == {nid(1), nid(2), nid(3)}


def test_truncated_change_is_rolled_back() -> None:
    """RC-42."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster.isolate(1)
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(4))))
    cluster.pump(leader)
    assert nid(4) in leader.raw.membership.learners
    cluster.elect(2)
    cluster.heal()
    cluster.run(3)
    assert nid(4) not in leader.raw.membership.learners


@pytest.mark.parametrize(
    ("new", "why"),
    [
        (membership([1, 2, 3, 4, 5]), "one voter"),
        (membership([1, 2, 4]), "one voter"),
        (membership([1]), "one voter"),
        (membership([1, 2, 3], [3]), "both"),
        (membership([1, 2, 3])._replace(members=()), "record"),
        (membership([1, 2, 3])._replace(learners=frozenset({nid(8)})), "record"),
    ],
)
def test_invalid_change_is_rejected(new: Membership, why: str) -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    last = leader.raw.log.last_index
    with pytest.raises(MembershipRefused, match=why):
        leader.raw.propose_membership(new)
    assert leader.raw.log.last_index == last


def test_the_last_voter_cannot_be_removed() -> None:
    cluster = RaftCluster(1)
    leader = cluster.elect(1)
    with pytest.raises(MembershipRefused, match="last voter"):
        remove(leader, 1)


def test_one_change_at_a_time() -> None:
    """RC-43, thesis §4.1."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    remove(leader, 3)
    with pytest.raises(MembershipRefused, match="not committed"):
        remove(leader, 2)
    cluster.settle()
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(4))))


def test_no_change_before_the_terms_first_commit() -> None:
    """RC-43; see the 2015 membership bug in ``test_paper``."""
    cluster = RaftCluster(3, logs={1: [1], 2: [1], 3: [1]})
    leader = cluster[1]
    leader.raw.campaign()
    cluster.pump(leader)
    while leader.raw.role is not Role.LEADER:
        cluster.deliver(cluster.network.pop(0))
    with pytest.raises(MembershipRefused, match="has not committed an entry"):
        remove(leader, 3)
    cluster.settle()
    remove(leader, 3)


def test_removal_that_leaves_no_live_majority_is_rejected() -> None:
    """RC-45: the dead voter must be removed first."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster.run(1)
    cluster.isolate(3)
    cluster.run(11)
    with pytest.raises(MembershipRefused, match="reachable"):
        remove(leader, 2)
    remove(leader, 3)
    cluster.settle()
    assert leader.raw.log.commit_index == leader.raw.log.membership_index


def test_a_learner_may_be_added_or_removed_while_a_voter_is_down() -> None:
    """A learner counts towards no quorum (RC-44)."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    cluster[3].crash()
    cluster.run(11)
    cluster.boot(nid(4))
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(4))))
    cluster.settle()
    remove(leader, 4)
    cluster.settle()
    assert leader.raw.log.commit_index == leader.raw.log.membership_index


def test_removed_node_id_cannot_rejoin() -> None:
    """RC-47."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    remove(leader, 3)
    cluster.settle()
    with pytest.raises(MembershipRefused, match="removed"):
        leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(3))))


def test_change_is_rejected_on_a_follower_and_during_a_transfer() -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    with pytest.raises(NotLeader) as caught:
        remove(cluster[2], 3)
    assert caught.value.leader_id == nid(1)
    cluster.isolate(3)
    leader.raw.transfer_leadership(nid(3))
    with pytest.raises(NotLeader):
        remove(leader, 3)


def test_a_removed_leader_does_not_count_itself_and_steps_down_when_it_is_committed() -> None:
    """RC-46, thesis §4.2.2."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    remove(leader, 1)
    cluster.pump(leader)
    requests = [m for m in cluster.network if isinstance(m, AppendEntries)]
    cluster.network.clear()
    cluster.deliver(requests[0])
    cluster.settle()
    assert leader.raw.role is Role.LEADER
    assert leader.raw.log.commit_index == 1, "the removed leader must not count itself"
    named = []
    leader.on_send = lambda _node, m: named.append(m) if isinstance(m, TimeoutNow) else None  # type: ignore[func-returns-value]
    cluster.deliver(requests[1])
    cluster.settle()
    assert leader.raw.role is Role.FOLLOWER
    assert len(named) == 1
    assert cluster.leader is not None, "the successor must not wait for an election timeout"
    cluster.run(40)
    assert cluster.leader.id != nid(1)
    assert leader.raw.term == 1, "the removed leader must not campaign"


def test_removed_follower_does_not_disrupt_the_cluster() -> None:
    """RC-47: it may never learn of its removal, but pre-vote and check quorum contain it (RC-15, RC-17)."""
    cluster = RaftCluster(4)
    leader = cluster.elect(1)
    cluster.isolate(4)
    cluster.run(11)
    remove(leader, 4)
    cluster.settle()
    cluster.heal()
    cluster.run(60)
    assert leader.raw.role is Role.LEADER
    assert leader.raw.term == 1
    assert cluster.raw(4).membership.voters == cluster.first.voters


def test_responses_from_a_removed_node_are_ignored() -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    remove(leader, 3)
    cluster.settle()
    leader.raw.step(HeartbeatReply(nid(3), nid(1), Term(1), 7))
    assert leader.raw.ticks_since_heard(nid(3)) == 0
    assert leader.raw.match_index(nid(3)) == 0
    assert leader.raw.progress_state(nid(3)) == ""


def test_the_membership_survives_compaction_snapshot_and_restart() -> None:
    """RC-36, RC-42."""
    cluster = RaftCluster(1)
    leader = cluster.elect(1)
    grow(cluster, 2)
    cluster.propose(1, "a")
    cluster.compact(1, leader.raw.log.applied_index)
    grow(cluster, 3)
    assert cluster[3].snapshots
    for number in (1, 2, 3):
        cluster[number].crash()
        node = cluster.restart(number)
        assert node.raw.membership.voters == {nid(1), nid(2), nid(3)}


def test_new_learner_is_probed_from_the_end_of_the_log_and_catches_up() -> None:
    cluster = RaftCluster(1)
    leader = cluster.elect(1)
    for number in range(5):
        cluster.propose(1, str(number))
    cluster.boot(nid(2))
    leader.raw.propose_membership(leader.raw.membership.with_learner(member(nid(2))))
    (request,) = [m for m in leader.handle() if isinstance(m, AppendEntries)]
    assert request.prev.index == leader.raw.log.last_index - 1
    cluster.run(3)
    assert cluster.raw(2).log.last_index == leader.raw.log.last_index
    assert cluster[2].applied[Index(2)].data == b"0"
