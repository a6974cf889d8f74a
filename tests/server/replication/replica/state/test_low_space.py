"""The condition ``space_low`` informs the operator, and restricts nothing."""

import pytest

from kvnode.common.diagnosis import Problem, analyze
from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.space.low_space import is_space_low
from tests.support.cluster import Completion, SimulatedCluster

GIB = 1 << 30
VOLUME = 20 * GIB
LOW = Problem("n0: it has less than 10% of its volume free.", "Grow it, or delete data.")


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Return a cluster whose leader, n0, reports its volume as a server's process does."""
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    leader = cluster.machines[0]
    leader.disk.capacity = VOLUME
    space = leader.replica.storage.disk_space
    space.report_low_space(VOLUME)
    leader.replica.node.report_with(
        lambda: NodeStatus(free_bytes=space.monitor.free, volume_bytes=VOLUME)
    )
    return cluster


def pods_with_free(cluster: SimulatedCluster, free: int) -> list[NodeStatus]:
    """Leave this much space on n0, and return the response of its ``/pods``."""
    cluster.machines[0].leave_free(free)
    cluster.run(2)
    cluster.machines[0].replica.query_nodes((), pods := Completion())
    cluster.until(lambda: pods.calls)
    return pods.value


def codes(pods: list[NodeStatus]) -> list[str]:
    return [each.code for pod in pods for each in pod.conditions]


@pytest.mark.parametrize(
    ("free", "size", "is_low"),
    [
        (2 * GIB - 1, VOLUME, True),
        (2 * GIB, VOLUME, False),
        (10 * GIB - 1, 1000 * GIB, True),
        (10 * GIB, 1000 * GIB, False),
        (None, VOLUME, False),
        (0, 0, False),
    ],
)
def test_space_is_low_only_below_both_levels(free: int | None, size: int, is_low: bool) -> None:
    assert is_space_low(free, size, is_short=False) is is_low


def test_low_space_is_reported_once_until_space_is_freed(cluster) -> None:
    pods = pods_with_free(cluster, GIB)
    assert codes(pods) == ["space_low"]
    assert analyze(pods).problems == [LOW]
    assert analyze(pods).warnings == []
    pods = pods_with_free(cluster, 3 * GIB)
    assert codes(pods) == analyze(pods).problems == []


def test_low_space_affects_neither_writes_nor_leadership_nor_readiness(cluster) -> None:
    leader = cluster.machines[0]
    assert codes(pods_with_free(cluster, GIB)) == ["space_low"]
    cluster.submit(leader, KvSet(b"key", b"value"))
    assert leader.replica.store.get(b"key").value == b"value"
    assert leader.replica.node.is_leader
    assert leader.replica.status().reason == ""


def test_shortage_replaces_low_space(cluster) -> None:
    pods = pods_with_free(cluster, cluster.machines[0].thresholds.reserve // 2)
    assert codes(pods) == ["space_short"]
    assert LOW not in analyze(pods).problems


def test_low_space_does_not_displace_another_problem(cluster) -> None:
    cluster.machines[0].replica.node.note_corruption("1.sst")
    assert "corrupt" in pods_with_free(cluster, GIB)[0].problem
