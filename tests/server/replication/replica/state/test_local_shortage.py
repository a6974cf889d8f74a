"""One server's lack of space costs the cluster neither writes nor history, and heals by itself (RC-70)."""

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.store.commands.history import floor
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.replication.replica.listener import TransportListener
from kvnode.server.replication.replica.membership.operation.unfit_leader import (
    HISTORY_PATIENCE_S,
    WRITE_PATIENCE_S,
)
from kvnode.server.replication.replica.requests.space_gate import SpaceGate
from kvnode.server.replication.replica.state.disk_space import DiskSpace
from kvnode.server.replication.replica.state.history import HistoryTrimmer
from kvnode.server.replication.replica.state.shortage_reports import ShortMembers
from kvnode.server.replication.replica.state.snapshot_space import FULL_PATIENCE_S, SnapshotSpace
from kvnode.server.replication.space.history_limit import HistoryLimit
from kvnode.server.replication.space.reclaimer import Reclaimer
from tests.server.replication.replica.state.small_cluster import CAPACITY, VALUE, SmallCluster
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow
REVISION_BYTES = 10_000


def with_history(voters: int = 3) -> SimulatedCluster:
    """Return a cluster that ``n0`` leads, with 20 revisions of a key and no reclaimable space."""
    cluster = SimulatedCluster(voters).found()
    leader = cluster.led_by(0)
    for number in range(20):
        cluster.submit(leader, KvSet(b"config", bytes(REVISION_BYTES), number))
    cluster.run(1.2)  # a lone node has saved its time
    for machine in cluster.machines:
        machine.replica.store.engine.reclaim(b"", 0)
    return cluster


def floors(cluster: SimulatedCluster) -> set[int]:
    return {floor(machine.replica.store.meta) for machine in cluster.machines}


def write_tree(cluster: SmallCluster, prefix: bytes, share: float) -> None:
    """Add this share of ``CAPACITY``. Every write must succeed."""
    for number in range(int(share * CAPACITY) // len(VALUE)):
        cluster.submit(cluster.first, KvSet(b"%b%d" % (prefix, number), VALUE))
        cluster.run(0.1)


def unequal(*, small: int = 1) -> tuple[SmallCluster, Machine]:
    """Return a cluster and its last voter. All but the last ``small`` volumes have three times the size."""
    cluster = SmallCluster(0.1)
    for machine in cluster.machines[:-small]:
        machine.reserve_bytes = machine.thresholds.reserve
        machine.disk.capacity = 3 * CAPACITY
    return cluster, cluster.machines[-1]


# -- a short leader ---------------------------------------------------------------------------------


@pytest.mark.parametrize("completely", [False, True])
@fails_with(SpaceGate.screen, "elif should_hold:", "elif False:")
def test_writes_wait_for_the_successor_of_a_short_leader(completely: bool) -> None:
    cluster = with_history()
    cluster.fill(cluster.machines[0], completely=completely)
    writes = [machine.write(b"key") for machine in cluster.machines]
    cluster.until(lambda: all(write.calls for write in writes), 1.0)
    assert [write.error for write in writes] == [None] * 3


@fails_with(HistoryTrimmer.note_space, " or self._may_find_successor()", "")
def test_brief_shortages_of_successive_leaders_keep_the_history() -> None:
    cluster = with_history()
    before = floors(cluster)
    for _ in range(5):
        leader = cluster.leader()
        cluster.fill(leader)
        cluster.run(1.0)
        cluster.free_space(leader)
    assert floors(cluster) == before
    assert not any(machine.events("history_shortened") for machine in cluster.machines)


def test_leader_waits_only_a_limited_time_for_a_voter_that_lags() -> None:
    cluster = with_history()
    leader, short, lagging = cluster.machines
    lagging.journal.hold = True
    cluster.submit(leader, KvSet(b"key", b""))
    cluster.fill(leader, short)
    write = leader.write(b"key")
    cluster.run(WRITE_PATIENCE_S + 0.5)
    assert isinstance(write.error, DiskNearlyFull)
    assert not leader.events("history_shortened")
    cluster.until(lambda: leader.events("history_shortened"), HISTORY_PATIENCE_S)


def test_full_leader_transfers_leadership_once_to_a_voter_that_can_commit_deletes() -> None:
    cluster = with_history()
    leader, *others = cluster.machines
    term = leader.replica.raft.term
    cluster.fill(*others)
    cluster.fill(leader, completely=True)
    cluster.run(20.0)
    cluster.submit(leader, KvDelete(b"config"))
    assert leader.replica.raft.term == term + 1


# -- no voter has space -----------------------------------------------------------------------------


@pytest.mark.parametrize("voters", [1, 3])
@fails_with(HistoryLimit.update, " and swept_index >= self._reached_index", "")
def test_history_is_trimmed_by_the_shortfall_if_no_voter_has_space(voters: int) -> None:
    cluster = with_history(voters)
    leader = cluster.machines[0]
    store = leader.replica.store
    before = store.meta.history_bytes
    shortfall = 45_000
    for machine in cluster.machines:
        machine.leave_free(machine.thresholds.reserve - shortfall)
    cluster.until(lambda: store.meta.history_bytes < before, 1.0)
    assert "the history was trimmed" in leader.replica.status().reason
    cluster.until(lambda: not leader.replica.space_state.is_short, 5.0)
    assert shortfall <= before - store.meta.history_bytes <= shortfall + REVISION_BYTES
    assert [event["bytes"] for event in leader.events("history_shortened")] == [shortfall]
    assert leader.replica.is_leader


def test_delete_frees_space_instead_of_growing_a_shortened_history() -> None:
    cluster = with_history(1)
    node = cluster.machines[0]
    node.leave_free(node.thresholds.reserve - 1000)
    cluster.until(lambda: node.events("history_shortened"))
    cluster.run(0.1)
    before = node.replica.store.meta.history_bytes
    cluster.submit(node, KvDelete(b"config"))
    cluster.run(0.1)
    assert 0 < node.replica.store.meta.history_bytes <= before


def test_history_is_trimmed_further_if_the_shortage_grows_and_is_recorded_again_afterwards() -> (
    None
):
    cluster = with_history(1)
    node = cluster.machines[0]
    node.leave_free(node.thresholds.reserve - 1000)
    cluster.until(lambda: node.events("history_shortened"))
    cluster.fill(node)
    cluster.until(lambda: not node.replica.store.meta.history_bytes, 5.0)
    cluster.free_space(node)
    cluster.until(lambda: node.replica.store.meta.recording, 1.0)


# -- a small follower -------------------------------------------------------------------------------


@pytest.mark.gate
@fails_with(SnapshotSpace.request_snapshot, "now >= self._request_at", "False")
def test_small_follower_heals_once_the_data_fits_again() -> None:
    cluster, small = unequal()
    write_tree(cluster, b"excess/", 0.85)
    small.leave_free(min(small.free_bytes(), small.thresholds.full // 2))
    write_tree(cluster, b"excess/more/", 0.15)
    cluster.run(2 * FULL_PATIENCE_S)
    assert small.replica.status().behind
    assert small.replica.store.get(b"0"), "it keeps its state while the leader's does not fit"
    cluster.submit(small, KvDeleteTree(b"excess/"))
    cluster.until(lambda: cluster.has_all_data(small) and not small.replica.status().reason, 15.0)


@pytest.mark.gate
@fails_with(Reclaimer._is_due_for_peer, "return has_changed", "return False")
def test_leader_frees_the_space_of_a_few_large_values_for_a_small_follower() -> None:
    cluster, small = unequal()
    for number in range(500):
        cluster.first.write(b"tiny/%d" % number)
    write_tree(cluster, b"kept/", 0.55)
    write_tree(cluster, b"excess/", 0.35)
    cluster.submit(cluster.first, KvDeleteTree(b"excess/"))
    cluster.until(lambda: cluster.has_all_data(small), 20.0)


@pytest.mark.parametrize(
    ("writes", "seconds"), [(2, 2.0), (0, 20.0)], ids=["briefly", "up to date"]
)
def test_full_follower_keeps_its_state_if_it_needs_no_snapshot(writes: int, seconds: float) -> None:
    cluster, small = unequal()
    cluster.fill(small, completely=True)
    for _ in range(writes):
        cluster.submit(small, KvSet(b"key", b"value"))
    cluster.run(seconds)
    cluster.free_space(small)
    cluster.until(lambda: cluster.has_all_data(small))
    assert not cluster.first.events("snapshot_needed")


@fails_with(DiskSpace._measured, " or self._is_paused", "")
def test_small_follower_pauses_before_large_writes_fill_its_volume() -> None:
    cluster, small = unequal()
    write_tree(cluster, b"excess/", 0.9)
    assert small.events("replication_paused")
    assert not small.events("volume_full")


def test_follower_with_little_space_keeps_up_with_small_writes() -> None:
    cluster = with_history()
    follower = cluster.machines[1]
    follower.leave_free(follower.thresholds.strain // 2)
    for _ in range(50):
        cluster.submit(follower, KvSet(b"key", bytes(REVISION_BYTES)))
        cluster.run(0.1)
    assert not follower.events("replication_paused")


def paused() -> tuple[SimulatedCluster, Machine]:
    """Return a cluster, and its last voter, which has just paused."""
    cluster = SimulatedCluster(3)
    small = cluster.machines[2]
    small.reserve_bytes = 16 << 20
    leader = cluster.found().led_by(0)
    small.leave_free(small.thresholds.strain - 1)
    for number in range(30):
        cluster.submit(leader, KvSet(b"%d" % number, VALUE))
    cluster.until(lambda: small.events("replication_paused"))
    return cluster, small


@pytest.mark.parametrize("fault", ["crash", "hung disk"])
def test_paused_follower_resumes_when_the_quorum_needs_it(fault: str) -> None:
    cluster, _ = paused()
    leader, other, _ = cluster.machines
    if fault == "crash":
        other.kill()
    else:
        other.journal.hold = True
    write = leader.write(b"key")
    cluster.until(lambda: write.value, 3.0)


def test_pause_outlasts_a_change_of_leader() -> None:
    cluster, small = paused()
    cluster.transfer_leadership_to(1)
    cluster.run(5.0)
    assert not small.events("replication_resumed")


@fails_with(TransportListener.on_messages, "self._append(message)", "node.raft.step(message)")
def test_short_follower_accepts_no_more_unsaved_entries_than_fit() -> None:
    cluster, small = unequal()
    cluster.fill(small)
    small.journal.hold = True
    write_tree(cluster, b"excess/", 0.25)
    log = small.replica.raft.log
    assert 0 < log.bytes_after(log.stable_index) < small.free_bytes() // 4


def test_paused_follower_catches_up_after_the_large_writes_have_ended() -> None:
    cluster, small = paused()
    cluster.submit(small, KvSet(b"last", b""))
    cluster.until(lambda: small.replica.store.get(b"last"), 70.0)
    assert not small.events("state_discarded")


@pytest.mark.gate
def test_snapshot_for_a_small_follower_does_not_delay_a_leadership_transfer() -> None:
    cluster, small = unequal()
    write_tree(cluster, b"excess/", 0.9)
    cluster.network.snapshot_delays[small.name] = 5.0
    cluster.submit(cluster.first, KvDeleteTree(b"excess/"))
    cluster.until(lambda: small.events("snapshot_receiving"))
    cluster.run(1.0)
    cluster.fill(cluster.first)
    cluster.submit(cluster.first, KvSet(b"key", b"value"))


@pytest.mark.gate
@fails_with(ShortMembers.review, "note_quorum_space(names)", "note_quorum_space([])")
def test_leader_rejects_writes_while_a_small_majority_can_still_commit_deletes() -> None:
    cluster, _ = unequal(small=2)
    leader = cluster.first
    with pytest.raises(AssertionError, match="nearly full on n1, n2"):
        write_tree(cluster, b"excess/", 0.9)
    cluster.submit(leader, KvDeleteTree(b"excess/"))
    cluster.until(lambda: not leader.replica.status().reason, 10.0)
    write_tree(cluster, b"more/", 0.05)
