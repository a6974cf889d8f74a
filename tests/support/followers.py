"""Leaves followers behind, and checks that they catch up."""

from typing import Any

from kvnode.server.core.raft.types import SnapshotMeta
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.store.checks import check


def assert_identical(cluster: SimulatedCluster) -> None:
    indexes = lambda: {m.replica.store.applied_index for m in cluster.machines}  # noqa: E731
    cluster.until(lambda: len(indexes()) == 1)
    assert len({m.replica.store.digest for m in cluster.machines}) == 1
    for machine in cluster.machines:
        assert check(machine.replica.store) == []
        assert machine.fatal is None


def behind(count: int = 3, **settings: Any) -> tuple[SimulatedCluster, Machine, Machine]:
    """Return a cluster, its leader, and a partitioned follower that is behind the leader's compacted
    log.
    """
    cluster = SimulatedCluster(count, log_entries_max=10, **settings).found()
    leader, late = cluster.led_by(0), cluster.machines[-1]
    cluster.until(lambda: late.record.level == cluster.level)
    cluster.isolate(late)
    for number in range(40):
        leader.write(b"%d" % number)
    cluster.until(lambda: leader.replica.raft.log.base.index > 20)
    return cluster, leader, late


def caught_up(leader: Machine, late: Machine) -> bool:
    return (
        late.replica.store.applied_index == leader.replica.store.applied_index
        and late.replica.store.digest == leader.replica.store.digest
        and not late.replica.node.life.is_loading
    )


def store_snapshot(machine: Machine, meta: SnapshotMeta, chunks: list[bytes]) -> None:
    """Write a complete snapshot to a machine's disk, as if it had been received."""
    writer = machine.snapshots.begin(meta)
    for chunk in chunks:
        writer.write(chunk)
    writer.commit()
