"""A node with a full volume accepts no entries and gives up leadership; the cluster continues (RC-70)."""

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.store.commands.catalog import Register, UpdateCheck
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition, Node
from kvnode.server.replication.replica.membership.operation.unfit_leader import (
    POLL_INTERVAL_S,
    RECOVERY_S,
)
from tests.support.cluster import SimulatedCluster

pytestmark = pytest.mark.slow

TTL = CheckDefinition(ttl_ns=2 * 10**9)


def start_cluster(**settings: object) -> SimulatedCluster:
    """Start three nodes of the current version."""
    cluster = SimulatedCluster(3, **settings)
    return cluster.found()


def test_full_follower_accepts_no_entries_and_catches_up_once_there_is_space() -> None:
    cluster = start_cluster()
    leader, full, _ = (cluster.led_by(0), *cluster.machines[1:])
    cluster.fill(full, completely=True)
    end = full.replica.raft.log.last_index
    for number in range(20):
        kept = leader.write(b"%d" % number)
        cluster.until(lambda responses=kept: responses.calls)  # type: ignore[misc]
        assert kept.error is None
    cluster.run(5.0)
    assert full.replica.raft.log.last_index == end
    assert leader.replica.raft.match_index(full.record.node_id) <= end, "nothing acknowledged"
    assert leader.replica.is_leader, "the follower started no election"
    assert full.replica.status().leader_id == leader.record.node_id
    assert "the volume is full" in full.replica.status().reason
    cluster.free_space(full)
    cluster.until(lambda: full.replica.store.count() == 20, 5.0)


def test_a_full_follower_still_votes() -> None:
    """A quorum may depend on its vote, which needs no more space than the previous one."""
    cluster = start_cluster()
    leader, full, other = (cluster.led_by(0), *cluster.machines[1:])
    cluster.fill(full, completely=True)
    cluster.run(1.0)
    leader.kill()
    cluster.until(lambda: other.replica.is_leader or full.replica.is_leader)


def test_full_leader_transfers_leadership_to_a_voter_with_free_space() -> None:
    cluster = start_cluster()
    leader, short, roomy = (cluster.led_by(0), *cluster.machines[1:])
    cluster.fill(leader, short)
    cluster.until(lambda: roomy.replica.is_leader, 3 * POLL_INTERVAL_S)
    term = roomy.replica.raft.term
    kept = roomy.write(b"k")
    cluster.until(lambda: kept.calls)
    assert kept.error is None
    cluster.run(10 * POLL_INTERVAL_S)
    assert roomy.replica.raft.term == term, "leadership does not move again"


def test_full_leader_stays_if_no_voter_has_free_space() -> None:
    cluster = start_cluster()
    leader = cluster.led_by(0)
    term = leader.replica.raft.term
    cluster.fill(*cluster.machines)
    cluster.run(5 * POLL_INTERVAL_S)
    assert leader.replica.is_leader
    deleted = leader.submit(KvDelete(b"k"))
    cluster.until(lambda: deleted.calls)
    assert deleted.error is None
    cluster.fill(*cluster.machines, completely=True)
    rejected = leader.submit(KvDelete(b"k"))
    cluster.run(5 * POLL_INTERVAL_S)
    assert isinstance(rejected.error, DiskNearlyFull)
    assert rejected.effect == "no"
    assert leader.replica.raft.term == term
    cluster.free_space(*cluster.machines)
    kept = leader.write(b"k")
    cluster.until(lambda: kept.calls)
    assert kept.error is None


def test_full_leader_appends_no_entries_of_its_own() -> None:
    """Otherwise a check would expire because its updates are rejected."""
    cluster = start_cluster()
    leader = cluster.led_by(0)
    check = Check("n", "c", "c", "passing", type="ttl", definition=TTL, is_local=True)
    cluster.submit(leader, Register("n", Node("", "n", "10.0.0.1"), checks=(check,)))
    cluster.fill(*cluster.machines, completely=True)
    end = leader.replica.raft.log.last_index
    report = UpdateCheck("n", "c", "ttl", "passing", "a new output")
    for _ in range(10):
        rejected = leader.submit(report)
        cluster.run(0.5)
        assert isinstance(rejected.error, DiskNearlyFull)
    assert leader.replica.raft.log.last_index == end
    cluster.free_space(*cluster.machines)
    taken = leader.submit(report)
    cluster.until(lambda: taken.calls)
    assert taken.value.index == end + 1


def test_leadership_is_not_transferred_to_a_lagging_voter() -> None:
    """A lagging voter could not take over in time."""
    cluster = SimulatedCluster(3).found()
    leader, behind, full = (cluster.led_by(0), *cluster.machines[1:])
    behind.journal.hold = True
    kept = leader.write(b"k")
    cluster.until(lambda: kept.calls)
    cluster.fill(full, leader)
    cluster.run(5 * POLL_INTERVAL_S)
    assert leader.replica.is_leader
    behind.journal.hold = False
    behind.journal.release()
    cluster.until(lambda: behind.replica.is_leader, 3 * POLL_INTERVAL_S)


@pytest.mark.gate
def test_leadership_does_not_move_to_a_voter_that_was_nearly_full_a_moment_ago() -> None:
    cluster = start_cluster()
    leader, other = cluster.led_by(0), cluster.machines[1]
    cluster.fill(*cluster.machines)
    cluster.run(1.0)
    other.leave_free(other.thresholds.resume_writes)
    cluster.run(RECOVERY_S - 1.0)
    assert leader.replica.is_leader
    cluster.until(lambda: other.replica.is_leader, 3 * POLL_INTERVAL_S)


@pytest.mark.gate
def test_leadership_settles_while_all_volumes_hover_around_the_reserve() -> None:
    cluster = start_cluster()
    raft = cluster.led_by(0).replica.raft
    term = raft.term
    for machine in cluster.machines * 30:
        cluster.fill(machine)
        cluster.run(0.4 if machine.replica.is_leader else 0.0)
        machine.leave_free(machine.thresholds.ample - 1)
        cluster.run(0.5)
    assert raft.term - term < len(cluster.machines)
