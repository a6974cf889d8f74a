"""A node that receives no new entries reports that to probes, stale reads and long waits (RC-35)."""

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.membership.operation.lag import DISK_HUNG_S
from tests.support.cluster import Completion, Machine, SimulatedCluster


def stale_view(cluster: SimulatedCluster, machine: Machine) -> ReadView:
    completion = Completion()
    machine.replica.read(Consistency.STALE, completion)
    cluster.until(lambda: completion.calls)
    return completion.value


def notifications(machine: Machine) -> list[None]:
    calls: list[None] = []
    machine.replica.isolation.subscribe(lambda: calls.append(None))
    return calls


def test_partitioned_read_replica_reports_no_leader_until_it_is_reconnected() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    reader = cluster.add("reader")
    reader.settings = SimulatedCluster(0, read_replica=True).settings
    reader.start()
    cluster.until(lambda: reader.replica.members.lag.start_index)
    cluster.run(1.0)
    calls = notifications(reader)

    cluster.isolate(reader)
    cluster.run(20.0)
    status = reader.replica.status()
    assert (status.leader_id, status.leader_address) == (None, "")
    assert status.leader_lost_ms > 15_000
    assert not stale_view(cluster, reader).known_leader
    assert len(calls) == len(reader.events("no_leader")) == 1

    cluster.network.heal()
    cluster.until(lambda: not reader.replica.isolation.is_isolated)
    assert stale_view(cluster, reader).known_leader


def test_ordinary_election_is_not_isolation() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    calls = [notifications(machine) for machine in cluster.machines[1:]]
    leader.kill()
    cluster.run(10.0)
    assert cluster.leader() is not None
    assert calls == [[], []]


def test_follower_with_a_hung_disk_is_isolated_and_then_unready() -> None:
    cluster = SimulatedCluster(3).found()
    leader, follower = cluster.led_by(0), cluster.machines[2]
    cluster.run(1.0)
    calls = notifications(follower)
    follower.journal.hold = True
    cluster.submit(leader, KvSet(b"k", b"v"))

    cluster.run(follower.settings.disk_stall_s + 0.5)
    view = stale_view(cluster, follower)
    assert not view.known_leader
    assert view.last_contact_ms >= 5000, "heartbeats do not make its data fresh"
    assert len(calls) == 1
    assert not follower.replica.status().behind

    cluster.run(DISK_HUNG_S - follower.settings.disk_stall_s)
    assert "the disk has not completed a write" in follower.replica.status().behind

    follower.journal.hold = False
    follower.journal.release()
    cluster.run(1.0)
    assert not follower.replica.status().behind
    assert not follower.replica.isolation.is_isolated
    assert stale_view(cluster, follower).known_leader
