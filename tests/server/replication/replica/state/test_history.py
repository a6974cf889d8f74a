"""The history stays within the leader's limits on every node."""

from dataclasses import replace
from typing import Any

from kvnode.server.core.store.commands.kv import KvDelete
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.machine import EPOCH
from tests.support.store.checks import check


def start(count: int = 1, **settings: Any) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings).found()
    return cluster, cluster.led_by(0)


def fill(cluster: SimulatedCluster, machine: Machine, count: int, size: int = 1) -> None:
    completions = [machine.write(b"%d" % number, bytes(size)) for number in range(count)]
    cluster.until(lambda: all(found.calls for found in completions))
    assert [found.error for found in completions] == [None] * count


def test_number_of_changes_is_limited_on_every_node() -> None:
    cluster, node = start(3, history_entries_max=64)
    fill(cluster, node, 300)
    cluster.run(2.0)
    for machine in cluster.machines:
        store = machine.replica.store
        assert 64 <= store.meta.history_rows + sum(store.past().retention.rows) <= 68
        assert store.history_floor() == node.replica.store.history_floor() > 200
        assert check(store) == []


def test_every_node_has_the_leaders_time_of_a_change() -> None:
    cluster = SimulatedCluster(3)
    for machine in cluster.machines:
        machine.start()
    node = cluster.machines[0]
    cluster.until(lambda: node.replica.store.level())
    began = node.replica.node.scheduler.time()
    fill(cluster, cluster.machines[1], 1)
    ended = node.replica.node.scheduler.time()
    cluster.run(1.0)
    index = node.replica.store.kv_index()
    (stamp,) = {machine.replica.store.stamp_at(index) for machine in cluster.machines}
    assert stamp is not None
    assert began - 1e-6 <= stamp.time_us / 1e6 - EPOCH <= ended


def test_size_of_the_history_is_limited() -> None:
    cluster, node = start(history_bytes_max=100_000)
    fill(cluster, node, 10, 50_000)
    for _ in range(3):
        fill(cluster, node, 3, 60_000)
        cluster.run(0.5)
        assert node.replica.store.meta.history_bytes <= 106_250


def test_large_trim_is_split_into_several_entries() -> None:
    cluster, node = start(history_entries_max=3000)
    fill(cluster, node, 2900)
    cluster.run(1.0)
    assert node.replica.store.meta.history_rows == 2900
    cluster.fill(node)
    cluster.run(1.0)
    assert node.replica.store.meta.history_rows == 0, "the history frees its space"
    assert not node.replica.store.meta.recording, "deletes are not recorded"
    cluster.free_space(node)
    cluster.run(0.5)
    fill(cluster, node, 5, 2)
    assert node.replica.store.meta.history_rows == 5


def test_deletes_on_a_nearly_full_volume_are_not_recorded() -> None:
    cluster, node = start()
    fill(cluster, node, 5, 1000)
    cluster.fill(node)
    for number in range(5):
        response = node.submit(KvDelete(b"%d" % number))
        cluster.until(lambda response=response: response.calls > 0)  # type: ignore[misc]
    cluster.run(0.5)
    assert node.replica.store.meta.history_bytes == 0


def test_history_is_switched_off_and_on_by_the_leaders_setting() -> None:
    cluster, node = start(3, history_entries_max=0)
    cluster.run(1.0)
    assert [m.replica.store.meta.recording for m in cluster.machines] == [False] * 3
    fill(cluster, node, 5)
    assert node.replica.store.meta.history_rows == 0

    index = node.replica.store.applied_index
    cluster.run(5.0)
    assert node.replica.store.applied_index == index, "proposed only once"

    node.replica.node.settings = replace(node.replica.settings, history_entries_max=9)
    cluster.run(0.5)
    fill(cluster, node, 5, 9)
    cluster.run(0.5)
    assert [m.replica.store.meta.history_rows for m in cluster.machines] == [5] * 3
