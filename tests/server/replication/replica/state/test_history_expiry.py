"""The leader erases old values on every node of an idle cluster."""

from itertools import pairwise

import pytest

from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.encoding.retention import read_sweep
from kvnode.server.replication.replica.wall_clock import INTERVAL_S
from tests.support.builds import CURRENT, PREVIOUS_BUILD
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
def test_deleted_value_expires_and_leaves_the_log(size: int) -> None:
    cluster = with_deleted_secret(size, KEEP_S)
    cluster.run(KEEP_S - 1)
    assert all(map(has_secret, cluster.machines))
    cluster.run(4)
    assert not any(map(has_secret, cluster.machines))
    cluster.run(KEEP_S)
    for machine in cluster.machines:
        assert machine.replica.raft.log.base.index == machine.replica.store.applied_index
        assert not machine.replica.storage.housekeeper.purges.warning()
    index = cluster.leader().replica.store.applied_index
    cluster.run(2 * KEEP_S)
    assert cluster.leader().replica.store.applied_index == index


@pytest.mark.gate
def test_sweeps_are_rare_and_end_once_the_last_change_has_left_the_files() -> None:
    cluster = SimulatedCluster(2).found()
    leader = cluster.led_by(0)
    cluster.submit(leader, KvSet(b"a", b"secret"))
    cluster.submit(leader, KvDelete(b"a"))
    sweeps = {0: 0}
    for hours in range(4, 11 * 24, 4):
        for machine in cluster.machines:
            machine.clock_error_s += 4 * 3600
        cluster.run(INTERVAL_S + 1.5)
        sweeps.setdefault(read_sweep(leader.replica.store.engine.get)[0], hours)
    assert min(after - before for before, after in pairwise(sweeps.values())) >= 8
    assert 7 * 24 + 8 <= max(sweeps.values()) <= 8 * 24


def test_frequent_sweeps_do_not_postpone_the_end_of_a_purge() -> None:
    cluster = SimulatedCluster(1, history_keep_s=1).found()
    leader = cluster.led_by(0)
    for second in range(30):
        cluster.submit(leader, PurgeHistory(b"a") if second == 10 else KvSet(b"a", b"%d" % second))
        cluster.run(1)
    assert len(leader.events("purge_compacted")) == 1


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
    cluster.run(6)
    assert not any(map(has_secret, cluster.machines))


def test_leader_whose_clock_was_behind_erases_nothing_early() -> None:
    """With two clocks, the leader cannot correct its stamps."""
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


def test_short_runs_of_a_lone_node_add_up() -> None:
    """Each run is much shorter than the time between two marks."""
    cluster = with_deleted_secret(1, 5 * KEEP_S)
    (machine,) = cluster.machines
    started = cluster.world.now
    while has_secret(machine):
        assert cluster.world.now < started + 7 * KEEP_S
        machine.kill()
        machine.start()
        cluster.run(10)
    assert cluster.world.now >= started + 5 * KEEP_S


@pytest.mark.parametrize("size", [1, 3])
def test_value_of_the_last_release_keeps_its_deadline(size: int) -> None:
    cluster = SimulatedCluster(size, history_keep_s=100, finalize_after_s=5)
    for machine in cluster.machines:
        machine.build = PREVIOUS_BUILD
    leader = cluster.found(PREVIOUS_BUILD.level).led_by(0)
    cluster.run(2)
    cluster.submit(leader, KvSet(b"a", b"secret"))
    cluster.submit(leader, KvDelete(b"a"))
    for seconds in (65, 20):
        cluster.run(seconds)
        for machine in cluster.machines:
            machine.kill()
            machine.build = CURRENT
            machine.start()
    cluster.run(14)
    assert all(map(has_secret, cluster.machines))
    cluster.run(11)
    assert not any(map(has_secret, cluster.machines))
