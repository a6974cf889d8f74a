"""No burst of writes fills a volume between two measurements of its free space (RC-70)."""

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.replication.replica.listener import TransportListener
from kvnode.server.replication.replica.requests.space_gate import SpaceGate
from tests.server.replication.replica.state.small_cluster import CAPACITY, VALUE, SmallCluster
from tests.support.cluster import Completion, Machine
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow
SHORT_VALUE = VALUE[:4000]
UNPACED = (SpaceGate.admit, "self._window.admit([len(r.data) for r in batch], limit)", "len(batch)")


def burst(machine: Machine, value: bytes, size: int = CAPACITY // 4) -> list[Completion]:
    return [machine.write(b"burst/%d" % number, value) for number in range(size // len(value))]


def approach_reserve(cluster: SmallCluster, *machines: Machine) -> None:
    for machine in machines:
        machine.leave_free(machine.thresholds.ample)
    cluster.run(0.6)


def assert_never_full(cluster: SmallCluster) -> None:
    for machine in cluster.machines:
        assert machine.fatal is None
        assert not machine.events("volume_full")


@pytest.mark.parametrize("value", [SHORT_VALUE, VALUE], ids=["short", "long"])
@fails_with(*UNPACED)
def test_burst_that_exceeds_the_reserve_leaves_space_for_deletes(value: bytes) -> None:
    cluster = SmallCluster(0.01)
    approach_reserve(cluster, *cluster.machines)
    writes = burst(cluster.first, value)
    cluster.until(lambda: all(write.calls for write in writes))
    cluster.run(0.2)
    assert_never_full(cluster)
    assert writes[0].error is None
    assert all(write.value or isinstance(write.error, DiskNearlyFull) for write in writes)
    cluster.submit(cluster.first, KvDeleteTree(b"burst/"))


@fails_with(*UNPACED)
def test_writes_that_waited_for_a_successor_do_not_fill_a_recovered_leader() -> None:
    cluster = SmallCluster(0.01)
    leader, short, lagging = cluster.machines
    lagging.journal.hold = True
    cluster.overwrite(1)
    cluster.fill(leader, short)
    writes = burst(leader, VALUE)
    cluster.run(0.5)
    assert not any(write.calls for write in writes)
    short.ballast_bytes = 0
    approach_reserve(cluster, leader)
    assert writes[0].value
    assert_never_full(cluster)


@fails_with(SpaceGate.admit, "0 if self._excess else ", "")
def test_burst_that_fits_succeeds_in_order() -> None:
    cluster = SmallCluster(0.01, voters=1)
    node = cluster.first
    writes = burst(node, SHORT_VALUE, CAPACITY // 8)
    last = b"burst/%d" % (len(writes) - 1)
    cluster.until(lambda: writes[0].calls)
    cluster.submit(node, KvDelete(last))
    assert all(write.value for write in writes)
    assert node.replica.store.get(last) is None


def test_burst_is_not_delayed_on_large_volumes() -> None:
    cluster = SmallCluster(0.01)
    for machine in cluster.machines:
        machine.disk.capacity = 16 * CAPACITY
    cluster.run(0.6)
    writes = burst(cluster.first, SHORT_VALUE)
    cluster.run(cluster.settings.tick_s / 2)
    assert all(write.value for write in writes)


@fails_with(SpaceGate.admit, "self._reject_oversized(batch)", "batch")
def test_single_write_is_rejected_only_if_it_could_fill_the_volume() -> None:
    cluster = SmallCluster(0.01, voters=1)
    node = cluster.first
    approach_reserve(cluster, node)
    write = node.write(b"large", VALUE * 48)
    cluster.run(0.2)
    assert_never_full(cluster)
    assert isinstance(write.error, DiskNearlyFull)
    cluster.submit(node, KvSet(b"smaller", VALUE * 20))


@fails_with(TransportListener.on_messages, "and message.entries", "and node.space_state.is_short")
def test_follower_above_the_reserve_catches_up_without_filling_its_volume() -> None:
    cluster = SmallCluster(0.01, log_bytes_max=CAPACITY)
    late = cluster.machines[2]
    for machine in cluster.machines[:2]:
        machine.disk.capacity = 2 * CAPACITY
    approach_reserve(cluster, late)
    late.journal.hold = True
    writes = burst(cluster.first, VALUE, late.free_bytes() * 7 // 8)
    cluster.until(lambda: all(write.value for write in writes))
    late.journal.hold = False
    late.journal.release()
    cluster.run(2.0)
    assert_never_full(cluster)
    cluster.free_space(late)
    cluster.until(lambda: cluster.has_all_data(late))


@fails_with(TransportListener._append, "entries[:count]", "entries")
def test_follower_accepts_only_the_part_of_a_message_that_fits() -> None:
    cluster = SmallCluster(0.01, log_bytes_max=CAPACITY)
    leader, _, small = cluster.machines
    leader.disk.capacity = 16 * CAPACITY
    cluster.fill(small)
    cluster.run(0.6)
    small.journal.hold = True
    burst(leader, VALUE, CAPACITY // 8)
    cluster.run(0.2)
    log = small.replica.raft.log
    assert 0 < log.bytes_after(log.stable_index) < small.free_bytes() // 8
