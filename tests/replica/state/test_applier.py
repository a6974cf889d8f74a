"""Entries that take long to apply: others have their turn meanwhile, and what comes behind waits."""

from __future__ import annotations

import pytest

from kvnode.errors import KvnodeError, Overloaded, Timeout
from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import Index, SnapshotMeta
from kvnode.replica.facade import Consistency
from kvnode.store import store as store_module
from kvnode.store.commands.kv import KvDeleteTree
from kvnode.store.commands.kv_extra import KvCopy
from kvnode.store.commands.txn import Txn, TxnOp, Verb
from tests.replica.harness import Answers, Cluster, Machine
from tests.store.checks import check
from tests.store.memory import MemoryEngine
from tests.store.reads import list_keys


@pytest.fixture(autouse=True)
def every_batch_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine has the worker do a part of each, where a test can hold it."""
    monkeypatch.setattr(store_module, "WRITE_AT_ONCE", 0)


def used(**settings: int) -> tuple[Cluster, Machine]:
    cluster = Cluster(3, apply_steps_max=1, **settings).found()
    leader = cluster.led_by(0)
    done = [leader.write(b"big/%d" % number) for number in range(9)]
    cluster.until(lambda: all(answers.calls for answers in done))
    cluster.until(lambda: all(m.replica.store.count() == 9 for m in cluster.machines))
    return cluster, leader


def begin(cluster: Cluster, leader: Machine) -> Answers:
    """Up to where every node has deleted a tree, and nothing of that has taken effect."""
    for machine in cluster.machines:
        machine.worker.queue.hold = True
    answers = leader.ask(KvDeleteTree(b"big/"))
    cluster.until(lambda: all(m.replica.applier.is_busy for m in cluster.machines))
    return answers


def release(cluster: Cluster) -> None:
    for machine in cluster.machines:
        machine.worker.queue.hold = False
        machine.worker.queue.release()


def alike(cluster: Cluster) -> None:
    indexes = lambda: {m.replica.store.applied_index for m in cluster.machines}  # noqa: E731
    cluster.until(lambda: len(indexes()) == 1)
    assert len({m.replica.store.digest for m in cluster.machines}) == 1
    for machine in cluster.machines:
        assert check(machine.replica.store) == []
        assert machine.fatal is None


def test_heartbeats_and_reads_of_the_state_before_go_on() -> None:
    cluster, leader = used()
    term = leader.replica.raft.term
    answers = begin(cluster, leader)
    behind, read, stale = leader.write(b"behind"), leader.read(), Answers()
    cluster.run(5.0)
    leader.replica.read(Consistency.STALE, stale)
    cluster.run(0.1)
    assert (leader.replica.is_leader, leader.replica.raft.term) == (True, term)
    assert (answers.calls, behind.calls, read.calls, stale.calls) == (0, 0, 0, 1)
    assert [m.replica.store.count() for m in cluster.machines] == [9, 9, 9], "whole, until it ends"
    release(cluster)
    cluster.until(lambda: answers.calls and behind.calls and read.calls)
    assert (answers.value.value, behind.error, read.error) == (True, None, None)
    assert list_keys(leader.replica.store) == [b"behind"]
    alike(cluster)


def test_who_waits_for_what_is_committed_is_told_its_result_however_late() -> None:
    """RC-58: nobody is told that the outcome is unknown when it is only late."""
    cluster, leader = used()
    answers = begin(cluster, leader)
    behind, read = leader.write(b"behind"), leader.read()
    cluster.run(0.5)
    cluster.isolate(leader)
    lost = leader.write(b"lost")
    cluster.run(15.0)
    assert (answers.calls, behind.calls) == (0, 0)
    assert isinstance(lost.error, Timeout)
    assert lost.error.took_effect == "unknown"
    assert isinstance(read.error, Timeout)
    cluster.network.heal()
    release(cluster)
    cluster.until(lambda: answers.calls and behind.calls)
    assert (answers.value.value, behind.error) == (True, None)
    alike(cluster)


def test_a_write_behind_few_others_is_not_refused_for_want_of_a_leader() -> None:
    """It waits for the next ones, but not until all that is under way is applied."""
    cluster, leader = used()
    answers = begin(cluster, leader)
    behind = [leader.write(b"behind") for _ in range(8)]
    cluster.run(0.5)
    late = leader.write(b"late")
    cluster.run(30.0)
    release(cluster)
    cluster.until(lambda: answers.calls and late.calls and all(each.calls for each in behind))
    assert late.error is None
    alike(cluster)


def test_a_node_that_dies_on_the_way_applies_the_entry_again() -> None:
    cluster, leader = used()
    answers = begin(cluster, leader)
    victim = cluster.machines[1]
    victim.kill()
    release(cluster)
    victim.start()
    assert victim.replica.store.count() == 9
    cluster.until(lambda: answers.calls and not victim.replica.store.count())
    alike(cluster)


def test_nothing_is_applied_while_a_snapshot_takes_the_place_of_the_store() -> None:
    """RC-38, also for what was begun before: it may end in a restore."""
    cluster, leader = used()
    begin(cluster, leader)
    follower = cluster.machines[1].replica
    follower.applier.loading = True
    release(cluster)
    cluster.until(lambda: not leader.replica.store.count())
    cluster.run(1.0)
    assert follower.store.count() == 9
    follower.applier.loading = False
    follower.wake()
    cluster.until(lambda: not follower.store.count())
    alike(cluster)


def test_a_snapshot_ends_what_was_begun_before_it() -> None:
    cluster, leader = used()
    answers = begin(cluster, leader)
    victim = cluster.machines[1]
    cluster.isolate(victim)
    for machine in (leader, cluster.machines[2]):
        machine.worker.queue.hold = False
        machine.worker.queue.release()
    after = leader.write(b"after")
    cluster.until(lambda: answers.calls and after.calls)
    raft, store = leader.replica.raft, leader.replica.store
    meta = SnapshotMeta(raft.log.last, raft.membership)
    assert meta.last.index == store.applied_index
    victim.snapshots.whole = meta, list(store.dump())
    victim.replica.applier.loading = True
    victim.replica.step_snapshot(InstallSnapshot(raft.id, victim.replica.raft.id, raft.term, meta))
    cluster.network.heal()
    release(cluster)
    cluster.until(lambda: not victim.replica.applier.loading)
    assert not victim.replica.applier.is_busy
    assert list_keys(victim.replica.store) == [b"after"]
    alike(cluster)


def test_nothing_is_prepared_before_what_is_being_applied_has_taken_effect() -> None:
    """It would be computed on the state before, and nobody would correct it."""
    cluster, leader = used()
    begin(cluster, leader)
    replica = leader.replica
    replica.preparer.prepare(KvDeleteTree(b"big/"), Index(replica.raft.log.last_index + 50))
    cluster.run(0.5)
    assert replica.store.prepared is None
    release(cluster)
    cluster.until(lambda: replica.store.prepared is not None)
    assert not replica.store.count()


def test_what_waits_to_be_applied_is_bounded() -> None:
    """RC-67: it is held in memory."""
    cluster, leader = used(log_entries_max=10)
    answers = begin(cluster, leader)
    errors: list[KvnodeError | None] = []
    for number in range(100):
        leader.replica.write(
            KvDeleteTree(b"%d" % number), lambda _result, error: errors.append(error)
        )
        cluster.run(0.01)
    assert 50 < len(errors) < 90
    assert all(isinstance(error, Overloaded) for error in errors), "certainly not appended"
    release(cluster)
    cluster.until(lambda: answers.calls and len(errors) == 100)
    assert errors.count(None) > 10
    alike(cluster)


def test_the_log_keeps_what_was_handed_over_and_is_not_applied() -> None:
    """RC-10: a node that dies now has to apply it again."""
    cluster, leader = used(log_entries_max=10)
    for machine in cluster.machines:
        machine.worker.queue.hold = True
    done = [leader.ask(KvDeleteTree(b"big/")), *[leader.write(b"behind") for _ in range(40)]]
    log, store = leader.replica.raft.log, leader.replica.store
    cluster.until(lambda: log.applied_index == log.last_index > store.applied_index)
    cluster.run(3.0)
    while len(leader.worker.queue):
        leader.worker.queue.release(1)
        assert log.base.index <= store.applied_index
    release(cluster)
    cluster.until(lambda: all(answers.calls for answers in done))
    alike(cluster)


def test_a_node_can_stop_on_the_way() -> None:
    cluster, leader = used()
    begin(cluster, leader)
    stopped: list[bool] = []
    follower = cluster.machines[1]
    follower.replica.stop(lambda: stopped.append(True))
    cluster.until(lambda: stopped)
    release(cluster)
    cluster.run(1.0)
    follower.replica.applier.abandon()
    assert follower.replica.store.count() == 9


def test_what_is_given_up_half_way_never_takes_effect() -> None:
    """A snapshot takes the store's place, and the worker is not done yet."""
    cluster, leader = used()
    begin(cluster, leader)
    follower = cluster.machines[1].replica
    follower.applier.abandon()
    assert not follower.applier.is_busy
    release(cluster)
    cluster.until(lambda: not leader.replica.store.count())
    assert follower.store.count() == 9


def test_short_entries_that_write_much_are_not_all_one_batch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node that caught up with 256 trims of the history stood still for 0.7 s at a time."""
    cluster = Cluster(3).found()
    leader = cluster.led_by(0)
    sets = [TxnOp(Verb.SET, b"0/%d" % number) for number in range(400)]
    assert cluster.ask(leader, Txn(tuple(sets), 0))
    sizes: list[int] = []
    real = MemoryEngine.write
    monkeypatch.setattr(
        MemoryEngine, "write", lambda engine, rows: sizes.append(len(rows)) or real(engine, rows)
    )
    copies = [
        KvCopy(b"0/", b"%d/" % to, True, False, False, None, 400, 1 << 20, 100)
        for to in range(1, 11)
    ]
    asked = [leader.ask(copy) for copy in copies]
    cluster.until(lambda: all(answers.calls for answers in asked))
    assert [answers.value.value for answers in asked] == [400] * 10
    alike(cluster)
    assert leader.replica.store.count() == 11 * 400
    assert 2 * 3 * 400 < max(sizes) < 3 * 3 * 400
