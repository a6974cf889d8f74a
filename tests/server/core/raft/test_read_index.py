"""Linearizable reads without the log (thesis §6.4, RC-30 to RC-32)."""

import pytest

from kvnode.errors import NotLeader
from kvnode.server.core.raft.messages import Heartbeat, HeartbeatReply
from kvnode.server.core.raft.types import Index, LogId, NodeId, Role, Term
from tests.support.raft.cluster import RaftCluster, RaftNode, nid


def served(node: RaftNode) -> list[object]:
    return [read for state in node.reads for read in state.reads]


def confirm(node: RaftNode, sender: int, round_number: int, term: int = 1) -> None:
    node.raw.step(HeartbeatReply(nid(sender), nid(1), Term(term), round_number))
    node.handle()


def start_round(node: RaftNode) -> int:
    """Let the leader start a round and return its number."""
    rounds = {m.read_round for m in node.handle() if isinstance(m, Heartbeat)}
    return max(rounds, default=0)


def test_a_read_waits_for_a_quorum_of_a_round_that_began_after_it() -> None:
    """RC-30."""
    cluster = RaftCluster(5)
    leader = cluster.elect(1)
    leader.raw.read_index("a")
    number = start_round(leader)
    confirm(leader, 2, number)
    confirm(leader, 2, number)
    assert not served(leader), "a duplicated response must count once"
    confirm(leader, 3, number - 1)
    assert not served(leader), "a response to an earlier round must not count (RC-31)"
    confirm(leader, 3, number)
    assert served(leader) == ["a"]


def test_reads_share_rounds_and_one_round_is_open_at_a_time() -> None:
    """Load makes rounds larger rather than more frequent."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    leader.raw.read_index(0)
    first = start_round(leader)
    for read in range(1, 100):
        leader.raw.read_index(read)
        assert not leader.handle()
    assert leader.raw.read_load == 100
    confirm(leader, 2, first)
    assert served(leader) == [0]
    confirm(leader, 2, first + 1)
    assert served(leader) == list(range(100))
    assert leader.raw.read_load == 0


def test_the_read_index_covers_everything_committed_when_the_read_arrived() -> None:
    """RC-30."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    at = cluster.propose(1, "a")
    leader.raw.read_index("r")
    cluster.settle()
    assert leader.reads[-1].index >= at.index


def test_no_read_before_the_terms_first_commit() -> None:
    """RC-22: the new leader does not know yet what its predecessors committed."""
    cluster = RaftCluster(3, logs={1: [1], 2: [1], 3: [1]})
    leader = cluster[1]
    leader.raw.campaign()
    cluster.pump(leader)
    while leader.raw.role is not Role.LEADER:
        cluster.deliver(cluster.network.pop(0))
    leader.raw.read_index("r")
    for _ in range(3):
        leader.raw.tick()
        confirm(leader, 2, 0, term=2)
        confirm(leader, 3, 0, term=2)
    assert not leader.raw.has_term_commit
    assert not leader.raw.is_confirmed_by(nid(2), leader.raw.term)
    assert not served(leader)
    cluster.settle()
    assert [state.index for state in leader.reads] == [2]


def test_a_lost_round_is_repeated_by_the_periodic_heartbeat() -> None:
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    leader.raw.read_index("r")
    number = start_round(leader)
    leader.raw.tick()
    assert start_round(leader) == number
    confirm(leader, 3, number)
    assert served(leader) == ["r"]


def test_single_voter_confirms_reads_alone() -> None:
    cluster = RaftCluster(1, learners=[2])
    leader = cluster.elect(1)
    cluster.isolate(2)
    leader.raw.read_index("r")
    cluster.pump(leader)
    assert served(leader) == ["r"]


@pytest.mark.parametrize("sender", [4, 9])
def test_learners_and_non_members_cannot_confirm_a_read(sender: int) -> None:
    """RC-44."""
    cluster = RaftCluster(3, learners=[4])
    leader = cluster.elect(1)
    leader.raw.read_index("r")
    confirm(leader, sender, start_round(leader))
    assert not served(leader)


def test_responses_of_another_term_do_not_confirm_a_read() -> None:
    """RC-30: a response with an older term is ignored, and one with a newer term deposes the leader."""
    cluster = RaftCluster(3)
    cluster.elect(2)
    cluster.settle()
    leader = cluster.elect(1)
    term = leader.raw.term
    leader.raw.read_index("r")
    number = start_round(leader)
    confirm(leader, 2, number, term=term - 1)
    assert not served(leader)
    confirm(leader, 2, number, term=term + 1)
    assert leader.raw.role is Role.FOLLOWER
    assert not served(leader)
    assert leader.failed_reads == ["r"]


def test_waiting_open_and_confirmed_reads_fail_on_step_down() -> None:
    """RC-32: stepping down also fails reads that were confirmed at the same moment; etcd #21375."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    leader.raw.read_index("confirmed")
    number = start_round(leader)
    leader.raw.read_index("waiting")
    leader.raw.step(HeartbeatReply(nid(2), nid(1), Term(1), number))
    leader.core.open_rounds.append((99, Index(1), ["open"]))
    leader.raw.step(Heartbeat(nid(2), nid(1), Term(2), Index(0), 0))
    leader.handle()
    assert sorted(map(str, leader.failed_reads)) == ["confirmed", "open", "waiting"]
    assert not served(leader)
    assert leader.raw.read_load == 0


def test_follower_rejects_reads() -> None:
    cluster = RaftCluster(3)
    cluster.elect(1)
    with pytest.raises(NotLeader) as caught:
        cluster.raw(2).read_index("r")
    assert caught.value.leader_id == nid(1)
    assert caught.value.took_effect == "no"


def test_round_numbers_restart_in_each_term_and_increase_within_it() -> None:
    """RC-31: a response carries its term, so equal round numbers of two terms are never confused."""
    cluster = RaftCluster(3)
    leader = cluster.elect(1)
    numbers = []
    for read in range(3):
        leader.raw.read_index(read)
        numbers.append(start_round(leader))
        confirm(leader, 2, numbers[-1])
    assert numbers == sorted(set(numbers))
    cluster.elect(2)
    leader = cluster.elect(1)
    leader.raw.read_index("r")
    number = start_round(leader)
    # A late response from the earlier term, with a high round number.
    confirm(leader, 2, 3, term=1)
    assert not served(leader)[3:]
    confirm(leader, NodeId("n3"), number, term=leader.raw.term)  # type: ignore[arg-type]
    assert served(leader)[3:] == ["r"]


@pytest.mark.parametrize("voters", [3, 5])
@pytest.mark.parametrize("paused", [False, True], ids=["partitioned", "paused"])
def test_silent_quorum_delays_a_read_by_at_most_one_heartbeat(voters: int, *, paused: bool) -> None:
    cluster = RaftCluster(voters, heartbeat_ticks=3)
    leader = cluster.elect(1)
    leader.raw.read_index("before")
    cluster.settle()
    other_voters = leader.core.read_quorum - {leader.id}
    assert len(other_voters) == voters // 2
    if paused:
        for node in other_voters:
            cluster[node].up = False
    else:
        cluster.isolate(*other_voters)
    for number in range(10):
        leader.raw.read_index(number)
        cluster.settle()
        waited = 0
        while len(served(leader)) < 2 + number:
            cluster.run(1)
            waited += 1
        assert waited <= (0 if number else 3), "only the first read waits, and for one interval"


def test_all_members_get_heartbeats_while_a_quorum_confirms_reads() -> None:
    """Check quorum, election timers and autopilot rely on the regular heartbeats (RC-17)."""
    cluster = RaftCluster(5, learners=[6], heartbeat_ticks=2)
    leader = cluster.elect(1)
    for _ in range(60):
        for read in range(3):
            leader.raw.read_index(read)
            cluster.settle()
        cluster.run(1)
        assert all(leader.raw.ticks_since_heard(node) <= 2 for node in cluster.nodes)
        assert all(node.core.elapsed <= 2 for node in cluster.nodes.values() if node is not leader)
    assert len(served(leader)) == 180
    assert leader.raw.term == 1


def test_request_of_a_voter_in_the_same_term_confirms_the_leader() -> None:
    """RC-33."""
    cluster = RaftCluster(3, learners=[4])
    raw = cluster.elect(1).raw
    confirming = [number for number in range(1, 6) if raw.is_confirmed_by(nid(number), raw.term)]
    assert confirming == [2, 3]
    assert not cluster[2].raw.is_confirmed_by(nid(3), raw.term)


def test_follower_commits_a_reported_entry_only_if_its_log_has_it() -> None:
    """RC-25."""
    raw = RaftCluster(3, logs={1: [1, 1, 1], 2: [1], 3: [1]})[1].raw
    for index, term, committed in ((4, 1, 0), (3, 2, 0), (2, 1, 2), (1, 1, 2)):
        raw.report_committed(LogId(Index(index), Term(term)))
        assert raw.log.commit_index == committed
