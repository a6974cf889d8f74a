"""A node on an old copy of its volume is detected and stopped, but a normal restart is not (RC-52,
RC-54).
"""

from typing import Any

import pytest

from kvnode.errors import CorruptLog, VolumeRolledBack
from kvnode.server.replication.disk.quarantine import check_corruption_marker
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.membership.joining.rollback import KNOWN_MAX
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.disk import DATA
from tests.support.mistakes import image, restore


def restart(cluster: SimulatedCluster, machine: Machine) -> None:
    machine.kill()
    machine.start()
    cluster.run(3.0)


@pytest.fixture
def cluster() -> SimulatedCluster:
    found = SimulatedCluster(3).found()
    found.led_by(0)
    found.run(1.0)
    return found


def assert_stopped(cluster: SimulatedCluster, machine: Machine) -> None:
    cluster.until(lambda: machine.fatal)
    assert isinstance(machine.fatal, VolumeRolledBack)
    with pytest.raises(CorruptLog, match="old copy"):
        check_corruption_marker(machine.disk, DATA)


def test_a_volume_from_before_a_restart_is_stopped(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[2]
    old = image(machine)
    restart(cluster, machine)
    restore(machine, old)
    assert_stopped(cluster, machine)


def test_old_volume_is_detected_after_all_other_nodes_restarted(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[2]
    old = image(machine)
    restart(cluster, machine)
    for other in cluster.machines[:2]:
        other.kill()
    machine.kill()
    for other in cluster.machines[:2]:
        other.start()
    restore(machine, old)
    assert_stopped(cluster, machine)


def test_old_volume_is_detected_however_often_it_is_restarted(cluster: SimulatedCluster) -> None:
    """Its boot number then exceeds the known one, but it still lacks the known run."""
    machine = cluster.machines[2]
    old = image(machine)
    restart(cluster, machine)
    restore(machine, old)
    for _ in range(8):
        machine.kill()
        machine.start()
    assert_stopped(cluster, machine)


def test_leader_detects_a_copy_from_the_latest_run(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[2]
    old = image(machine)
    completion = cluster.machines[0].write(b"k")
    cluster.until(lambda: completion.calls)
    cluster.run(1.0)
    restore(machine, old)
    assert_stopped(cluster, machine)


def test_normal_restarts_are_accepted(cluster: SimulatedCluster) -> None:
    for machine in (*cluster.machines, *cluster.machines):
        completion = machine.write(b"k")
        cluster.until(lambda: completion.calls)  # noqa: B023  # called immediately
        restart(cluster, machine)
    assert all(machine.fatal is None for machine in cluster.machines)
    completion = cluster.machines[1].write(b"last")
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    known = {peer.node_id: peer.boot for peer in cluster.machines[0].record.peers}
    assert known == {"n1": 3, "n2": 3}


def test_a_removed_member_is_not_remembered(cluster: SimulatedCluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    done: list[Any] = []
    leader.replica.remove_member(cluster.machines[2].record.node_id, lambda *a: done.append(a))
    cluster.until(lambda: done)
    cluster.run(1.0)
    assert [peer.node_id for peer in leader.record.peers] == ["n1"]


def test_node_stops_when_it_is_rejected_as_rolled_back(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[2]
    old = image(machine)
    restart(cluster, machine)
    restore(machine, old)
    assert_stopped(cluster, machine)
    completions: list[Any] = []
    machine.replica.read(Consistency.STALE, lambda *found: completions.append(found))
    assert machine.replica.stopped


@pytest.mark.gate
def test_many_strangers_do_not_displace_the_runs_of_members(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[2]
    old = image(machine)
    restart(cluster, machine)
    for other in cluster.machines[:2]:
        for number in range(KNOWN_MAX):
            other.transport.handler.on_peer_hello(
                machine.transport.hello._replace(node_id=f"stranger{number}")
            )
    restore(machine, old)
    assert_stopped(cluster, machine)
