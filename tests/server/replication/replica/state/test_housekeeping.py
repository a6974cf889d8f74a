"""Compaction never passes the flushed index, and memory use stays limited (RC-10, RC-39, RC-67)."""

from typing import Any

import pytest

from kvnode.errors import DiskFailed, Overloaded
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.state.housekeeping import Housekeeper
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.planted import fails_with
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import list_tombstones
from tests.support.store.restores import key_row, pieces

pytestmark = pytest.mark.slow


def start(count: int = 1, **settings: Any) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **{"log_entries_max": 20, **settings}).found()
    return cluster, cluster.led_by(0)


def fill(cluster: SimulatedCluster, machine: Machine, count: int, size: int = 1) -> None:
    completions = [machine.write(b"%d" % number, bytes(size)) for number in range(count)]
    cluster.until(lambda: all(found.calls for found in completions))
    assert [found.error for found in completions] == [None] * count


def flushed_index(machine: Machine) -> int:
    """Return the applied index that would survive a power failure."""
    return Store(MemoryEngine(machine.engines._current)).applied_index


def test_oversized_log_drops_its_older_half_after_a_flush() -> None:
    cluster, node = start()
    fill(cluster, node, 40)
    before = node.replica.raft.log.base.index
    cluster.until(lambda: node.replica.raft.log.base.index > before)
    log = node.replica.raft.log
    assert 15 <= log.last_index - log.base.index <= 25
    cluster.run(0.1)
    assert node.stored_log().base.last == log.base
    assert flushed_index(node) >= log.base.index


def test_log_is_never_compacted_beyond_the_flushed_index() -> None:
    """The target is chosen before the flush, because entries applied after it may be lost."""
    cluster, node = start(log_entries_max=10)
    for _ in range(30):
        fill(cluster, node, 7)
        cluster.run(1.1)
        assert node.stored_log().base.last.index <= flushed_index(node)
        node.kill()
        node.engines.crash(0)
        node.start()
        cluster.until(lambda: node.replica.is_leader and node.replica.raft.has_term_commit)
    assert node.stored_log().base.last.index > 50
    assert node.fatal is None


def test_log_gives_up_its_space_to_a_restore_on_a_nearly_full_volume() -> None:
    cluster, node = start(log_bytes_max=10_000)
    fill(cluster, node, 8, 1000)
    cluster.fill(node)
    cluster.run(3.0)
    assert node.replica.raft.log.bytes > 8000
    node.submit(pieces([key_row(b"a")])[0])
    cluster.until(lambda: node.replica.raft.log.bytes <= 2500, 5.0)


def test_log_with_few_large_entries_is_compacted_by_size() -> None:
    cluster, node = start(log_bytes_max=10_000)
    fill(cluster, node, 3, 9000)
    cluster.run(10.0)
    assert node.replica.raft.log.bytes <= 10_000
    fill(cluster, node, 1, 50_000)
    cluster.run(10.0)
    assert node.replica.raft.log.bytes <= 10_000


def test_unapplied_entries_are_not_compacted() -> None:
    cluster, node = start(3)
    for machine in cluster.machines[1:]:
        machine.journal.hold = True
    for number in range(100):
        node.write(b"%d" % number)
    cluster.run(0.8)
    applied = node.replica.store.applied_index
    assert node.replica.raft.log.last_index > 90
    assert node.replica.raft.log.base.index <= applied


def test_snapshot_stream_delays_compaction_up_to_a_size_limit() -> None:
    """RC-39: the entries that it needs are retained, but a slow receiver cannot exhaust the memory."""
    cluster, node = start(snapshot_hold_s=60.0, log_bytes_max=1 << 16)
    sender = node.replica.storage.sender
    fill(cluster, node, 5)
    held = Index(node.replica.store.applied_index)
    sender._holds["follower"] = (held, cluster.world.now)
    fill(cluster, node, 40)
    cluster.run(3.0)
    assert 0 < node.replica.raft.log.base.index <= held
    for _ in range(10):
        fill(cluster, node, 100)
    cluster.run(1.5)
    assert node.replica.raft.log.base.index <= held, "short entries use little memory"
    for _ in range(6):
        fill(cluster, node, 100)
    cluster.run(1.5)
    assert node.replica.raft.log.base.index > held, "compacted at four times the size limit"


def test_snapshot_stream_retains_fewer_entries_on_a_nearly_full_volume() -> None:
    cluster, node = start(snapshot_hold_s=60.0)
    held = Index(node.replica.store.applied_index)
    node.replica.storage.sender._holds["follower"] = (held, cluster.world.now)
    fill(cluster, node, 200)
    cluster.run(1.5)
    assert node.replica.raft.log.base.index <= held
    cluster.fill(node)
    cluster.run(1.5)
    assert node.replica.raft.log.base.index > held


def test_entries_that_are_retained_for_a_snapshot_are_no_backlog() -> None:
    cluster, node = start(snapshot_hold_s=60.0)
    storage = node.replica.storage
    storage.sender._holds["follower"] = (Index(0), cluster.world.now)
    fill(cluster, node, 200)
    storage.applier._work = iter(())  # type: ignore[assignment]
    assert storage.applier.is_busy
    assert not storage.housekeeper.is_overloaded()


def test_slow_snapshot_stream_stops_delaying_compaction() -> None:
    cluster, node = start(snapshot_hold_s=2.0)
    sender = node.replica.storage.sender
    fill(cluster, node, 5)
    held = Index(node.replica.store.applied_index)
    sender._holds["follower"] = (held, cluster.world.now)
    fill(cluster, node, 40)
    cluster.run(6.0)
    assert node.replica.raft.log.base.index > held


def test_a_failed_flush_stops_the_node_and_compacts_nothing() -> None:
    """RC-8."""
    cluster, node = start()
    engine: Any = node.replica.store.engine

    class Failing:
        def __getattr__(self, name: str) -> Any:
            return self.fail if name == "flush" else getattr(engine, name)

        def fail(self) -> None:
            raise DiskFailed("input/output error")

    node.replica.store.engine = Failing()  # type: ignore[assignment]
    for number in range(40):
        node.write(b"%d" % number)
    cluster.until(lambda: node.fatal)
    assert node.replica.raft.log.base.index == 0


def test_flush_that_did_not_run_is_retried() -> None:
    cluster, node = start()
    cluster.run(2.0)  # the worker first updates the identity file
    node.flusher.submit_error = Overloaded("busy")
    fill(cluster, node, 40)
    cluster.run(3.0)
    assert node.replica.raft.log.base.index == 0
    node.flusher.submit_error = None
    cluster.until(lambda: node.replica.raft.log.base.index)


def test_nothing_is_compacted_while_a_snapshot_is_loaded() -> None:
    """RC-38."""
    cluster, node = start()
    node.flusher.hold = True
    fill(cluster, node, 40)
    cluster.until(lambda: len(node.flusher.held))
    node.replica.node.life.handle(Trigger.BEGIN_LOAD)
    node.flusher.release()
    assert node.replica.raft.log.base.index == 0
    node.flusher.hold = False
    cluster.run(3.0)
    assert node.replica.raft.log.base.index == 0


def test_old_tombstones_are_reaped_by_the_leaders_clock_alone() -> None:
    cluster, node = start(3, tombstone_age_s=10.0, tombstone_interval_s=1.0)
    fill(cluster, node, 1)
    completion = node.submit(KvDelete(b"0"))
    cluster.until(lambda: completion.calls)
    cluster.run(5.0)
    assert all(len(list_tombstones(machine.replica.store)) == 1 for machine in cluster.machines)
    cluster.run(10.0)
    assert all(list_tombstones(machine.replica.store) == [] for machine in cluster.machines)


@fails_with(Housekeeper.compact_log, "node.identity.record.level < node.store.level()", "False")
def test_compaction_waits_for_the_marker_of_the_feature_level() -> None:
    """The marker and the flush are written by different threads."""
    cluster = SimulatedCluster(1, log_entries_max=4).found()
    (node,) = cluster.machines
    node.worker.hold = True
    cluster.led_by(0)
    for _ in range(10):
        node.write(b"a")
    cluster.run(3)
    assert not node.events("log_compacted")
    node.worker.release()
    cluster.until(lambda: node.events("log_compacted"))
