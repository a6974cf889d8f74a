"""While a slow entry is applied, other work continues and later entries wait."""

import pytest

from kvnode.errors import KvnodeError, Overloaded, Timeout
from kvnode.server.core.raft.types import Index, SnapshotMeta
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.lifecycle import Trigger
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.followers import assert_identical
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import list_keys

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def every_batch_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the engine pass part of every batch to the worker, where a test can hold it."""
    monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", 0)


def start_cluster(**settings: int) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(3, apply_steps_max=1, **settings).found()
    leader = cluster.led_by(0)
    done = [leader.write(b"big/%d" % number) for number in range(9)]
    cluster.until(lambda: all(completion.calls for completion in done))
    cluster.until(lambda: all(m.replica.store.count() == 9 for m in cluster.machines))
    return cluster, leader


def begin(cluster: SimulatedCluster, leader: Machine) -> Completion:
    """Run until every node is in the middle of deleting a tree, with no effect visible yet."""
    for machine in cluster.machines:
        machine.worker.hold = True
    completion = leader.submit(KvDeleteTree(b"big/"))
    cluster.until(lambda: all(m.replica.storage.applier.is_busy for m in cluster.machines))
    return completion


def release(cluster: SimulatedCluster) -> None:
    for machine in cluster.machines:
        machine.worker.hold = False
        machine.worker.release()


def test_heartbeats_and_stale_reads_continue_during_a_slow_entry() -> None:
    cluster, leader = start_cluster()
    term = leader.replica.raft.term
    completion = begin(cluster, leader)
    behind, read, stale = leader.write(b"behind"), leader.read(), Completion()
    cluster.run(5.0)
    leader.replica.read(Consistency.STALE, stale)
    cluster.run(0.1)
    assert (leader.replica.is_leader, leader.replica.raft.term) == (True, term)
    assert (completion.calls, behind.calls, read.calls, stale.calls) == (0, 0, 0, 1)
    assert [m.replica.store.count() for m in cluster.machines] == [9, 9, 9], "the delete is atomic"
    release(cluster)
    cluster.until(lambda: completion.calls and behind.calls and read.calls)
    assert (completion.value.value, behind.error, read.error) == (True, None, None)
    assert list_keys(leader.replica.store) == [b"behind"]
    assert_identical(cluster)


def test_committed_write_gets_its_result_however_late() -> None:
    """RC-58: an outcome that is merely late is not reported as unknown."""
    cluster, leader = start_cluster()
    completion = begin(cluster, leader)
    behind, read = leader.write(b"behind"), leader.read()
    cluster.run(0.5)
    cluster.isolate(leader)
    lost = leader.write(b"lost")
    cluster.run(15.0)
    assert (completion.calls, behind.calls) == (0, 0)
    assert isinstance(lost.error, Timeout)
    assert lost.error.took_effect == "unknown"
    assert isinstance(read.error, Timeout)
    cluster.network.heal()
    release(cluster)
    cluster.until(lambda: completion.calls and behind.calls)
    assert (completion.value.value, behind.error) == (True, None)
    assert_identical(cluster)


def test_write_behind_a_slow_entry_does_not_fail_with_no_leader() -> None:
    cluster, leader = start_cluster()
    completion = begin(cluster, leader)
    behind = [leader.write(b"behind") for _ in range(8)]
    cluster.run(0.5)
    late = leader.write(b"late")
    cluster.run(30.0)
    release(cluster)
    cluster.until(lambda: completion.calls and late.calls and all(each.calls for each in behind))
    assert late.error is None
    assert_identical(cluster)


def test_node_that_crashes_during_an_entry_applies_it_again() -> None:
    cluster, leader = start_cluster()
    completion = begin(cluster, leader)
    victim = cluster.machines[1]
    victim.kill()
    release(cluster)
    victim.start()
    assert victim.replica.store.count() == 9
    cluster.until(lambda: completion.calls and not victim.replica.store.count())
    assert_identical(cluster)


def test_nothing_is_applied_while_a_snapshot_replaces_the_store() -> None:
    """RC-38 also covers work that has already started, because it may end in a restore."""
    cluster, leader = start_cluster()
    begin(cluster, leader)
    follower = cluster.machines[1].replica
    follower.node.life.handle(Trigger.BEGIN_LOAD)
    release(cluster)
    cluster.until(lambda: not leader.replica.store.count())
    cluster.run(1.0)
    assert follower.store.count() == 9
    follower.node.life.handle(Trigger.END_LOAD)
    follower.wake()
    cluster.until(lambda: not follower.store.count())
    assert_identical(cluster)


def test_snapshot_abandons_the_entries_in_progress() -> None:
    cluster, leader = start_cluster()
    completion = begin(cluster, leader)
    victim = cluster.machines[1]
    cluster.isolate(victim)
    for machine in (leader, cluster.machines[2]):
        machine.worker.hold = False
        machine.worker.release()
    after = leader.write(b"after")
    cluster.until(lambda: completion.calls and after.calls)
    raft, store = leader.replica.raft, leader.replica.store
    meta = SnapshotMeta(raft.log.last, raft.membership)
    assert meta.last.index == store.applied_index
    receiver, hello = victim.replica.storage.receiver, leader.transport.hello
    in_progress, victim.worker.held, victim.worker.hold = victim.worker.held, [], False
    offer = victim.serve(hello, "offer_snapshot", (raft.term, *meta.last, 1))
    cluster.until(lambda: offer.calls)
    assert receiver.begin(hello, raft.term, meta)
    for chunk in store.dump():
        receiver.chunk(hello, chunk, lambda _error: None)
    receiver.end(hello, True, lambda _error: None)
    assert victim.replica.storage.applier.is_busy
    cluster.until(lambda: not victim.replica.node.life.is_loading)
    victim.worker.held = in_progress
    cluster.network.heal()
    release(cluster)
    cluster.until(lambda: not victim.replica.node.life.is_loading)
    assert not victim.replica.storage.applier.is_busy
    assert list_keys(victim.replica.store) == [b"after"]
    assert_identical(cluster)


def test_precomputation_waits_for_the_entries_in_progress() -> None:
    """Otherwise it would be computed from the previous state, and never corrected."""
    cluster, leader = start_cluster()
    begin(cluster, leader)
    replica = leader.replica
    replica.dispatch.precomputer.prepare(
        KvDeleteTree(b"big/"), Index(replica.raft.log.last_index + 50)
    )
    cluster.run(0.5)
    assert replica.store.precomputed is None
    release(cluster)
    cluster.until(lambda: replica.store.precomputed is not None)
    assert not replica.store.count()


def test_apply_backlog_is_limited() -> None:
    """RC-67: the backlog is held in memory."""
    cluster, leader = start_cluster(log_entries_max=10)
    completion = begin(cluster, leader)
    errors: list[KvnodeError | None] = []
    for number in range(100):
        leader.replica.write(
            KvDeleteTree(b"%d" % number), lambda _result, error: errors.append(error)
        )
        cluster.run(0.01)
    assert 50 < len(errors) < 90
    assert all(isinstance(error, Overloaded) for error in errors), "definitely not appended"
    release(cluster)
    cluster.until(lambda: completion.calls and len(errors) == 100)
    assert errors.count(None) > 10
    assert_identical(cluster)


def test_entries_in_progress_are_not_compacted() -> None:
    """RC-10: a node that crashes now has to apply them again."""
    cluster, leader = start_cluster(log_entries_max=10)
    for machine in cluster.machines:
        machine.worker.hold = True
    done = [leader.submit(KvDeleteTree(b"big/")), *[leader.write(b"behind") for _ in range(40)]]
    log, store = leader.replica.raft.log, leader.replica.store
    cluster.until(lambda: log.applied_index == log.last_index > store.applied_index)
    cluster.run(3.0)
    while len(leader.worker.held):
        leader.worker.release(1)
        assert log.base.index <= store.applied_index
    release(cluster)
    cluster.until(lambda: all(completion.calls for completion in done))
    assert_identical(cluster)


def test_node_can_stop_in_the_middle_of_an_entry() -> None:
    cluster, leader = start_cluster()
    begin(cluster, leader)
    stopped: list[bool] = []
    follower = cluster.machines[1]
    follower.replica.stop(lambda: stopped.append(True))
    cluster.until(lambda: stopped)
    release(cluster)
    cluster.run(1.0)
    follower.replica.storage.applier.abandon()
    assert follower.replica.store.count() == 9


def test_abandoned_entry_never_takes_effect() -> None:
    """A snapshot replaces the store before the worker has finished."""
    cluster, leader = start_cluster()
    begin(cluster, leader)
    follower = cluster.machines[1].replica
    follower.storage.applier.abandon()
    assert not follower.storage.applier.is_busy
    release(cluster)
    cluster.until(lambda: not leader.replica.store.count())
    assert follower.store.count() == 9


@pytest.mark.gate
def test_short_entries_that_write_many_rows_are_split_into_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In one batch, 256 history trims stall a node that is catching up for 0.7 s."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    sets = [TxnOp(Verb.SET, b"0/%d" % number) for number in range(400)]
    assert cluster.submit(leader, Txn(tuple(sets), 0))
    sizes: list[int] = []
    real = MemoryEngine.write
    monkeypatch.setattr(
        MemoryEngine, "write", lambda engine, rows: sizes.append(len(rows)) or real(engine, rows)
    )
    copies = [
        KvCopy(b"0/", b"%d/" % to, True, False, False, None, 400, 1 << 20, 100)
        for to in range(1, 11)
    ]
    results = [leader.submit(copy) for copy in copies]
    cluster.until(lambda: all(completion.calls for completion in results))
    assert [completion.value.value for completion in results] == [400] * 10
    assert_identical(cluster)
    assert leader.replica.store.count() == 11 * 400
    assert 2 * 3 * 400 < max(sizes) < 3 * 3 * 400
