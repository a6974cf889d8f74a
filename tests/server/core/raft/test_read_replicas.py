"""A leader sends few messages to each read replica, so that it can serve hundreds (see ``progress``)."""

from collections import Counter

import pytest

from kvnode.server.core.raft.messages import AppendEntries, Message
from tests.support.raft.cluster import RaftCluster, RaftNode, member, nid

PACE = 5


def start(readers: int) -> tuple[RaftCluster, RaftNode, list[RaftNode]]:
    """Return three voters led by n1, and read replicas that have caught up."""
    cluster = RaftCluster(3, election_ticks=4 * PACE, heartbeat_ticks=2)
    leader = cluster.elect(1)
    found = []
    for number in range(4, 4 + readers):
        found.append(cluster.boot(nid(number)))
        joining = leader.raw.membership.with_learner(member(nid(number)), read_replica=True)
        leader.raw.propose_membership(joining)
        cluster.settle()
    cluster.run(2 * PACE)
    assert all(node.applied == leader.applied for node in found)
    return cluster, leader, found


def test_many_writes_share_one_message() -> None:
    cluster, leader, (reader,) = start(1)
    sent: list[Message] = []
    cluster.on_send = sent.append
    for _ in range(10 * PACE):
        for _ in range(3):
            cluster.propose(1, "a")
        cluster.run(1)
    between = [m for m in sent if nid(4) in (m.to, m.sender)]
    assert len(between) <= 2 * 11, "one message and one response per interval"
    cluster.run(PACE)
    assert reader.applied == leader.applied


def test_write_after_an_idle_period_is_sent_immediately() -> None:
    cluster, leader, (reader,) = start(1)
    for _ in range(3):
        cluster.propose(1, "a")
        assert reader.applied == leader.applied
        cluster.run(PACE)


def test_waiting_read_replica_gets_entries_immediately() -> None:
    """Requests on a read replica wait until its own store has caught up."""
    cluster, leader, (reader, other) = start(2)
    cluster.propose(1, "a")
    cluster.propose(1, "b")
    assert reader.applied != leader.applied
    leader.raw.hurry(reader.id)
    leader.raw.hurry(nid("stranger"))
    cluster.settle()
    assert reader.applied == leader.applied != other.applied


def test_read_replica_gets_only_committed_entries() -> None:
    cluster, leader, (reader,) = start(1)
    before = leader.raw.log.last_index
    cluster.isolate(2, 3)
    cluster.propose(1, "a")
    cluster.run(2 * PACE)
    assert leader.raw.log.last_index == before + 1
    assert reader.raw.log.last_index == before
    cluster.heal()
    cluster.run(2 * PACE)
    assert reader.applied == leader.applied


def test_batch_for_a_read_replica_ends_at_the_commit_index() -> None:
    cluster, leader, (reader,) = start(1)
    cluster.propose(1, "a")
    committed = cluster.propose(1, "b").index
    cluster.isolate(2, 3)
    cluster.propose(1, "c")
    cluster.run(PACE)
    assert leader.raw.log.last_index == committed + 1
    assert reader.raw.log.last_index == committed


def test_heartbeats_to_read_replicas_are_staggered() -> None:
    cluster, leader, readers = start(4 * PACE)
    sent_per_tick: Counter[int] = Counter()
    cluster.on_send = lambda m: sent_per_tick.update([leader.raw.ticks] if m.to in ids else [])
    ids = {reader.id for reader in readers}
    for _ in range(3 * PACE):
        cluster.run(1)
        assert all(reader.core.elapsed <= PACE for reader in readers)
        assert ids <= leader.raw.reachable()
    assert set(sent_per_tick.values()) == {4}


@pytest.mark.parametrize("lost", ["entries", "responses"])
def test_read_replica_catches_up_after_lost_messages(lost: str) -> None:
    cluster, leader, (reader,) = start(1)
    cluster.propose(1, "a")
    cluster.run(PACE)
    leader.raw.propose([b"b"])
    while cluster.network or leader.raw.log.commit_index < leader.raw.log.last_index:
        cluster.pump(leader)
        message = cluster.network.pop(0)
        if (message.to if lost == "entries" else message.sender) != reader.id:
            cluster.deliver(message)
    if lost == "entries":
        assert reader.applied != leader.applied
    for _ in range(3 * PACE):
        cluster.run(1)
    assert reader.applied == leader.applied
    assert leader.raw.match_index(reader.id) == leader.raw.log.last_index


def test_new_leader_learns_the_position_of_a_read_replica() -> None:
    cluster, _, (reader,) = start(1)
    cluster.elect(2)
    cluster.run(2 * PACE)
    leader = cluster[2]
    assert leader.raw.match_index(reader.id) == leader.raw.log.last_index
    assert reader.raw.leader_id == leader.id


def test_promoted_read_replica_gets_uncommitted_entries() -> None:
    cluster, leader, (reader,) = start(1)
    cluster.propose(1, "just before")
    leader.raw.propose_membership(leader.raw.membership.with_voter(reader.id))
    cluster.settle()
    cluster.isolate(2, 3)
    leader.raw.propose([b"a"])
    sent = [m for m in leader.handle() if isinstance(m, AppendEntries)]
    assert {m.to for m in sent} == {nid(2), nid(3), reader.id}


@pytest.mark.parametrize("read_replica", [True, False])
def test_non_voter_forgets_a_silent_leader_without_campaigning(read_replica: bool) -> None:
    """RC-35."""
    cluster, leader, _ = start(0)
    node = cluster.boot(nid(4))
    joining = leader.raw.membership.with_learner(member(nid(4)), read_replica=read_replica)
    leader.raw.propose_membership(joining)
    cluster.run(2 * PACE)
    for _ in range(20 * PACE):
        cluster.run(1)
        assert node.raw.leader_id == nid(1)

    sent: list[Message] = []
    cluster.on_send = sent.append
    cluster.isolate(4)
    cluster.run(8 * PACE)
    assert (node.raw.leader_id, node.raw.term) == (None, leader.raw.term)
    assert not [message for message in sent if message.sender == nid(4)]

    cluster.heal()
    cluster.run(PACE)
    assert node.raw.leader_id == nid(1)
