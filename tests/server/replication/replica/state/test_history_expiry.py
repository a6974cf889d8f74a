"""The leader erases old values on every node of an idle cluster."""

import pytest

from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from tests.support.cluster import Machine, SimulatedCluster

KEEP_S = 40


def has_secret(machine: Machine) -> bool:
    return any(b"secret" in row for _, row in machine.replica.store.engine.scan(b"", None))


def with_deleted_secret(size: int, keep_s: float) -> SimulatedCluster:
    cluster = SimulatedCluster(size, history_keep_s=keep_s).found()
    leader = cluster.led_by(0)
    cluster.submit(leader, KvSet(b"a", b"secret"))
    cluster.run(KEEP_S + 5)
    cluster.submit(leader, KvDelete(b"a"))
    return cluster


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [1, 3])
def test_deleted_value_expires_with_one_entry(size: int) -> None:
    cluster = with_deleted_secret(size, KEEP_S)
    store = cluster.machines[0].replica.store
    deleted = store.applied_index
    cluster.run(KEEP_S - 1)
    assert all(map(has_secret, cluster.machines))
    cluster.run(4)
    assert not any(map(has_secret, cluster.machines))
    cluster.run(2 * KEEP_S)
    assert store.applied_index == deleted + 1


def test_zero_means_no_age_limit() -> None:
    cluster = with_deleted_secret(1, 0)
    cluster.run(KEEP_S)
    assert all(map(has_secret, cluster.machines))


def test_restart_of_all_nodes_does_not_restart_the_time() -> None:
    cluster = with_deleted_secret(3, KEEP_S)
    cluster.run(KEEP_S / 2)
    for machine in cluster.machines:
        machine.kill()
        machine.start()
    cluster.run(KEEP_S / 2 - 1)
    assert all(map(has_secret, cluster.machines))
    cluster.run(13)  # the clocks are compared every ten seconds
    assert not any(map(has_secret, cluster.machines))


def test_leader_whose_clock_was_behind_erases_nothing_early() -> None:
    """With two clocks, the leader cannot correct its stamps. The restart ends what the nodes have seen."""
    cluster = SimulatedCluster(2, history_keep_s=KEEP_S).found()
    leader = cluster.led_by(0)
    leader.clock_error_s = -7200
    cluster.submit(leader, KvSet(b"a", b"secret"))
    cluster.submit(leader, KvDelete(b"a"))
    leader.clock_error_s = 0
    for machine in cluster.machines:
        machine.kill()
        machine.start()
    cluster.run(KEEP_S - 1)
    assert all(map(has_secret, cluster.machines))
    cluster.run(20)
    assert not any(map(has_secret, cluster.machines))


@pytest.mark.gate
def test_lone_node_counts_its_running_time_across_restarts() -> None:
    cluster = with_deleted_secret(1, 10 * KEEP_S)
    (machine,) = cluster.machines
    for _ in range(3):
        cluster.run(3 * KEEP_S)
        machine.kill()
        machine.start()
    cluster.run(KEEP_S - 5)
    assert has_secret(machine)
    cluster.until(lambda: not has_secret(machine), 5 * KEEP_S)
