"""Operator commands either take effect safely, or fail and change nothing (RC-80)."""

import pytest

from kvnode.errors import MembershipRefused
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from tests.server.replication.replica.membership.pods import stop, voters
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.planted import fails_with


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    return cluster


def leave(*machines: Machine) -> list[Completion]:
    outcomes = [Completion() for _ in machines]
    for machine, outcome in zip(machines, outcomes, strict=True):
        machine.replica.leave(outcome)
    machines[0].cluster.until(lambda: all(outcome.calls for outcome in outcomes))
    return outcomes


@pytest.mark.parametrize("number", [0, 1])
def test_leave_succeeds_only_after_the_removal(cluster: SimulatedCluster, number: int) -> None:
    machine = cluster.machines[number]
    assert leave(machine)[0].value is True
    assert machine.name not in voters(cluster.machines[2])
    assert machine.stored_identity.set_aside
    ended = stop(machine)
    cluster.until(lambda: ended, 1.0)
    assert machine.fatal is None


@pytest.mark.parametrize("number", [0, 1])
def test_leave_that_would_cost_the_quorum_changes_nothing(
    cluster: SimulatedCluster, number: int
) -> None:
    cluster.machines[2].kill()
    cluster.run(0.1)
    machine = cluster.machines[number]
    error = leave(machine)[0].error
    assert isinstance(error, MembershipRefused)
    assert "without n2" in str(error)
    assert (machine.replica.state, cluster.leader()) == ("running", cluster.machines[0])
    assert cluster.submit(machine, KvSet(b"a", b"1"))
    cluster.machines[2].start()
    assert leave(machine)[0].value is True


def test_uncommitted_leave_has_an_unknown_outcome(cluster: SimulatedCluster) -> None:
    cluster.run(1)
    cluster.machines[2].journal.hold = True
    assert leave(cluster.machines[1])[0].effect == "unknown"
    assert cluster.machines[1].replica.state == "running"


def test_last_voter_keeps_its_data_when_all_leave(cluster: SimulatedCluster) -> None:
    assert sorted(outcome.value for outcome in leave(*cluster.machines)) == [False, True, True]
    assert sum(machine.stored_identity.set_aside for machine in cluster.machines) == 2


@fails_with(MembershipManager._remove_when_safe, ">= committed", ">= 0")
def test_removal_does_not_rely_on_a_voter_that_stores_nothing(cluster: SimulatedCluster) -> None:
    leader, follower, full = cluster.machines
    cluster.fill(full, completely=True)
    cluster.submit(leader, KvSet(b"a", b"1"))
    leader.replica.remove_member(follower.record.node_id, outcome := Completion())
    cluster.until(lambda: outcome.calls)
    assert isinstance(outcome.error, MembershipRefused)
    assert cluster.submit(leader, KvSet(b"a", b"2"))


@fails_with(Leadership.transfer_here, "target not in others", "False")
def test_transfer_to_a_dead_voter_does_not_block_writes(cluster: SimulatedCluster) -> None:
    leader, _, dead = cluster.machines
    dead.kill()
    cluster.run(3)
    leader.replica.transfer_leadership(dead.record.node_id, outcome := Completion())
    write = leader.write(b"a")
    cluster.run(0.1)
    assert write.value
    assert isinstance(outcome.error, MembershipRefused)


def test_last_voter_stays_while_the_removal_of_the_other_is_uncommitted() -> None:
    cluster = SimulatedCluster(2).found()
    leader, other = cluster.led_by(0), cluster.machines[1]
    cluster.run(1)
    leader.journal.hold = True
    leader.replica.remove_member(other.record.node_id, Completion())
    cluster.until(lambda: len(leader.replica.raft.membership.voters) == 1)
    (outcome,) = leave(leader)
    assert isinstance(outcome.error, MembershipRefused)
    assert leader.replica.state == "running"
