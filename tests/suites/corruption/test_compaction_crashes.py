"""Crash tests at every step of appending, applying, flushing and compacting (RC-10, RC-39).

``tests/server/replication/disk/test_journal_crashes.py`` covers the log alone, and
``replica/state/test_recovery.py`` covers snapshot installation. These tests cover how the log and
the store interact. The store is written without syncing and flushed concurrently, and only then may the
log be compacted. After any power loss, there must be no gap between store and log, and together they
must hold every entry that was reported durable.
"""

import contextlib

import pytest

from kvnode.server.core.raft.types import (
    Entry,
    EntryKind,
    HardState,
    Index,
    Membership,
    NodeId,
    Term,
)
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.journal import Compact, JournalCore, Save, open_journal
from kvnode.server.replication.disk.snapshots import FileSnapshotStore
from kvnode.server.replication.ports import LogBase
from kvnode.server.replication.replica.codec import decode, encode
from kvnode.server.replication.replica.state.recovery import Recovery, recover
from tests.support.disk import SimCrash, SimDisk
from tests.support.store.memory import MemoryEngine, MemoryEngineFactory
from tests.support.store.reads import list_pairs

MEMBERSHIP = Membership(voters=frozenset({NodeId("a")}))
TERM = Term(1)
ROUNDS = 4


class FlushingEngine(MemoryEngine):
    """A memory engine with crash points before and after each flush."""

    __slots__ = ("crash_disk",)
    crash_disk: SimDisk

    def flush(self) -> None:
        self.crash_disk.operate("flush the store")
        super().flush()
        self.crash_disk.operate("after the flush")


class Engines(MemoryEngineFactory):
    """A factory for ``FlushingEngine``."""

    __slots__ = ("_crash_disk",)

    def __init__(self, disk: SimDisk) -> None:
        super().__init__()
        self._crash_disk = disk

    def open_current(self) -> MemoryEngine:
        super().open_current()
        engine = FlushingEngine(self._current)
        engine.crash_disk = self._crash_disk
        return engine


def entry(index: int) -> Entry:
    data = encode(KvSet(b"k%d" % (index % 7), b"%d" % index))
    return Entry(Index(index), TERM, EntryKind.COMMAND, data)


def apply(store: Store, entries: list[Entry]) -> None:
    store.apply_batch([(e.index, decode(e.data)) for e in entries])


class Machine:
    """A node's disk and the last index that was reported durable."""

    def __init__(self, seed: int) -> None:
        self.disk = SimDisk(seed)
        self.engines = Engines(self.disk)
        self.durable = 0
        core, _ = open_journal(self.disk, "/d/raft", fresh=True)
        core.close()
        FileSnapshotStore(self.disk, "/d/snapshots")
        self.disk.operations = 0

    def start(self) -> tuple[JournalCore, Recovery]:
        core, recovered = open_journal(self.disk, "/d/raft", fresh=False)
        snapshots = FileSnapshotStore(self.disk, "/d/snapshots")
        return core, recover(recovered, None, self.engines, snapshots)  # type: ignore[arg-type]

    def live(self) -> None:
        """Run rounds of appending, applying, flushing and compacting, with writes before each flush."""
        core, recovery = self.start()
        store = recovery.store
        base = recovery.base.last.index
        last = recovery.entries[-1].index if recovery.entries else base
        apply(store, [e for e in recovery.entries if e.index > store.applied_index])
        for _ in range(ROUNDS):
            last = self.append(core, store, last, 6)
            target = Index(min(store.applied_index, base + max(1, (last - base) // 2)))
            last = self.append(core, store, last, 2)  # The event loop does not wait for the worker.
            store.engine.flush()
            core.rest()  # The journal may have been idle.
            last = self.append(core, store, last, 1)
            core.run([Compact(LogBase(entry(target).id, MEMBERSHIP))])
            base = target
        core.close()

    def append(self, core: JournalCore, store: Store, last: int, count: int) -> int:
        for index in range(last + 1, last + count + 1):
            hard_state = HardState(TERM, None) if index == 1 else None
            core.run([Save(hard_state, [entry(index)])])
            self.durable = index
            # Apply after syncing, so that the store is never ahead of the log.
            apply(store, [entry(index)])
        return last + count

    def power_cut(self, keep: int) -> None:
        self.disk.crash()
        self.engines.crash(keep)


def check(machine: Machine) -> None:
    """Assert that the store and the log have no gap and together hold every durable entry."""
    core, recovery = machine.start()
    store, base = recovery.store, recovery.base.last.index
    last = recovery.entries[-1].index if recovery.entries else base
    assert base <= store.applied_index <= last, "the store is outside the log's range"
    assert last >= machine.durable, "a durable entry is gone"
    apply(store, [e for e in recovery.entries if e.index > store.applied_index])
    model = Store(MemoryEngine())
    apply(model, [entry(index) for index in range(1, last + 1)])
    assert store.digest == model.digest
    assert [p.value for p in list_pairs(store)] == [p.value for p in list_pairs(model)]
    core.close()


def operations() -> int:
    machine = Machine(0)
    machine.live()
    return machine.disk.operations


@pytest.mark.ci_cases(1)
@pytest.mark.integration
@pytest.mark.parametrize("kept", ["nothing", "half", "all"])
def test_power_loss_at_any_step_leaves_no_gap_between_store_and_log(kept: str) -> None:
    """The store may lose any unflushed suffix, which is then replayed from the log."""
    total = operations()
    assert total > 60, "too few crash points"
    for at in range(1, total + 1):
        machine = Machine(at)
        machine.disk.crash_at = at
        with pytest.raises(SimCrash):
            machine.live()
        unsynced = machine.engines.unsynced_batches()
        machine.power_cut({"nothing": 0, "half": unsynced // 2, "all": unsynced}[kept])
        check(machine)


def test_repeated_crashes_lose_no_durable_entry() -> None:
    """Each run is interrupted, sometimes during startup."""
    for at in range(1, 40, 3):
        machine = Machine(1000 + at)
        for life in range(6):
            machine.disk.operations = 0
            machine.disk.crash_at = at + 7 * life
            with contextlib.suppress(SimCrash):
                machine.live()
            machine.power_cut(machine.engines.unsynced_batches() // (life + 1))
            check(machine)
            machine.power_cut(0)


def test_compacting_unflushed_entries_is_detected() -> None:
    """Negative control: compacting before the flush loses data, and recovery reports it."""
    machine = Machine(5)
    core, recovery = machine.start()
    last = machine.append(core, recovery.store, 0, 8)
    core.run([Compact(LogBase(entry(last).id, MEMBERSHIP))])
    core.close()
    machine.power_cut(0)
    with pytest.raises(Exception, match="the store lost data that had been synced"):
        machine.start()
