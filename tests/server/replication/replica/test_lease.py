"""With ``read_mode = lease``, the leader serves reads locally while its lease is valid (decision 0003)."""

import pytest

from kvnode.errors import DiskFailed
from kvnode.server.core.raft.messages import Lease
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.lifecycle import Trigger
from tests.support.builds import PREVIOUS_BUILD
from tests.support.cluster import Completion, Machine, SimulatedCluster

PROMISED_S = 0.5
"""Half of the default election timeout."""


def cluster(**settings: str) -> SimulatedCluster:
    """Start three nodes, and let the first be the leader for a while."""
    found = SimulatedCluster(3, **settings)
    found.found().led_by(0)
    found.run(3.0)
    return found


def submit(machine: Machine, consistency: Consistency = Consistency.DEFAULT) -> Completion:
    completion = Completion()
    machine.replica.read(consistency, completion)
    return completion


def is_served_locally(found: SimulatedCluster, machine: Machine, consistency: Consistency) -> bool:
    """Whether a read completes too quickly to have involved another node."""
    completion = submit(machine, consistency)
    found.run(0.0)
    return completion.value is not None


def test_leader_serves_reads_locally_until_its_lease_expires() -> None:
    found = cluster(read_mode="lease")
    leader, follower = found.machines[:2]
    assert is_served_locally(found, leader, Consistency.DEFAULT)
    assert not is_served_locally(found, leader, Consistency.CONSISTENT)
    assert not is_served_locally(found, follower, Consistency.DEFAULT)
    found.isolate(leader)
    began = found.world.now
    while is_served_locally(found, leader, Consistency.DEFAULT):
        found.run(0.01)
    assert found.world.now - began < PROMISED_S * 0.9
    assert leader.replica.is_leader, "it has not noticed the partition"
    late = submit(leader)
    found.until(lambda: found.leader() not in (leader, None))
    assert found.world.now - began > PROMISED_S
    assert not late.calls


def test_leased_read_is_synchronous_once_everything_is_applied() -> None:
    found = cluster(read_mode="lease")
    leader, follower = (machine.replica for machine in found.machines[:2])
    assert leader.read_now(Consistency.DEFAULT) == (True, 0)
    assert leader.read_now(Consistency.CONSISTENT) is None
    assert follower.read_now(Consistency.DEFAULT) is None
    assert follower.read_now(Consistency.STALE).known_leader
    leader.node.life.handle(Trigger.BEGIN_LOAD)
    found.machines[0].write(b"a")
    found.until(lambda: leader.raft.log.commit_index > leader.store.applied_index)
    assert leader.read_now(Consistency.DEFAULT) is leader.read_now(Consistency.STALE) is None
    leader.node.life.handle(Trigger.END_LOAD)
    found.run(0.1)
    assert leader.read_now(Consistency.DEFAULT) is not None
    found.isolate(found.machines[0])
    found.run(PROMISED_S * 0.9)
    assert leader.is_leader
    assert leader.read_now(Consistency.DEFAULT) is None


def test_reads_use_a_quorum_without_the_setting() -> None:
    found = cluster()
    assert not is_served_locally(found, found.machines[0], Consistency.DEFAULT)
    assert all(machine.record.promise_ms == 0 for machine in found.machines)


def test_promise_is_durable_before_it_is_given() -> None:
    """A follower that restarts immediately still honours it."""
    found = cluster(read_mode="lease")
    leader, follower, other = found.machines
    assert follower.record.promise_ms == 500
    follower.kill()
    other.kill()
    found.isolate(leader)
    began = found.world.now
    follower.start()
    other.start()
    for machine in (follower, other):
        machine.replica.raft._core.elapsed = 1000
    found.until(lambda: found.leader() not in (leader, None))
    assert found.world.now - began > PROMISED_S


@pytest.mark.gate
def test_no_promise_while_an_older_version_could_still_open_the_data() -> None:
    """That version would ignore the promise and vote. The leader may learn of the new level first."""
    found = SimulatedCluster(3, finalize_after_s=0)
    found.machines[0].build = PREVIOUS_BUILD
    found.found(level=0).led_by(0)
    leader, follower = (machine.replica.raft for machine in found.machines[:2])
    follower.step(Lease(leader.id, follower.id, follower.term, 1, 500))
    found.run(1.0)
    assert follower.promise_wanted_ms == 500
    assert found.machines[1].record.promise_ms == 0


def test_lease_ends_before_leadership_is_transferred() -> None:
    found = cluster(read_mode="lease")
    leader = found.machines[0]
    leader.replica.raft.transfer_leadership(found.machines[1].record.node_id)
    assert not leader.replica.requests.lease.holds()


def test_follower_that_cannot_store_its_promise_stops_without_making_it() -> None:
    found = SimulatedCluster(3, read_mode="lease").found()
    failure = DiskFailed("I/O error")
    for follower in found.machines[1:]:
        follower.identity.promise = lambda _ms, done: done(failure)
    leader = found.led_by(0)
    found.until(lambda: all(follower.fatal is failure for follower in found.machines[1:]))
    assert not is_served_locally(found, leader, Consistency.DEFAULT)
