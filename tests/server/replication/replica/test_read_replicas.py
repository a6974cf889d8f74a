"""Read replicas are permanent learners that serve requests but never vote (Raft thesis §4.2.1)."""

from dataclasses import replace

import pytest

from kvnode.errors import MembershipRefused
from kvnode.server.core.raft.types import Member, Membership, NodeId
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Service
from kvnode.server.replication.replica.facade import Consistency
from tests.support.cluster import Completion, Machine, SimulatedCluster

pytestmark = pytest.mark.slow


def start(**settings: float) -> tuple[SimulatedCluster, Machine, Machine]:
    """Start three voters and a read replica that has joined them."""
    cluster = SimulatedCluster(3, **settings).found()
    leader = cluster.led_by(0)
    reader = cluster.add("read-0")
    reader.settings = replace(cluster.settings, bootstrap_expect=0, read_replica=True)
    reader.start()
    cluster.until(lambda: leader.replica.raft.membership.read_replicas == {"read-0"})
    cluster.run(1.0)
    return cluster, leader, reader


@pytest.mark.gate
def test_read_replica_is_never_promoted() -> None:
    cluster, leader, _ = start()
    cluster.run(60.0)
    membership = leader.replica.raft.membership
    assert membership.learners == membership.read_replicas == {"read-0"}
    assert len(membership.voters) == 3
    assert leader.events("learner_promoted") == []
    row = next(m for m in leader.replica.status().members if m.name == "read-0")
    assert (row.voter, row.read_replica) == (False, True)


@pytest.mark.gate
def test_read_replicas_do_not_connect_to_each_other() -> None:
    """Only the servers connect to them, so the number of connections grows linearly."""
    cluster, leader, reader = start()
    other = cluster.add("read-1")
    other.settings = reader.settings
    other.start()
    cluster.until(lambda: leader.replica.raft.membership.read_replicas == {"read-0", "read-1"})
    cluster.run(30.0)
    assert set(reader.transport._peers) == set(other.transport._peers) == {"n0", "n1", "n2"}
    assert set(leader.transport._peers) == {"n1", "n2", "read-0", "read-1"}
    written = reader.write(b"k", b"v")
    cluster.until(lambda: written.calls)
    assert written.error is None
    cluster.until(lambda: other.replica.store.get(b"k") is not None)


def test_read_replica_serves_stale_reads_locally_and_forwards_the_rest() -> None:
    cluster, leader, reader = start()
    written = reader.write(b"k", b"v")
    cluster.until(lambda: written.calls)
    assert written.error is None
    read = reader.read()
    cluster.until(lambda: read.calls)
    assert read.error is None
    assert reader.replica.store.get(b"k") is not None
    cluster.isolate(reader)
    cluster.run(3.0)
    stale = Completion()
    reader.replica.read(Consistency.STALE, stale)
    cluster.until(lambda: stale.calls)
    assert stale.error is None
    rejected = reader.read()
    cluster.until(lambda: rejected.calls)
    assert rejected.error is not None
    assert leader.replica.is_leader


def stale(cluster: SimulatedCluster, machine: Machine) -> tuple[float, int]:
    """Return the age in seconds that a stale read reports, and the index that it sees."""
    response = Completion()
    machine.replica.read(Consistency.STALE, response)
    cluster.until(lambda: response.calls)
    return response.value.last_contact_ms / 1000, machine.replica.store.applied_index


def test_data_is_no_older_than_a_stale_read_reports() -> None:
    """Entries arrive a few times per second. Messages in between must not make the data seem fresher."""
    cluster, leader, reader = start()
    committed: list[tuple[float, int]] = []
    ages = []
    transit_s = 0.01
    for number in range(1000):
        if number % 400 < 200 and number % 7 == 0:
            leader.write(b"k")
        cluster.run(0.003)
        committed.append((cluster.world.now, leader.replica.raft.log.commit_index))
        age_s, index = stale(cluster, reader)
        ages.append(age_s)
        then = cluster.world.now - age_s - transit_s
        assert index >= max((known for at, known in committed[-200:] if at < then), default=0)
    assert 0.1 < max(ages) < 0.4


def test_requests_do_not_wait_for_the_periodic_replication() -> None:
    cluster, leader, reader = start()
    for number in range(20):
        leader.write(b"others")
        cluster.run(0.02)
        began = cluster.world.now
        response = reader.write(b"k") if number % 2 else reader.read()
        cluster.until(lambda response=response: response.calls)  # type: ignore[misc]
        assert response.error is None
        if number % 2:  # the client can read its own write there
            while stale(cluster, reader)[1] < response.value.index:
                cluster.run(0.001)
        assert cluster.world.now - began < 0.03


def test_read_replica_stays_healthy_under_write_load() -> None:
    """Batched replication does not count as lag, and the pause between messages is not an outage."""
    cluster, leader, reader = start()
    lacking = 0
    for _ in range(60):
        for _ in range(40):
            leader.write(b"k")
        cluster.run(0.01)
        raft = leader.replica.raft
        lacking = max(lacking, raft.log.commit_index - raft.match_index(reader.record.node_id))
        assert leader.replica.members.autopilot.evaluate().healthy
    assert lacking > 500
    cluster.isolate(reader)
    cluster.until(lambda: not leader.replica.members.autopilot.evaluate().healthy, 1.0)


def test_read_replica_counts_in_no_quorum_and_never_becomes_leader() -> None:
    """With two of three voters gone, an extra copy does not restore the quorum."""
    cluster, leader, reader = start()
    for machine in cluster.machines[1:3]:
        machine.kill()
    cluster.until(lambda: not leader.replica.is_leader)
    cluster.run(30.0)
    assert cluster.leader() is None
    assert reader.replica.raft.term == leader.replica.raft.term
    assert reader.events("became_pre_candidate") == []
    rejected = Completion()
    reader.replica.transfer_leadership(NodeId("read-0"), rejected)
    cluster.until(lambda: rejected.calls)
    assert rejected.error is not None


def test_role_survives_a_restart_of_all_nodes() -> None:
    cluster, leader, reader = start()
    cluster.run(1.0)
    for machine in cluster.machines:
        machine.kill()
        machine.start()
    cluster.until(lambda: cluster.leader() is not None)
    cluster.run(10.0)
    assert reader.replica.raft.membership.read_replicas == {"read-0"}
    assert leader.replica.raft.membership.learners == {"read-0"}
    assert reader.replica.status().reason == ""


@pytest.mark.parametrize("was", ["voter", "read replica"])
def test_changed_setting_keeps_the_role_and_is_reported(was: str) -> None:
    """One node's setting must not change the size of the quorum."""
    cluster, leader, reader = start()
    machine = cluster.machines[2] if was == "voter" else reader
    before = leader.replica.raft.membership
    machine.kill()
    machine.settings = replace(machine.settings, read_replica=was == "voter")
    machine.start()
    cluster.run(10.0)
    assert leader.replica.raft.membership == before
    assert "it keeps the role it joined with" in machine.replica.status().reason


def test_removed_node_can_rejoin_in_its_configured_role() -> None:
    cluster, leader, reader = start()
    removed = Completion()
    leader.replica.remove_member(NodeId("read-0"), removed)
    cluster.until(lambda: removed.calls)
    reader.kill()
    reader.wipe()
    reader.settings = replace(reader.settings, read_replica=False)
    reader.start()
    cluster.until(lambda: "read-0-2" in leader.replica.raft.membership.voters)
    assert not leader.replica.raft.membership.read_replicas


@pytest.mark.gate
@pytest.mark.integration
def test_dead_read_replica_is_removed_after_its_grace_period_but_a_voter_is_not() -> None:
    cluster, leader, reader = start(read_replica_grace_s=20.0, dead_server_grace_s=5.0)
    reader.kill()
    cluster.machines[2].kill()
    cluster.run(15.0)
    assert leader.replica.raft.membership.read_replicas
    cluster.until(lambda: not leader.replica.raft.membership.read_replicas, 10.0)
    cluster.run(60.0)
    assert len(leader.replica.raft.membership.voters) == 3


@pytest.mark.gate
@pytest.mark.integration
def test_grace_period_of_zero_disables_removal() -> None:
    cluster, leader, reader = start(read_replica_grace_s=0.0, dead_server_grace_s=10.0)
    reader.kill()
    cluster.run(120.0)
    assert leader.replica.raft.membership.read_replicas


def test_read_replica_takes_no_part_in_bootstrap() -> None:
    cluster = SimulatedCluster(3)
    reader = cluster.add("a-0")  # sorts before all others
    reader.settings = replace(cluster.settings, bootstrap_expect=0, read_replica=True)
    for machine in cluster.machines:
        machine.start()
    cluster.until(lambda: cluster.leader() is not None)
    cluster.until(lambda: reader.replica.cluster_id)
    membership = cluster.machines[0].replica.raft.membership
    assert membership.voters == {"n0", "n1", "n2"}
    assert membership.read_replicas <= {"a-0"}


def test_read_replica_rejoins_as_one_after_losing_its_volume() -> None:
    cluster, leader, reader = start()
    reader.kill()
    reader.wipe()
    reader.start()
    cluster.until(lambda: leader.replica.raft.membership.read_replicas == {"read-0-2"}, 60.0)
    assert "read-0" in leader.replica.raft.membership.removed


def test_core_rejects_a_voting_read_replica() -> None:
    _, leader, _ = start()
    membership = leader.replica.raft.membership
    with pytest.raises(MembershipRefused):
        leader.replica.raft.propose_membership(
            membership._replace(read_replicas=membership.read_replicas | {NodeId("n1")})
        )


def test_membership_without_read_replicas_encodes_as_in_older_versions() -> None:
    member = Member(NodeId("a"), "n-0", "h:1")
    plain = Membership(frozenset({NodeId("a")}), members=(member,))
    assert b"read_replicas" not in plain.encode()
    assert Membership.decode(plain.encode()) == plain
    other = Member(NodeId("b"), "n-1", "h:2")
    with_reader = plain.with_learner(other, read_replica=True)
    assert Membership.decode(with_reader.encode()) == with_reader
    assert with_reader.with_voter(NodeId("b")).read_replicas == frozenset()
    assert with_reader.without(NodeId("b")).read_replicas == frozenset()


def test_read_replica_is_not_an_instance_of_the_service_consul(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvnode.server.replication.replica.clocks.registrar.SWEEP_ROUNDS", 8)
    cluster, leader, reader = start()
    name, catalog = reader.replica.status().name, leader.replica.store.catalog
    cluster.until(lambda: catalog().node(name))
    assert catalog().service(name, "consul") is None
    as_released = Register(name, service=Service(name, "consul", "consul"))
    leader.replica.write(as_released, lambda *_: None)
    cluster.until(lambda: catalog().service(name, "consul"))
    cluster.until(lambda: catalog().service(name, "consul") is None)
