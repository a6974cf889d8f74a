"""Autopilot health reports, dead server cleanup, force-leave and manual joins."""

from dataclasses import replace

import pytest

from kvnode.errors import (
    BadRequest,
    PeerUnreachable,
    RemoteProtocolError,
    Timeout,
)
from kvnode.server.config import load
from kvnode.server.core.store.commands.cluster import AutopilotSet
from kvnode.server.replication.replica.facade import ClusterHealth, ServerHealth
from kvnode.server.replication.replica.membership.joining.manual_joins import MANUAL_JOINS_MAX
from kvnode.server.replication.replica.membership.operation.autopilot import decode_health
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.network import over_the_wire

pytestmark = pytest.mark.slow

NS = 10**9


def start(count: int = 3, **settings: float) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings).found()
    return cluster, cluster.led_by(0)


def apply(cluster: SimulatedCluster, machine: Machine, **changes: object) -> None:
    """Change the given autopilot parameters and keep the others."""
    command = AutopilotSet(*machine.replica.autopilot_configuration()[:8])._replace(**changes)
    completion = machine.submit(command)
    cluster.until(lambda: completion.calls)
    assert completion.value.value is True
    cluster.run(1.0)


def health(cluster: SimulatedCluster, machine: Machine) -> ClusterHealth:
    completion = Completion()
    machine.replica.health(completion)
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    found: ClusterHealth = completion.value
    return found


def names(machine: Machine) -> list[str]:
    return sorted(machine.replica.raft.membership.voters)


def test_every_node_reports_a_new_cluster_as_healthy() -> None:
    cluster, leader = start()
    cluster.run(2.0)
    for machine in cluster.machines:
        found = health(cluster, machine)
        assert found.healthy
        assert found.failure_tolerance == 1
        assert [server.leader for server in found.servers] == [True, False, False]
        assert all(server.voter and server.alive for server in found.servers)
        assert {server.last_index for server in found.servers} == {
            leader.replica.raft.log.last_index
        }
        assert {server.last_term for server in found.servers} == {leader.replica.raft.term}
        assert min(server.stable_ms for server in found.servers) >= 500


def test_a_silent_member_is_unhealthy_and_not_alive() -> None:
    cluster, leader = start()
    cluster.run(2.0)
    cluster.machines[2].kill()
    cluster.run(3.0)
    found = health(cluster, leader)
    assert not found.healthy
    assert found.failure_tolerance == 0
    lost = found.servers[2]
    assert (lost.healthy, lost.alive, lost.voter) == (False, False, True)
    assert lost.last_contact_ms >= 2500
    assert 2000 <= lost.stable_ms <= 3500  # the time since it became unhealthy
    cluster.machines[2].start()
    cluster.run(3.0)
    assert health(cluster, leader).healthy


def test_health_follows_the_last_contact_threshold() -> None:
    cluster, leader = start()
    apply(cluster, leader, last_contact_threshold_ns=60 * NS)
    cluster.machines[2].kill()
    cluster.run(0.5)
    assert health(cluster, leader).servers[2].healthy  # still within the election timeout
    cluster.run(10.0)
    # a dead member is unhealthy at any threshold
    assert not health(cluster, leader).servers[2].healthy


def test_member_with_too_many_trailing_logs_is_unhealthy() -> None:
    cluster, leader = start()
    apply(cluster, leader, max_trailing_logs=3)
    slow = cluster.machines[2]
    slow.journal.hold = True
    for number in range(10):
        leader.write(b"%d" % number)
    cluster.run(1.0)
    found = health(cluster, leader)
    assert [server.healthy for server in found.servers] == [True, True, False]
    slow.journal.hold = False
    slow.journal.release()
    cluster.run(1.0)
    assert health(cluster, leader).healthy


def test_learner_is_promoted_after_the_configured_stabilization_time() -> None:
    cluster, leader = start(promote_stable_s=0.1)
    apply(cluster, leader, server_stabilization_ns=5 * NS)
    cluster.add("n3").start()
    cluster.until(lambda: leader.replica.raft.membership.learners)
    began = cluster.world.now
    cluster.until(lambda: not leader.replica.raft.membership.learners)
    assert 5.0 <= cluster.world.now - began < 7.0


# -- dead members


def test_dead_member_is_removed_after_the_grace_period() -> None:
    cluster, leader = start(4, dead_server_grace_s=5.0)
    cluster.run(1.0)
    cluster.machines[3].kill()
    cluster.run(4.0)
    assert names(leader) == ["n0", "n1", "n2", "n3"]
    cluster.run(3.0)
    assert names(leader) == ["n0", "n1", "n2"]
    assert len(leader.events("dead_member_removed")) == 1


def test_cluster_of_three_keeps_its_dead_member() -> None:
    """Removing it would not improve failure tolerance, and would slow down its return."""
    cluster, leader = start(dead_server_grace_s=2.0)
    cluster.machines[2].kill()
    cluster.run(20.0)
    assert names(leader) == ["n0", "n1", "n2"]


def test_dead_member_is_removed_once_a_replacement_votes() -> None:
    cluster, leader = start(dead_server_grace_s=4.0)
    cluster.machines[2].kill()
    cluster.add("n3").start()
    cluster.until(lambda: names(leader) == ["n0", "n1", "n3"], 30.0)


@pytest.mark.gate
def test_member_that_returns_in_time_restarts_its_grace_period() -> None:
    cluster, leader = start(5, dead_server_grace_s=5.0)
    flaky = cluster.machines[4]
    for _ in range(3):
        flaky.kill()
        cluster.run(4.0)
        flaky.start()
        cluster.run(2.0)
    assert len(names(leader)) == 5


def test_no_voter_is_removed_while_too_many_are_unreachable() -> None:
    cluster, leader = start(5, dead_server_grace_s=2.0)
    cluster.machines[3].kill()
    cluster.machines[4].kill()
    cluster.run(20.0)
    assert len(names(leader)) == 5


@pytest.mark.gate
@pytest.mark.integration
@pytest.mark.parametrize(
    "changes", [{"cleanup_dead_servers": False}, {"min_quorum": 5}], ids=["off", "min_quorum"]
)
def test_configuration_can_prevent_the_cleanup(changes: dict[str, object]) -> None:
    cluster, leader = start(5, dead_server_grace_s=2.0)
    apply(cluster, leader, **changes)
    cluster.machines[4].kill()
    cluster.run(20.0)
    assert len(names(leader)) == 5


@pytest.mark.gate
def test_zero_grace_period_disables_the_cleanup() -> None:
    cluster, leader = start(5, dead_server_grace_s=0.0)
    cluster.machines[4].kill()
    cluster.run(20.0)
    assert len(names(leader)) == 5


def test_new_leader_restarts_the_grace_period() -> None:
    cluster, leader = start(5, dead_server_grace_s=6.0)
    cluster.machines[4].kill()
    cluster.run(4.0)
    leader.replica.transfer_leadership(None, Completion())
    cluster.until(lambda: cluster.leader() not in (None, leader))
    cluster.run(4.0)
    successor = cluster.leader()
    assert successor is not None
    assert len(names(successor)) == 5
    cluster.run(6.0)
    assert len(names(successor)) == 4


# -- force-leave


@pytest.mark.parametrize("via", [0, 1])
def test_force_leave_removes_an_unreachable_member(via: int) -> None:
    cluster, leader = start()
    cluster.machines[2].kill()
    cluster.run(3.0)
    completion = Completion()
    cluster.machines[via].replica.force_leave("n2", completion)
    cluster.until(lambda: completion.calls)
    assert completion.value is True
    cluster.until(lambda: names(leader) == ["n0", "n1"])


def test_force_leave_keeps_live_members_and_reports_unknown_names() -> None:
    cluster, leader = start()
    cluster.run(1.0)
    for name, known in (("n2", True), ("nobody", False)):
        responses = Completion()
        leader.replica.force_leave(name, responses)
        cluster.until(lambda responses=responses: responses.calls)  # type: ignore[misc]
        assert responses.value is known
    assert len(names(leader)) == 3


# -- encoding


def test_health_report_round_trips() -> None:
    cluster, leader = start()
    cluster.run(1.0)
    report = leader.replica.members.autopilot.evaluate()
    assert decode_health(over_the_wire(report)) == report


GOOD: list[object] = ["id", "n", "a:1", True, True, True, 0, 1, 1, True, 5]


@pytest.mark.parametrize(
    "value",
    [
        None, 7, [True, 1], [True, 1, [[]]], [1, 1, [GOOD]], [True, "1", [GOOD]],
        [True, 1, [[*GOOD[:-1], "5"]]], [True, 1, [GOOD[:-1]]], [True, 1, [{}]],
    ],
)  # fmt: skip
def test_malformed_health_report_is_rejected(value: object) -> None:
    assert decode_health([True, 1, [GOOD]]).servers == (ServerHealth(*GOOD),)  # type: ignore[arg-type]
    with pytest.raises(RemoteProtocolError):
        decode_health(value)


# -- join


def start_undiscovered(cluster: SimulatedCluster, name: str) -> Machine:
    """Start a new node for which discovery returns no addresses."""
    machine = cluster.add(name)
    machine.seeds = []
    machine.start()
    cluster.run(5.0)
    assert not machine.replica.cluster_id
    return machine


def join(cluster: SimulatedCluster, machine: Machine, address: str) -> Completion:
    completion = Completion()
    machine.replica.join(address, completion)
    cluster.until(lambda: completion.calls)
    return completion


def test_node_without_discovered_peers_joins_the_given_address() -> None:
    cluster, leader = start()
    new = start_undiscovered(cluster, "n3")
    assert join(cluster, new, "n1:1").value == "n1"
    cluster.until(lambda: "n3" in names(leader))


def test_member_can_invite_a_new_node() -> None:
    cluster, leader = start()
    new = start_undiscovered(cluster, "n3")
    assert join(cluster, leader, "n3").value == "n3"  # the port defaults to this node's own
    cluster.until(lambda: new.replica.cluster_id and "n3" in names(leader))


def test_join_fails_for_an_unreachable_or_invalid_address() -> None:
    cluster, leader = start()
    assert isinstance(join(cluster, leader, "n9:1").error, PeerUnreachable | Timeout)
    assert isinstance(join(cluster, leader, "n9:port").error, BadRequest)


def test_another_cluster_is_not_joined() -> None:
    cluster, leader = start()
    other = cluster.add("m0")
    other.belongs((other.member(),))
    other.record = other.record._replace(cluster_id="another")
    other.start()
    assert isinstance(join(cluster, leader, "m0:1").error, PeerUnreachable)
    assert names(leader) == ["n0", "n1", "n2"]


def test_number_of_manual_join_addresses_is_limited() -> None:
    cluster, _ = start()
    new = start_undiscovered(cluster, "n3")
    for number in range(100):
        new.replica.members.manual_joins.add(f"host-{number}:1")
    new.replica.members.manual_joins.add("x" * 1000)
    assert len(new.replica.members.manual_joins.addresses) == MANUAL_JOINS_MAX
    assert "host-99:1" in new.replica.members.manual_joins.addresses


def test_settings_become_the_configuration_of_every_node() -> None:
    text = (
        "autopilot { cleanup_dead_servers = false, min_quorum = 3, max_trailing_logs = 9, "
        'last_contact_threshold = "2s", server_stabilization_time = "10s" }'
    )
    loaded = load(["--data-dir=/d", f"--hcl={text}"], {})
    assert not loaded.notices
    cluster = SimulatedCluster(3)
    own = {
        name: getattr(loaded.config, name) for name in loaded.given if name.startswith("autopilot")
    }
    cluster.machines[0].settings = replace(cluster.settings, **own)
    leader = cluster.found().led_by(0)
    cluster.run(2.0)
    for machine in cluster.machines:
        assert machine.replica.autopilot_configuration()[:5] == (False, 2 * NS, 9, 3, 10 * NS)
    assert not leader.events("autopilot_settings_overridden")


def test_stored_configuration_takes_precedence_over_the_settings() -> None:
    cluster, leader = start(1, autopilot_min_quorum=3)
    cluster.run(2.0)
    apply(cluster, leader, min_quorum=5)
    leader.kill()
    leader.start()
    cluster.run(10.0)
    assert leader.replica.autopilot_configuration().min_quorum == 5
    assert len(leader.events("autopilot_settings_overridden")) == 1


def test_default_settings_are_not_stored() -> None:
    cluster, leader = start(1)
    cluster.run(2.0)
    assert leader.replica.store.autopilot() is None
