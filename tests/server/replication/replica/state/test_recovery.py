"""A crash at every step of a snapshot's installation leaves the old or the new state, never a gap (RC-37)."""

from collections.abc import Callable
from typing import Any

import pytest

from kvnode.errors import CorruptLog, KvnodeError
from kvnode.server.core.raft.types import (
    ZERO,
    Entry,
    EntryKind,
    HardState,
    Index,
    LogId,
    Member,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.journal import JournalCore, Operation, Reset, Save, open_journal
from kvnode.server.replication.disk.snapshots import FileSnapshotStore
from kvnode.server.replication.ports import LogBase, Recovered
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.state.incoming_snapshot import (
    DISCARDED,
    LOADED,
    load_snapshot,
    write_marker,
)
from kvnode.server.replication.replica.state.recovery import Recovery, recover
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.disk import SimCrash, SimDisk
from tests.support.followers import behind, caught_up
from tests.support.store.memory import MemoryEngine, MemoryEngineFactory

pytestmark = pytest.mark.slow

MEMBERSHIP = Membership(
    voters=frozenset({NodeId("a")}), members=(Member(NodeId("a"), "n-0", "h:1"),)
)
LAST = LogId(Index(10), Term(3))
META = SnapshotMeta(LAST, MEMBERSHIP)
AFTER = Entry(Index(11), Term(3), EntryKind.COMMAND, encode(KvSet(b"after", b"v")))


def entries(first: int, last: int, term: int) -> list[Entry]:
    return [
        Entry(Index(i), Term(term), EntryKind.COMMAND, encode(KvSet(b"%d" % i, b"old")))
        for i in range(first, last + 1)
    ]


# -- with the real files ----------------------------------------------------------------------------


class Engines(MemoryEngineFactory):
    """An engine factory in which every operation is a possible crash point."""

    __slots__ = ("_crash_disk",)

    def __init__(self, disk: SimDisk) -> None:
        super().__init__()
        self._crash_disk = disk

    def create_next(self) -> MemoryEngine:
        self._crash_disk.operate("make an engine")
        return super().create_next()

    def switch_to_next(self) -> None:
        self._crash_disk.operate("switch the engine")
        super().switch_to_next()
        self._crash_disk.operate("after the switch")


class DirectJournal:
    """A journal that executes each call synchronously."""

    def __init__(self, core: JournalCore) -> None:
        self._core = core

    def save(
        self, state: HardState | None, saved: Any, done: Callable[[KvnodeError | None], None]
    ) -> None:
        self._run(Save(state, saved), done)

    def reset(self, base: LogBase, done: Callable[[KvnodeError | None], None]) -> None:
        self._run(Reset(base), done)

    def compact(self, base: LogBase, done: Callable[[KvnodeError | None], None]) -> None:
        raise AssertionError("not at a start")

    def pending(self) -> int:
        return 0

    def _run(self, operation: Operation, done: Callable[[KvnodeError | None], None]) -> None:
        self._core.run([operation])
        done(None)


class Volume:
    """A follower's disk before the snapshot: a short log, and a store that has applied two of its
    entries.
    """

    def __init__(self, seed: int, log: list[Entry]) -> None:
        self.disk = SimDisk(seed)
        self.engines = Engines(self.disk)
        core, _ = open_journal(self.disk, "/d/raft", fresh=True)
        core.run([Save(HardState(Term(log[-1].term if log else 1), None), log)])
        core.close()
        store = Store(self.engines.open_current())
        store.apply_batch([(e.index, KvSet(b"%d" % e.index, b"old")) for e in log[:2]])
        store.engine.flush()
        self.log = log

    def chunks(self) -> list[bytes]:
        engine = MemoryEngine()
        store = Store(engine)
        store.apply_batch([(i, KvSet(b"new", b"%d" % i)) for i in range(1, LAST.index + 1)])
        return list(store.dump())

    def install(self, order: str, *, keeps_log: bool) -> None:
        """Install the snapshot as the replica does, in one of the orders that its two threads allow."""
        core, _ = open_journal(self.disk, "/d/raft", fresh=False)
        snapshots = FileSnapshotStore(self.disk, "/d/snapshots")
        writer = snapshots.begin(META)
        for chunk in self.chunks():
            writer.write(chunk)
        writer.commit()
        term = Term(4)

        def journal() -> None:
            if keeps_log:
                core.run([Save(HardState(term, None), [])])
                return
            core.run([Save(HardState(term, None), [])])
            core.run([Reset(LogBase(LAST, MEMBERSHIP))])
            core.run([Save(None, [AFTER])])

        def worker() -> None:
            complete = snapshots.complete()
            assert complete is not None
            load_snapshot(self.engines, snapshots, complete[1])

        for step in (journal, worker) if order == "journal" else (worker, journal):
            step()
        snapshots.discard()
        core.close()

    def recover(self) -> tuple[Recovered, Recovery]:
        core, recovered = open_journal(self.disk, "/d/raft", fresh=False)
        snapshots = FileSnapshotStore(self.disk, "/d/snapshots")
        recovery = recover(recovered, DirectJournal(core), self.engines, snapshots)
        if recovery.pending_snapshot:
            snapshots.discard()
        core.close()
        return recovered, recovery


LOGS = {
    "empty": [],
    "short": entries(1, 5, 1),
    "conflicting": entries(1, 14, 2),
    "matching": [*entries(1, 9, 2), *entries(10, 14, 3)],
}


def operations(name: str, order: str) -> int:
    volume = Volume(0, LOGS[name])
    volume.disk.operations = 0
    volume.install(order, keeps_log=name == "matching")
    return volume.disk.operations


def check(volume: Volume, recovery: Recovery) -> None:
    """Check that the state is the old or the new one, with no gap between the store and the log."""
    applied = recovery.store.applied_index
    base = recovery.base.last.index
    last = recovery.entries[-1].index if recovery.entries else base
    assert base <= applied <= last
    positions = [base, *(entry.index for entry in recovery.entries)]
    assert positions == list(range(base, last + 1)), "a gap in the log"
    newest = recovery.entries[-1].term if recovery.entries else recovery.base.last.term
    assert recovery.hard_state.term >= newest
    if applied >= LAST.index:
        assert recovery.store.get(b"new") is not None
    else:
        assert recovery.entries == volume.log
        assert applied <= 2


@pytest.mark.integration
@pytest.mark.parametrize("order", ["journal", "worker"])
@pytest.mark.parametrize("name", LOGS)
def test_power_loss_at_any_step_of_the_installation_is_recovered(name: str, order: str) -> None:
    installed = 0
    for at in range(1, operations(name, order) + 1):
        volume = Volume(at, LOGS[name])
        volume.disk.crash_at = volume.disk.operations + at
        with pytest.raises(SimCrash):
            volume.install(order, keeps_log=name == "matching")
        volume.disk.crash()
        volume.engines.crash(0)
        _, recovery = volume.recover()
        check(volume, recovery)
        installed += recovery.store.applied_index == LAST.index
        if name == "matching":
            assert recovery.entries[-1].index == 14, "the suffix is kept (RC-37)"
        # A second start finds the state that the first one left.
        recovery.store.engine.close()
        volume.engines.crash(0)
        check(volume, volume.recover()[1])
    assert installed, "the snapshot's file is the commit point"


@pytest.mark.parametrize("name", LOGS)
def test_power_loss_at_any_step_of_the_recovery_is_recovered(name: str) -> None:
    """A start that installs a leftover snapshot has the same crash points."""
    at = 0
    while True:
        at += 1
        volume = Volume(at, LOGS[name])
        snapshots = FileSnapshotStore(volume.disk, "/d/snapshots")
        writer = snapshots.begin(META)
        for chunk in volume.chunks():
            writer.write(chunk)
        writer.commit()
        volume.disk.operations = 0
        volume.disk.crash_at = at
        try:
            volume.recover()
        except SimCrash:
            volume.disk.crash()
            volume.engines.crash(0)
        else:
            break
        _, recovery = volume.recover()
        check(volume, recovery)
        assert recovery.store.applied_index == LAST.index
    assert at > 3


@pytest.mark.parametrize(
    ("applied", "base", "last"),
    [(3, 5, 8), (9, 5, 8)],
    ids=["store behind the log's base", "store ahead of the log"],
)
def test_mismatch_of_store_and_log_stops_the_node(applied: int, base: int, last: int) -> None:
    """RC-10: synced data is lost, so the node would serve an incomplete state."""
    engines = MemoryEngineFactory()
    store = Store(engines.open_current())
    store.apply_batch([(i, KvSet(b"k", b"v")) for i in range(1, applied + 1)])
    log = entries(base + 1, last, 1)
    recovered = Recovered(
        HardState(Term(1), None), LogBase(LogId(Index(base), Term(1)), MEMBERSHIP), log
    )

    class Nothing:
        def complete(self) -> None:
            return None

    with pytest.raises(CorruptLog, match="move this node's data away"):
        recover(recovered, None, engines, Nothing())  # type: ignore[arg-type]


def test_an_empty_disk_is_an_empty_node() -> None:
    recovered = Recovered(HardState(Term(0), None), LogBase(ZERO, Membership()), [])

    class Nothing:
        def complete(self) -> None:
            return None

    recovery = recover(recovered, None, MemoryEngineFactory(), Nothing())  # type: ignore[arg-type]
    assert recovery.store.applied_index == 0
    assert not recovery.pending_snapshot


# -- with the real replica ---------------------------------------------------------------------


def step(cluster: SimulatedCluster, late: Machine, first: str) -> bool:
    """Complete one disk operation, preferring the thread named by ``first``."""
    queues = [late.journal, late.worker]
    if first == "worker":
        queues.reverse()
    for queue in queues:
        if queue.held:
            queue.release(1)
            return True
    cluster.run(0.02)
    return False


@pytest.mark.integration
@pytest.mark.parametrize("power_lost", [False, True])
@pytest.mark.parametrize("first", ["journal", "worker"])
def test_crash_between_any_two_disk_operations_is_recovered(first: str, power_lost: bool) -> None:
    done = 0
    for kill_after in range(1, 60):
        cluster, leader, late = behind()
        late.journal.hold = late.worker.hold = True
        cluster.network.heal()
        done = 0
        while done < kill_after and not caught_up(leader, late):
            done += step(cluster, late, first)
        finished = caught_up(leader, late)
        late.kill()
        if power_lost:
            late.disk.crash()
            late.engines.crash(0)
        late.start()
        cluster.until(lambda leader=leader, late=late: caught_up(leader, late))  # type: ignore[misc]
        assert late.fatal is None
        assert late.snapshots.complete() is None
        if finished:
            break
    assert done > 5, "the installation has more than five steps"


def volume_with_marker(marker: bytes) -> Volume:
    """Return a volume whose process died after it wrote a marker, with the old state still current."""
    volume = Volume(0, LOGS["short"])
    write_marker(FileSnapshotStore(volume.disk, "/d/snapshots"), META, marker)
    return volume


def test_state_that_was_about_to_be_discarded_is_kept_and_loses_its_marker() -> None:
    volume = volume_with_marker(DISCARDED)
    _, recovery = volume.recover()
    assert (recovery.store.applied_index, recovery.entries) == (2, volume.log)
    assert not recovery.store.is_discarded
    assert FileSnapshotStore(volume.disk, "/d/snapshots").complete() is None


def test_loaded_snapshot_whose_state_is_missing_is_corruption() -> None:
    with pytest.raises(CorruptLog, match="snapshot at index 10 is missing"):
        volume_with_marker(LOADED).recover()
