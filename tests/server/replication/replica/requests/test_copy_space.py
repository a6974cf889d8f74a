"""A leader accepts no copy that its volume cannot hold (RC-70)."""

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.results import RefusalReason, Refused
from kvnode.server.replication.space.policy import SpaceState
from tests.support.cluster import Machine, SimulatedCluster

pytestmark = pytest.mark.slow

KEYS, VALUE = 20, bytes(1000)


def copy(target: bytes, keys_max: int = 100) -> KvCopy:
    return KvCopy(b"tree/", target, True, False, False, None, keys_max, 1 << 20, 100)


def with_tree(spare_bytes: int) -> tuple[SimulatedCluster, Machine]:
    """Start a cluster whose leader has ``spare_bytes`` more than its compactions need."""
    cluster = SimulatedCluster(3, precompute_keys_min=10)
    leader = cluster.found().led_by(0)
    done = [leader.submit(KvSet(b"tree/%d" % number, VALUE)) for number in range(KEYS)]
    cluster.until(lambda: all(completion.calls for completion in done))
    node = leader.replica.node
    free = node.volume.thresholds.compaction + spare_bytes
    node.volume = node.volume._replace(free_bytes=lambda: free)
    return cluster, leader


@pytest.mark.parametrize("via", [0, 1])
@pytest.mark.parametrize(("spare_bytes", "fits"), [(30_000, False), (50_000, True)])
def test_large_copy_needs_space(spare_bytes: int, fits: bool, via: int) -> None:
    cluster, leader = with_tree(spare_bytes)
    completion = cluster.machines[via].submit(copy(b"new/"))
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, DiskNearlyFull) != fits
    assert leader.replica.store.count() == KEYS * (1 + fits)


def test_copy_above_its_limit_reports_that_limit() -> None:
    cluster, leader = with_tree(0)
    completion = leader.submit(copy(b"new/", keys_max=KEYS - 1))
    cluster.until(lambda: completion.calls)
    assert completion.value.value == Refused(RefusalReason.TOO_MUCH)


def test_queued_copies_fail_once_writes_are_rejected() -> None:
    cluster, leader = with_tree(1 << 30)
    cluster.fill(*cluster.machines[1:])
    copies = [copy(b"%d" % number)._replace(source=b"tree/0", tree=False) for number in range(100)]
    done = [leader.submit(each) for each in copies]
    cluster.until(lambda: done[0].calls)
    leader.leave_free(leader.thresholds.sweep_floor)
    leader.replica.node.space_state = SpaceState.SHORT
    cluster.until(lambda: all(completion.calls for completion in done))
    assert sum(isinstance(completion.error, DiskNearlyFull) for completion in done) > 80
