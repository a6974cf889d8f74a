"""Sending and receiving Raft snapshots, including failures at each step (RC-36 to RC-41, RC-70)."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.errors import (
    CorruptLog,
    DiskFailed,
    DiskFull,
    InvariantBroken,
    KvnodeError,
    Overloaded,
    PeerUnreachable,
)
from kvnode.server.core.raft.messages import Heartbeat, InstallSnapshot
from kvnode.server.core.raft.types import (
    HardState,
    Index,
    LogId,
    Member,
    NodeId,
    SnapshotMeta,
    Term,
)
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.engine import Track
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.journal import Reset, Save
from kvnode.server.replication.disk.snapshots import FileSnapshotStore, FileSnapshotWriter
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.state.incoming_snapshot import IncomingSnapshot
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.followers import behind, caught_up
from tests.support.store.memory import MemoryEngine


class SnapshotSteps:
    """Records the steps of storing received snapshots. ``fail`` maps a step to the error it raises."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self.fail: dict[str, KvnodeError] = {}

    def wrap(self, method: Any) -> Any:
        def step(*arguments: Any) -> Any:
            self.log.append(method.__name__)
            if method.__name__ in self.fail:
                raise self.fail[method.__name__]
            return method(*arguments)

        return step


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> SnapshotSteps:
    spy = SnapshotSteps()
    for name in ("begin", "write", "commit", "abort", "discard"):
        owner = FileSnapshotStore if hasattr(FileSnapshotStore, name) else FileSnapshotWriter
        monkeypatch.setattr(owner, name, spy.wrap(getattr(owner, name)))
    return spy


def until_loading(cluster: SimulatedCluster, late: Machine) -> None:
    """Run until the snapshot is complete on disk and the worker's next job would load it."""
    while late.snapshots.complete() is None:
        cluster.run(0.05)
        late.worker.release(1)
    cluster.run(0.2)


def test_follower_behind_the_log_catches_up_by_snapshot(steps: SnapshotSteps) -> None:
    cluster, leader, late = behind()
    cluster.network.heal()
    cluster.until(lambda: caught_up(leader, late))
    assert steps.log == ["begin", "write", "commit", "discard"]
    completion = late.write(b"after")
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    assert late.snapshots.complete() is None


@pytest.mark.gate
def test_one_slow_snapshot_suffices_while_short_writes_continue() -> None:
    """RC-39. Each transfer outlasts four times ``log_entries_max``."""
    cluster, leader, late = behind()
    cluster.network.snapshot_delays[late.name] = 2.0
    cluster.network.heal()
    for number in range(600):
        leader.write(b"%d" % number)
        cluster.run(0.02)
    assert late.replica.store.get(b"590") is not None
    assert len(late.events("snapshot_loaded")) == 1


def test_nothing_is_applied_and_no_read_is_released_while_a_snapshot_is_loaded() -> None:
    """RC-38. Stale reads continue from the old engine."""
    cluster, _leader, late = behind()
    late.worker.hold = True
    cluster.network.heal()
    cluster.until(lambda: len(late.worker.held))
    before = late.replica.store.applied_index
    until_loading(cluster, late)
    completion, stale = late.read(), Completion()
    late.replica.read(Consistency.STALE, stale)
    cluster.run(0.5)
    assert late.replica.store.applied_index == before
    assert completion.calls == 0
    assert stale.calls == 1
    assert late.replica.store.get(b"39") is None
    late.worker.release(1)  # loaded; the old engine is still to be closed
    assert late.replica.store.get(b"39") is not None
    late.worker.hold = False
    late.worker.release()
    cluster.until(lambda: completion.calls)
    assert completion.error is None


@pytest.mark.interpreted
def test_the_old_engine_is_closed_only_after_the_new_one_is_in_place() -> None:
    """Otherwise a stale read between the two steps would use a closed engine."""
    cluster, leader, late = behind()
    old = late.replica.store.engine
    order: list[str] = []
    close, replace = old.close, late.replica.store.replace
    closing: Any = lambda: (order.append("close"), close())[1]  # noqa: E731
    replacing: Any = lambda engine: (order.append("replace"), replace(engine))[1]  # noqa: E731

    class Spied:
        def __getattr__(self, name: str) -> Any:
            return closing if name == "close" else getattr(old, name)

    class Store:
        def __getattr__(self, name: str) -> Any:
            if name == "replace":
                return replacing
            return getattr(real, name)

    real = late.replica.store
    real.engine = Spied()  # type: ignore[assignment]
    late.replica.store = Store()  # type: ignore[assignment]
    cluster.network.heal()
    cluster.until(lambda: "close" in order)
    assert order == ["replace", "close"]
    assert leader.fatal is None


def test_a_leader_that_loads_a_snapshot_has_none_to_send() -> None:
    """Its log begins after the applied index of its store."""
    cluster, _leader, late = behind()
    late.worker.hold = True
    cluster.network.heal()
    until_loading(cluster, late)
    cluster.until(lambda: late.replica.raft.log.base.index > 20)
    raft, before = late.replica.raft, late.replica.store.applied_index
    assert before < raft.log.base.index
    meta = SnapshotMeta(raft.log.base, raft.membership)
    late.replica.storage.sender.start(InstallSnapshot(raft.id, NodeId("n1"), raft.term, meta))
    assert not late.replica.storage.sender.is_sending_to(NodeId("n1"))


@pytest.mark.interpreted
@pytest.mark.parametrize("step", ["write", "commit"])
def test_snapshot_that_does_not_fit_is_dropped_without_stopping_the_node(
    monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """RC-70: there is no crash loop. The leader retries after a pause."""
    cluster, leader, late = behind()
    monkeypatch.setattr(IncomingSnapshot, step, Mock(side_effect=DiskFull("no space left")))
    cluster.network.heal()
    began, requested = cluster.world.now, len(leader.events("snapshot_needed"))
    cluster.until(lambda: len(leader.events("snapshot_send_failed")) >= 3)
    assert len(leader.events("snapshot_needed")) - requested <= 6, "retries do not flood the log"
    assert cluster.world.now - began >= 2 * leader.settings.snapshot_pause_s
    assert late.fatal is None
    assert not late.replica.node.life.is_loading or step == "commit"
    completion = leader.write(b"more")
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    monkeypatch.undo()
    cluster.until(lambda: caught_up(leader, late))


@pytest.mark.parametrize("step", ["write", "commit", "discard"])
def test_disk_failure_while_receiving_stops_the_node(steps: SnapshotSteps, step: str) -> None:
    """RC-8: a failed write is never retried."""
    cluster, _leader, late = behind()
    steps.fail[step] = DiskFailed("input/output error")
    cluster.network.heal()
    cluster.until(lambda: late.fatal)
    assert isinstance(late.fatal, DiskFailed)


def test_rejected_worker_job_ends_only_the_stream() -> None:
    cluster, leader, late = behind()
    late.worker.submit_error = Overloaded("too many jobs")
    cluster.network.heal()
    cluster.until(lambda: leader.events("snapshot_send_failed"))
    assert late.fatal is None
    late.worker.submit_error = None
    cluster.until(lambda: caught_up(leader, late))


@pytest.mark.interpreted
def test_a_leader_whose_own_store_cannot_be_read_stops() -> None:
    """RC-71: otherwise it would send broken streams forever."""
    cluster, leader, _late = behind()

    class Broken:
        def __next__(self) -> bytes:
            raise CorruptLog("a block does not match its checksum")

        def close(self) -> None: ...

    store: Any = leader.replica.store

    class Store:
        def __getattr__(self, name: str) -> Any:
            return (lambda _track: Broken()) if name == "dump" else getattr(store, name)

    leader.replica.store = Store()  # type: ignore[assignment]
    cluster.network.heal()
    cluster.until(lambda: leader.fatal)
    assert isinstance(leader.fatal, CorruptLog)


# -- the sender alone -----------------------------------------------------------------------------


class Dumps:
    """Counts the dumps of a store that are opened and closed."""

    def __init__(self, machine: Machine) -> None:
        self.open = self.closed = 0
        store: Any = machine.replica.store
        dumps = self

        class Counted:
            def __init__(self, track: Track) -> None:
                dumps.open += 1
                self._dump = store.dump(track)

            def __next__(self) -> bytes:
                chunk: bytes = next(self._dump)
                return chunk

            def close(self) -> None:
                dumps.closed += 1
                self._dump.close()

        class Store:
            def __getattr__(self, name: str) -> Any:
                return Counted if name == "dump" else getattr(store, name)

        machine.replica.store = Store()  # type: ignore[assignment]


@pytest.mark.interpreted
@pytest.mark.parametrize("trouble", ["none", "refused", "cut", "no_space"])
def test_a_dump_is_closed_exactly_once_however_the_stream_ends(
    steps: SnapshotSteps, trouble: str
) -> None:
    """An open dump keeps the engine's directory locked."""
    cluster, leader, late = behind(snapshot_pause_s=100.0)
    dumps = Dumps(leader)
    if trouble == "no_space":
        steps.fail["write"] = DiskFull("no space")
    cluster.network.heal()
    cluster.until(lambda: dumps.open)
    if trouble == "refused":
        late.replica.node.life.handle(Trigger.BEGIN_LOAD)
    if trouble == "cut":
        cluster.isolate(late)
    cluster.until(lambda: dumps.closed)
    cluster.run(5.0)
    assert (dumps.open, dumps.closed) == (1, 1)
    assert not leader.replica.storage.sender.is_sending_to(late.record.node_id)


def test_a_deposed_leader_ends_its_stream() -> None:
    """The stream is useless, and it would block the next leader's."""
    cluster, leader, _ = behind()
    requested: list[Any] = []
    sent: list[Any] = []

    def send_snapshot(to: NodeId, term: int, meta: Any, next_chunk: Any, done: Any) -> None:
        requested.append(next_chunk)
        sent.append(done)

    leader.transport.send_snapshot = send_snapshot  # type: ignore[method-assign]
    raft = leader.replica.raft
    cluster.network.heal()
    cluster.until(lambda: requested)
    higher = Heartbeat(NodeId("n1"), raft.id, Term(raft.term + 1), Index(0), 0)
    raft.step(higher)
    completion = Completion()
    requested[0](completion)
    cluster.run(0.01)
    assert isinstance(completion.error, PeerUnreachable)


# -- the receiver alone ---------------------------------------------------------------------------


class Receiving:
    """A follower that receives snapshot streams from two leaders."""

    def __init__(self) -> None:
        self.cluster = SimulatedCluster(3).found()
        self.cluster.led_by(0)
        self.node = self.cluster.machines[2]
        self.cluster.isolate(self.node)
        self.cluster.run(0.01)
        self.receiver = self.node.replica.storage.receiver
        raft = self.node.replica.raft
        self.term = raft.term
        self.meta = SnapshotMeta(LogId(Index(50), self.term), raft.membership)
        self.hellos = [machine.transport.hello for machine in self.cluster.machines]

    def begin(self, sender: int, term: int, meta: SnapshotMeta) -> bool:
        """Offer a snapshot, and return whether its stream is accepted."""
        self.node.serve(self.hellos[sender], "offer_snapshot", (term, *meta.last, 1))
        self.cluster.run(0.01)
        self._chunks = self._dump()
        return self.receiver.begin(self.hellos[sender], term, meta)

    def _dump(self) -> Iterator[bytes]:
        store = Store(MemoryEngine())
        store.apply_batch(
            [(index, KvSet(b"k", b"v")) for index in range(1, self.meta.last.index + 1)]
        )
        return store.dump()

    def chunk(self, sender: int) -> KvnodeError | None:
        completions: list[KvnodeError | None] = []
        self.receiver.chunk(self.hellos[sender], next(self._chunks, b""), completions.append)
        self.cluster.run(0.01)
        assert len(completions) == 1
        return completions[0]

    def end(self, sender: int, ok: bool = True) -> KvnodeError | None:
        completions: list[KvnodeError | None] = []
        self.receiver.end(self.hellos[sender], ok, completions.append)
        self.cluster.run(0.01)
        assert len(completions) == 1
        return completions[0]


@pytest.fixture
def receiving() -> Receiving:
    return Receiving()


def test_only_one_offered_stream_is_accepted_at_a_time(receiving: Receiving) -> None:
    r = receiving
    assert not r.receiver.begin(r.hellos[0], r.term, r.meta), "it was not offered"
    assert r.begin(0, r.term, r.meta)
    assert not r.receiver.begin(r.hellos[1], r.term, r.meta)
    assert isinstance(r.end(1, ok=False), PeerUnreachable), "another node cannot end the stream"
    assert r.chunk(0) is None


def test_stream_of_an_old_term_fails_at_its_next_chunk(
    receiving: Receiving,
) -> None:
    r = receiving
    assert r.begin(0, r.term, r.meta)
    raft = r.node.replica.raft
    raft.step(Heartbeat(NodeId("n1"), raft.id, Term(r.term + 1), Index(0), 0))
    assert isinstance(r.chunk(0), PeerUnreachable)
    assert r.end(0, ok=False) is None
    assert not r.begin(0, r.term, r.meta)
    assert r.begin(1, r.term + 1, r.meta)


def test_aborted_stream_is_discarded_and_the_next_is_accepted(
    receiving: Receiving,
) -> None:
    r = receiving
    assert r.begin(0, r.term, r.meta)
    assert r.chunk(0) is None
    assert r.end(0, ok=False) is None
    assert isinstance(r.chunk(0), PeerUnreachable)
    assert r.begin(0, r.term, r.meta)


def test_outdated_snapshot_is_rejected(receiving: Receiving) -> None:
    r = receiving
    commit = r.node.replica.raft.log.commit_index
    held = SnapshotMeta(LogId(commit, r.term), r.meta.membership)
    assert not r.begin(0, r.term, held)
    assert not r.begin(0, r.term - 1, r.meta)


def test_snapshot_that_the_core_no_longer_needs_is_dropped(
    receiving: Receiving,
) -> None:
    """The term ends while the file is synced. ``loading`` must be reset."""
    r = receiving
    assert r.begin(0, r.term, r.meta)
    assert r.chunk(0) is r.chunk(0) is None
    r.node.worker.hold = True
    completions: list[KvnodeError | None] = []
    r.receiver.end(r.hellos[0], True, completions.append)
    raft = r.node.replica.raft
    raft.step(Heartbeat(NodeId("n1"), raft.id, Term(r.term + 1), Index(0), 0))
    r.node.worker.hold = False
    r.node.worker.release()
    r.cluster.run(0.1)
    assert completions == [None]
    assert not r.node.replica.node.life.is_loading
    assert r.node.snapshots.complete() is None
    assert r.node.fatal is None


def test_the_hard_state_is_saved_before_the_log_is_reset(receiving: Receiving) -> None:
    """A crash in between would leave a log with a later term than the hard state, which is invalid
    (RC-37).
    """
    r = receiving
    term = Term(r.term + 3)
    meta = SnapshotMeta(LogId(Index(50), Term(r.term + 2)), r.meta.membership)
    r.node.journal.hold = True
    r.node.replica.consensus.driver.step_snapshot(
        InstallSnapshot(NodeId("n1"), NodeId("n2"), term, meta)
    )
    assert [type(operation) for operation, _ in r.node.journal.held[:2]] == [Save, Reset]
    r.node.journal.release(2)  # the machine checks the terms, as a restart would
    assert r.node.stored_log().hard_state == HardState(term, None)
    assert r.node.stored_log().base.last == meta.last


def test_writes_skipped_by_a_snapshot_have_an_unknown_outcome() -> None:
    """RC-58: this node cannot determine whether the snapshot includes them."""
    cluster = SimulatedCluster(3).found()
    n0 = cluster.led_by(0)
    cluster.isolate(n0)
    completion = n0.write(b"k")
    cluster.run(0.01)
    raft = n0.replica.raft
    committed = Completion()
    n0.replica.members.commits.wait(raft.log.last, 100.0, lambda e: committed(None, e))
    term = Term(raft.term + 1)
    meta = SnapshotMeta(LogId(Index(50), term), raft.membership)
    n0.replica.node.life.handle(Trigger.BEGIN_LOAD)
    n0.replica.consensus.driver.step_snapshot(InstallSnapshot(NodeId("n1"), raft.id, term, meta))
    assert completion.effect == "unknown"
    assert committed.effect == "unknown"


def test_a_learner_gets_its_first_state_by_a_snapshot() -> None:
    cluster, leader, _ = behind()
    new = cluster.add("n9")
    new.start()
    cluster.until(lambda: new.replica.cluster_id)
    cluster.until(lambda: caught_up(leader, new))
    assert leader.replica.raft.membership.member(NodeId("n9")) == Member(NodeId("n9"), "n9", "n9:1")


def test_status_reports_the_progress_of_a_snapshot(receiving: Receiving) -> None:
    """A transfer may take minutes, during which the node would otherwise appear stuck."""
    r, replica = receiving, receiving.node.replica
    assert replica.status().reason == ""
    assert r.begin(0, r.term, r.meta)
    r.node.worker.hold = True
    r.receiver.chunk(r.hellos[0], b"x" * (3 << 20), lambda _error: None)
    assert replica.status().reason == "copying the data of n0: 3 MiB so far"
    r.receiver.end(r.hellos[0], ok=False, done=lambda _error: None)
    assert replica.status().reason == ""


def test_silent_stream_of_a_deposed_leader_is_dropped(receiving: Receiving) -> None:
    r = receiving
    assert r.begin(0, r.term, r.meta)
    r.cluster.run(0.5)
    assert r.chunk(0) is None, "the stream of the current leader is kept"
    raft = r.node.replica.raft
    raft.step(Heartbeat(NodeId("n1"), raft.id, Term(r.term + 1), Index(0), 0))
    r.cluster.run(0.5)
    assert "no snapshot of this sender" in str(r.chunk(0))


def test_suspended_node_neither_begins_nor_installs_a_snapshot() -> None:
    """Its data may be the only copy of some writes."""
    cluster, leader, late = behind()
    applied = late.replica.store.applied_index
    cluster.network.heal()
    late.replica.node.events.snapshot_received.insert(
        0, lambda _: late.replica.node.suspend("forked")
    )
    cluster.until(lambda: late.replica.node.life.is_suspended)
    cluster.run(1.0)
    assert late.replica.store.applied_index == applied
    assert late.snapshots.complete() is None
    raft = leader.replica.raft
    meta = SnapshotMeta(raft.log.last, raft.membership)
    assert not late.transport.handler.on_snapshot_begin(leader.transport.hello, raft.term, meta)


@pytest.mark.interpreted
def test_snapshot_with_another_index_than_announced_stops_the_node() -> None:
    cluster, _, late = behind()
    begin = late.transport.handler.on_snapshot_begin

    def misannounced(sender: Hello, term: int, meta: SnapshotMeta) -> bool:
        return begin(sender, term, meta._replace(last=LogId(meta.last.index - 1, meta.last.term)))

    late.transport.handler.on_snapshot_begin = misannounced
    cluster.network.heal()
    cluster.until(lambda: late.fatal)
    assert isinstance(late.fatal, InvariantBroken)
    assert "at index" in str(late.fatal)
