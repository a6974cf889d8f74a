"""A slow reader is cancelled before writes are rejected, and only then (RC-70)."""

from random import Random

import pytest

from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.replication.disk.long_read import LongRead
from kvnode.server.replication.replica import long_reads
from kvnode.server.replication.replica.long_reads import LongReads
from kvnode.server.replication.space.monitor import DiskSpaceMonitor
from tests.support.cluster import SimulatedCluster
from tests.support.planted import fails_with
from tests.support.store.memory import MemoryEngine

RESERVE = 1 << 20
KEYS = 100


class Reading:
    """A single node with about a reserve's worth of data, and an open long read."""

    def __init__(self, free: int, *, may_cancel: bool = True) -> None:
        self.cluster = SimulatedCluster(1, history_entries_max=0, log_bytes_max=RESERVE // 16)
        self._random = Random(0)
        (self.machine,) = self.cluster.machines
        self.machine.reserve_bytes = RESERVE
        self.cluster.found().led_by(0)
        self.overwrite(KEYS)
        self.machine.leave_free(free)
        self.cluster.run(1)
        replica = self.machine.replica
        snapshot = replica.store.engine.snapshot()
        self.read: LongRead = replica.long_reads.track("backup", snapshot, may_cancel=may_cancel)

    def overwrite(self, count: int) -> int:
        """Return the number of rejected writes."""
        rejected = 0
        for number in range(count):
            write = self.machine.write(b"data/%d" % (number % KEYS), self._random.randbytes(10_000))
            self.cluster.run(0.2)
            rejected += write.error is not None
        return rejected


@pytest.mark.gate
@fails_with(LongReads._cancel, "tracked.read.cancel(reason)", "pass")
def test_stalled_read_is_cancelled_before_a_write_is_rejected() -> None:
    reading = Reading(2 * RESERVE)
    assert not reading.overwrite(2 * KEYS)
    (event,) = reading.machine.events("read_cancelled")
    assert "the backup was cancelled so that writes can continue" in event["reason"]


def test_read_with_plenty_of_space_is_left_alone() -> None:
    reading = Reading(10 * RESERVE)
    assert not reading.overwrite(KEYS)
    assert reading.read.is_open
    assert reading.read.can_unpin


def test_brief_shortage_neither_cancels_an_unpinned_read_nor_rejects_writes() -> None:
    reading = Reading(2 * RESERVE)
    reading.overwrite(20)
    assert not reading.read.can_unpin
    reading.machine.leave_free(RESERVE - 1)
    assert not reading.overwrite(5)
    reading.machine.leave_free(2 * RESERVE)
    reading.cluster.run(10)
    assert reading.read.is_open


def compacting(free: int, taken: int) -> Reading:
    """Return a costly read, and start a long compaction that takes some of the free space."""
    reading = Reading(2 * RESERVE)
    reading.overwrite(20)
    reading.machine.leave_free(free)
    reading.cluster.run(1)
    reading.machine.replica.storage.disk_space.monitor._is_compacting = lambda: True
    reading.machine.leave_free(free - taken)
    reading.cluster.run(5)
    return reading


@fails_with(DiskSpaceMonitor._settled, "if self._is_compacting():", "if False:")
def test_space_of_a_compaction_neither_cancels_a_read_nor_rejects_writes() -> None:
    reading = compacting(RESERVE * 19 // 16, RESERVE // 2)
    assert not reading.overwrite(2)
    assert reading.read.is_open


@pytest.mark.parametrize("excess", ["taken", "written"])
def test_compaction_does_not_hide_a_real_shortage(excess) -> None:
    reading = compacting(RESERVE * 19 // 16, RESERVE * (3 if excess == "taken" else 1) // 4)
    if excess == "written":
        assert not reading.overwrite(10)
        reading.cluster.run(3)
    assert not reading.read.is_open


def test_nearly_full_node_can_be_backed_up() -> None:
    reading = Reading(RESERVE // 3)
    reading.cluster.run(30)
    assert reading.read.is_open


def test_read_does_not_keep_deletes_from_freeing_a_nearly_full_volume() -> None:
    reading = Reading(RESERVE * 2 // 3)
    reading.cluster.submit(reading.machine, KvDeleteTree(b"data/"))
    reading.cluster.run(5)
    assert not reading.read.is_open
    assert not reading.overwrite(1)


def test_snapshot_for_a_peer_is_unpinned_but_not_cancelled() -> None:
    reading = Reading(RESERVE * 3 // 2, may_cancel=False)
    reading.overwrite(KEYS)
    assert not reading.read.can_unpin
    assert reading.read.is_open


def test_read_is_unpinned_while_the_engine_waits_for_space(monkeypatch) -> None:
    reading = Reading(RESERVE // 3)
    reading.cluster.run(1)
    assert not reading.read.is_unpinned
    monkeypatch.setattr(MemoryEngine, "waits_for_space", True)
    reading.cluster.run(1)
    assert (reading.read.is_unpinned, reading.read.is_open) == (True, True)


@pytest.mark.ci_cases(1)
@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("overwritten", "may_cancel", "survives"), [(2, True, False), (0, True, True), (2, False, True)]
)
def test_clients_read_that_cannot_release_its_files_gives_way_to_the_engine(
    monkeypatch, overwritten, may_cancel, survives
) -> None:
    monkeypatch.setattr(long_reads, "KEY_LISTS_BYTES_MAX", 0)
    reading = Reading(2 * RESERVE, may_cancel=may_cancel)
    reading.overwrite(overwritten)
    reading.cluster.run(1)
    assert reading.read.is_open
    monkeypatch.setattr(MemoryEngine, "waits_for_space", True)
    reading.cluster.run(1)
    assert reading.read.is_open == survives
