"""A snapshot for a non-voter gives way to writes and to voters, and otherwise completes (RC-70)."""

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.replication.replica.state.snapshot_sender import SnapshotSender
from tests.server.replication.replica.state.small_cluster import VALUE, SmallCluster
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow
NON_VOTERS = pytest.mark.parametrize("is_agent", [True, False], ids=["agent", "learner"])


@pytest.mark.gate
@NON_VOTERS
@fails_with(SnapshotSender.give_way, "if is_space_needed:", "if False:")
def test_slow_snapshot_gives_way_before_a_write_is_rejected(is_agent: bool) -> None:
    cluster = SmallCluster(0.5, voters=1)
    slow = cluster.join("slow", is_agent=is_agent, chunk_s=5.0)
    cluster.overwrite(80)
    assert "reclaim" in cluster.first.events("snapshot_send_failed")[0]["error"]
    cluster.until(lambda: cluster.has_all_data(slow), 150.0)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("full", "writes"), [(0.1, 6), (0.5, 4), (0.58, 1)])
def test_slow_snapshot_completes_while_writes_have_space(full: float, writes: int) -> None:
    cluster = SmallCluster(full, voters=1)
    slow = cluster.join("slow", is_agent=True, chunk_s=1.0)
    cluster.overwrite(writes)
    cluster.until(lambda: cluster.has_all_data(slow))
    assert len(slow.events("snapshot_receiving")) == 1


def test_full_leader_with_nothing_to_reclaim_completes_a_slow_snapshot() -> None:
    cluster = SmallCluster(0.3, voters=1)
    cluster.fill(cluster.first)
    slow = cluster.join("slow", is_agent=False, chunk_s=1.0)
    cluster.until(lambda: cluster.has_all_data(slow))
    assert len(slow.events("snapshot_receiving")) == 1


def test_deleting_keys_makes_a_full_leader_writable_during_a_slow_snapshot() -> None:
    cluster = SmallCluster(0.5, voters=1)
    leader = cluster.first
    cluster.fill(leader)
    cluster.join("slow", is_agent=True, chunk_s=20.0)
    cluster.submit(leader, KvDeleteTree(b"1"))
    cluster.until(lambda: not leader.replica.space_state.is_short, 3.0)


def test_full_leader_transfers_leadership_during_a_snapshot_for_an_agent() -> None:
    cluster = SmallCluster(0.1)
    cluster.join("slow", is_agent=True, chunk_s=20.0)
    cluster.fill(cluster.first)
    cluster.until(lambda: cluster.leader() not in (None, cluster.first), 6.0)


@pytest.mark.ci_cases(1)
@NON_VOTERS
@fails_with(
    SnapshotSender.start, "self._rank(follower) in map(self._rank, self._streams)", "self._streams"
)
def test_needed_voter_does_not_wait_for_a_non_voter(is_agent: bool) -> None:
    cluster = SmallCluster(0.15)
    _, other, late = cluster.machines
    late.kill()
    cluster.overwrite(20, pause_s=0.1)
    slow = cluster.join("slow", is_agent=is_agent, chunk_s=5.0)
    late.start()
    cluster.run(0.1)
    other.kill()
    cluster.submit(cluster.first, KvSet(b"key", b"value"))
    assert late.events("snapshot_loaded")
    cluster.until(lambda: cluster.has_all_data(slow), 40.0)
    assert len(slow.events("snapshot_receiving")) == 1, "its stream continued"


@pytest.mark.gate
def test_snapshot_for_a_voter_does_not_give_way() -> None:
    """The cluster's fault tolerance depends on it."""
    cluster = SmallCluster(0.5)
    leader, _, late = cluster.machines
    late.kill()
    cluster.overwrite(20)
    cluster.network.snapshot_delays[late.name] = 1.0
    late.start()
    cluster.until(lambda: late.events("snapshot_receiving"))
    leader.leave_free(leader.thresholds.reserve + 2 * len(VALUE))
    writes = [leader.write(b"more/%d" % number, VALUE) for number in range(3)]
    cluster.until(
        lambda: leader.replica.space_state.is_short and all(write.calls for write in writes)
    )
    rejected = leader.write(b"0")
    cluster.until(lambda: late.events("snapshot_loaded"))
    assert isinstance(rejected.error, DiskNearlyFull)
    assert len(late.events("snapshot_receiving")) == 1
