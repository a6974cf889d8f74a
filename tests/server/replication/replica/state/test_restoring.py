"""A restore takes effect completely or not at all on every node, despite crashes (decision 0009)."""

from typing import Any

import pytest

from kvnode.errors import DiskFull, DiskNearlyFull
from kvnode.server.core.raft.types import Index, LogId, SnapshotMeta
from kvnode.server.core.store.commands.restore import PIECES, PIECES_END, RestoreDrop, RestoreFinish
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import RELEASE, Session, encode_session
from kvnode.server.core.store.snapshot import LOAD_ROWS_MAX
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.lifecycle import Trigger
from tests.server.replication.replica.state.restores import RESERVE, ROWS, submit, tight, used
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.disk import SimCrash
from tests.support.store.checks import check
from tests.support.store.memory import MemoryBulkWriter
from tests.support.store.reads import list_keys
from tests.support.store.restores import HOLDER, OTHER, RESTORE, key_row, pieces, session_row

pytestmark = pytest.mark.slow

ONE = "8a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def restored(machine: Machine) -> bool:
    store = machine.replica.store
    return store.get(b"new/00") is not None and machine.replica.node.life.may_apply


def old(machine: Machine) -> bool:
    return machine.replica.store.get(b"old/4") is not None


def assert_converged(cluster: SimulatedCluster) -> None:
    """Wait for equal applied indexes, and check that all stores are equal and consistent."""
    lengths = lambda: {m.replica.store.applied_index for m in cluster.machines}  # noqa: E731
    cluster.until(lambda: len(lengths()) == 1)
    assert len({m.replica.store.digest for m in cluster.machines}) == 1
    for machine in cluster.machines:
        assert check(machine.replica.store) == []
        assert machine.fatal is None


@pytest.mark.parametrize("through", [0, 1])
def test_restore_through_any_node_reaches_all_nodes(through: int) -> None:
    cluster, _ = used()
    assert submit(cluster, cluster.machines[through], pieces(ROWS, 3)) == [True] * 5
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert not any(map(old, cluster.machines))
    assert_converged(cluster)


def staged() -> tuple[SimulatedCluster, Machine, RestoreFinish]:
    cluster, leader = used()
    commands = pieces(ROWS, 3)
    finish = commands.pop()
    assert isinstance(finish, RestoreFinish)
    submit(cluster, leader, commands)
    cluster.until(lambda: all(m.replica.store.staging() == (RESTORE, 4) for m in cluster.machines))
    return cluster, leader, finish


def begin(cluster: SimulatedCluster, leader: Machine, finish: RestoreFinish) -> Completion:
    """Propose the final entry, and run until every node is about to build the new state."""
    for machine in cluster.machines:
        machine.worker.hold = True
    completion = leader.submit(finish)
    cluster.until(lambda: all(m.replica.node.life.is_restoring for m in cluster.machines))
    return completion


def release(cluster: SimulatedCluster) -> None:
    for machine in cluster.machines:
        machine.worker.hold = False
        machine.worker.release()


def test_later_entries_wait_for_the_rebuild() -> None:
    cluster, leader, finish = staged()
    completion = begin(cluster, leader, finish)
    after = [leader.write(b"new/after"), cluster.machines[1].write(b"new/after too")]
    read, stale = leader.read(), Completion()
    leader.replica.read(Consistency.STALE, stale)
    cluster.run(1.0)
    assert leader.replica.is_leader, "heartbeats continue"
    assert (completion.calls, read.calls, stale.calls) == (0, 0, 1)
    assert [a.calls for a in after] == [0, 0]
    assert old(leader), "stale reads return the complete old state"
    assert not restored(leader)
    release(cluster)
    cluster.until(lambda: completion.calls and read.calls and all(a.calls for a in after))
    assert completion.value.value is True
    assert [a.error for a in after] == [None, None]
    assert leader.replica.store.get(b"new/after") is not None
    assert after[0].value.index > completion.value.index
    assert_converged(cluster)


def test_renewal_of_an_archived_session_waits_for_the_rebuild() -> None:
    """Another node may already have returned the session, and an error would make its client abandon it."""
    cluster, leader, finish = staged()
    completion = begin(cluster, leader, finish)
    renewal = Completion()
    leader.replica.renew_session(HOLDER, renewal)
    cluster.run(0.1)
    assert not renewal.calls
    release(cluster)
    cluster.until(lambda: completion.calls and renewal.calls)
    assert isinstance(renewal.value, Session)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("through", [0, 1])
def test_existing_sessions_are_renewed_during_the_rebuild(through: int) -> None:
    """A rebuild can take long, and clients abandon a session that they cannot renew."""
    cluster, leader, finish = staged()
    submit(
        cluster, leader, [SessionCreate(HOLDER, "", "n0", 0, RELEASE, "10s", 10 * 10**9, (), ())]
    )
    completion = begin(cluster, leader, finish)
    for _ in range(6):
        renewal = Completion()
        cluster.machines[through].replica.renew_session(HOLDER, renewal)
        cluster.until(lambda: renewal.calls, 1.0)  # noqa: B023  # called here and now
        assert isinstance(renewal.value, Session)
        cluster.run(5.0)
    assert not completion.calls
    release(cluster)
    cluster.until(lambda: completion.calls)
    assert leader.replica.store.session(HOLDER) is not None, "the archive has it as well"
    assert_converged(cluster)


def test_two_restores_in_one_batch_take_effect_in_order() -> None:
    cluster, leader, finish = staged()
    completion = begin(cluster, leader, finish)
    second = [leader.submit(command) for command in pieces([key_row(b"newer")], 3, OTHER)]
    cluster.run(0.5)
    release(cluster)
    cluster.until(lambda: completion.calls and all(a.calls for a in second))
    assert [a.value.value for a in second] == [True, True]
    cluster.until(lambda: all(list_keys(m.replica.store) == [b"newer"] for m in cluster.machines))
    assert_converged(cluster)


def test_restore_wakes_all_watchers() -> None:
    cluster, leader, finish = staged()
    received: list[int] = []
    for machine in cluster.machines:
        for watches in (machine.replica.watches, machine.replica.session_watches):
            watches.watch(b"anything", is_prefix=False, callback=received.append)
            watches.watch(b"x/", is_prefix=True, callback=received.append)
    completion = leader.submit(finish)
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert received == [completion.value.index] * 12


class Dying:
    """An engine factory that kills the process at a chosen step of the rebuild."""

    def __init__(self, machine: Machine, when: str) -> None:
        self._factory = machine.engines
        self._machine = machine
        self._when = when

    def create_next(self) -> Any:
        made = self._factory.create_next()
        self._die("created")
        return made

    def switch_to_next(self) -> None:
        self._die("built")
        self._factory.switch_to_next()
        self._die("switched")

    def _die(self, moment: str) -> None:
        if moment == self._when:
            raise SimCrash(self._machine)


@pytest.mark.parametrize("when", ["created", "built", "switched"])
@pytest.mark.parametrize("who", [0, 1])
def test_crash_during_the_rebuild_leaves_the_old_or_the_new_state(when: str, who: int) -> None:
    """RC-37: the state is never a mixture, and replaying the log leads to the new one."""
    cluster, leader, finish = staged()
    victim = cluster.machines[who]
    if when == "created":
        victim.replica.storage.restorer.close()  # as after a restart, nothing is prepared
    victim.replica.storage.restorer._state._engines = Dying(victim, when)  # type: ignore[assignment]
    leader.submit(finish)
    with pytest.raises(SimCrash):
        cluster.run(10.0)
    victim.kill()
    victim.start()
    assert old(victim) != (victim.replica.store.get(b"new/00") is not None)
    assert check(victim.replica.store) == []
    assert old(victim) == (when != "switched")
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


@pytest.mark.parametrize("who", [0, 1])
def test_node_that_crashes_while_preparing_still_completes_the_restore(who: int) -> None:
    cluster, _leader = used()
    victim = cluster.machines[who]
    victim.replica.storage.restorer._state._engines = Dying(victim, "created")  # type: ignore[assignment]
    commands = pieces(ROWS, 3)
    cluster.machines[2].submit(commands[0])
    with pytest.raises(SimCrash):
        cluster.run(10.0)
    victim.kill()
    victim.start()
    assert old(victim)
    cluster.until(lambda: any(m.replica.is_leader for m in cluster.machines))
    assert submit(cluster, cluster.machines[2], commands) == [True] * 5
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


def test_prepared_state_is_discarded_with_the_pieces() -> None:
    """This also holds if a restore with the same ID then begins with other content."""
    cluster, leader = used()
    submit(cluster, leader, [*pieces([key_row(b"new/00", b"first"), key_row(b"z")], 1)[:2]])
    cluster.run(1.0)
    assert all(m.replica.storage.restorer._state._rebuild is not None for m in cluster.machines)
    submit(cluster, leader, [RestoreDrop(RESTORE)])
    cluster.run(1.0)
    assert all(m.replica.storage.restorer._state._rebuild is None for m in cluster.machines)
    assert submit(cluster, leader, pieces(ROWS, 3)) == [True] * 5
    assert not leader.replica.store.get(b"z")
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


def test_full_disk_while_preparing_does_not_stop_the_node() -> None:
    """The restore may never finish, or space may be free by then."""
    cluster, leader = used()
    victim = cluster.machines[2]
    engines = victim.replica.storage.restorer._state._engines

    class Full(Dying):
        def create_next(self) -> Any:
            raise DiskFull("no space")

    victim.replica.storage.restorer._state._engines = Full(victim, "")  # type: ignore[assignment]
    commands = pieces(ROWS, 3)
    submit(cluster, leader, commands[:-1])
    cluster.run(1.0)
    victim.replica.storage.restorer._state._engines = engines
    assert submit(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


class FullOnce:
    """An engine whose first write fails with ``DiskFull``."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self._is_full = True

    def write(self, batch: Any) -> None:
        if self._is_full:
            self._is_full = False
            raise DiskFull("no space")
        self._engine.write(batch)

    def bulk_writer(self) -> MemoryBulkWriter:
        return MemoryBulkWriter(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


def test_half_prepared_engine_is_not_used_for_the_new_state() -> None:
    """This also holds if the final entry is applied before the failure is reported."""
    cluster, leader = used()
    victim = cluster.machines[2]
    created: list[FullOnce] = []

    class Engines(Dying):
        def create_next(self) -> Any:
            fresh = self._factory.create_next()
            if created:
                return fresh
            created.append(FullOnce(fresh))
            return created[0]

    victim.replica.storage.restorer._state._engines = Engines(victim, "")  # type: ignore[assignment]
    victim.worker.hold = True
    rows = [key_row(b"new/%02d" % number) for number in range(LOAD_ROWS_MAX + 50)]
    rows.sort()
    assert submit(cluster, leader, pieces(rows, len(rows))) == [True, True]
    cluster.until(lambda: victim.replica.node.life.is_restoring)
    victim.worker.hold = False
    victim.worker.release()
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert created
    assert_converged(cluster)


def test_a_leader_that_dies_before_the_finish_is_committed_leaves_the_old_state() -> None:
    cluster, leader, finish = staged()
    cluster.isolate(leader)
    completion = leader.submit(finish)
    cluster.run(0.1)
    leader.kill()
    successor = cluster.led_by(1)
    assert submit(cluster, successor, []) == []
    assert all(map(old, cluster.machines[1:]))
    cluster.network.heal()
    leader.start()
    cluster.run(3.0)
    assert all(map(old, cluster.machines))
    assert completion.calls == 0
    # The client retries, and the restore completes.
    assert submit(cluster, cluster.machines[2], [finish]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


def test_inconsistent_restore_is_dropped_on_all_nodes() -> None:
    cluster, leader = used()
    assert submit(cluster, leader, pieces([key_row(b"b"), key_row(b"a")])) == [True, None]
    assert submit(cluster, leader, pieces([key_row(b"b"), key_row(b"b")], 1)) == [True, True, None]
    assert submit(cluster, leader, pieces([session_row("too short")])) == [True, None]
    assert_converged(cluster)
    assert all(map(old, cluster.machines))
    assert all(m.replica.store.staging() is None for m in cluster.machines)
    assert submit(cluster, leader, pieces(ROWS, 3)) == [True] * 5


def test_node_without_space_at_the_final_entry_stops() -> None:
    """It can neither apply nor skip the entry. The other nodes continue."""
    cluster, leader, finish = staged()
    victim = cluster.machines[2]

    class Full(Dying):
        def create_next(self) -> Any:
            raise DiskFull("no space")

    victim.replica.storage.restorer._state._engines = Full(victim, "")  # type: ignore[assignment]
    victim.replica.storage.restorer.discard()  # it may have prepared an engine already
    leader.submit(finish)
    cluster.until(lambda: victim.fatal is not None)
    assert isinstance(victim.fatal, DiskFull)
    cluster.until(lambda: all(map(restored, cluster.machines[:2])))


@pytest.mark.parametrize("finished", [False, True])
def test_snapshot_carries_the_staged_or_restored_state(finished: bool) -> None:
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    cluster.isolate(late)
    commands = pieces(ROWS, 3)
    submit(cluster, leader, commands if finished else commands[:-1])
    done = [leader.write(b"new/more%d" % number) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_loaded"))
    if not finished:
        assert submit(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


def test_prepared_state_is_discarded_when_a_snapshot_brings_another_restore() -> None:
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    submit(cluster, leader, [*pieces([key_row(b"new/00", b"first"), key_row(b"z")], 1)[:2]])
    cluster.run(1.0)
    assert late.replica.storage.restorer._state._rebuild is not None
    cluster.isolate(late)
    *others, finish = pieces(ROWS, 3)
    submit(cluster, leader, [RestoreDrop(RESTORE), *others])
    done = [leader.write(b"old/more%d" % number) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_loaded"))
    assert submit(cluster, leader, [finish]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert_converged(cluster)


def test_restore_aborts_an_outgoing_snapshot_which_is_then_retried() -> None:
    """The engine that the stream reads is closed after the switch."""
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    cluster.isolate(late)
    done = [leader.write(b"old/more%d" % number, bytes(300_000)) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    commands = pieces(ROWS, 3)
    submit(cluster, leader, commands[:-1])
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_receiving"))
    assert submit(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)), 60)
    assert any("replaced" in event["error"] for event in leader.events("snapshot_send_failed"))
    assert_converged(cluster)


def test_snapshot_is_rejected_during_a_rebuild() -> None:
    """Otherwise two states would replace the store concurrently."""
    cluster, _leader, _finish = staged()
    follower = cluster.machines[1]
    receiver = follower.replica.storage.receiver
    hello = cluster.machines[0].transport.hello
    log = follower.replica.raft.log
    last = LogId(Index(log.last_index + 50), follower.replica.raft.term)
    meta = SnapshotMeta(last, log.membership_at(log.commit_index))
    offer = (last.term, *last, 1)
    accepted = follower.serve(hello, "offer_snapshot", offer)
    cluster.until(lambda: accepted.calls)
    assert accepted.error is None
    follower.replica.node.life.handle(Trigger.BEGIN_RESTORE)
    assert not receiver.begin(hello, last.term, meta)
    assert follower.serve(hello, "offer_snapshot", offer).error is not None


def test_leader_drops_an_idle_restore() -> None:
    cluster, leader = used(restore_idle_s=20.0)
    commands = pieces(ROWS, 3)
    submit(cluster, leader, commands[:2])
    cluster.run(15.0)
    submit(cluster, leader, commands[2:3])
    cluster.run(15.0)
    assert leader.replica.store.staging() == (RESTORE, 3), "a new piece resets the idle timer"
    cluster.until(lambda: leader.replica.store.staging() is None, 60)
    assert leader.events("restore_given_up")
    assert submit(cluster, leader, commands[3:]) == [False, False]
    assert_converged(cluster)


def test_sessions_do_not_expire_during_a_long_restore() -> None:
    """The client keeps renewing its session while the final entry is being applied."""
    cluster, leader = used()
    session = SessionCreate(HOLDER, "", "n1", 0, RELEASE, "10s", 10 * 10**9, (), ())
    submit(cluster, leader, [session])
    *others, finish = pieces(ROWS, 3)
    submit(cluster, leader, others)
    completion = begin(cluster, leader, finish)
    cluster.run(30.0)
    release(cluster)
    cluster.until(lambda: completion.calls)
    cluster.run(2.0)
    assert leader.replica.store.session(HOLDER) is not None


@pytest.mark.gate
@pytest.mark.integration
def test_restored_sessions_expire_after_their_full_ttl() -> None:
    """RC-61: they expire twice their TTL after the restore, by the leader's clock."""
    cluster, leader = used()
    session = SessionCreate(ONE, "", "n1", 0, RELEASE, "10s", 10 * 10**9, (), ())
    submit(cluster, leader, [session])
    cluster.run(15.0)
    submit(cluster, leader, pieces([session_row(HOLDER), key_row(b"new/00", session=HOLDER)], 3))
    store = leader.replica.store
    assert store.session(ONE) is None
    cluster.run(38.0)  # twice 20 s
    assert store.session(HOLDER) is not None
    cluster.until(lambda: store.session(HOLDER) is None, 10)
    freed = store.get(b"new/00")
    assert freed is not None
    assert freed.session == ""
    assert {event["session"] for event in leader.events("session_expired")} == {HOLDER}
    assert_converged(cluster)


@pytest.mark.gate
@pytest.mark.integration
def test_a_restored_session_of_a_foreign_node_stays_for_a_minute() -> None:
    """Consul takes that long to notice that the node is gone."""
    cluster, leader = used()
    raw, _ = session_row()
    foreign = Session(HOLDER, "", "elsewhere", 0, RELEASE, "", 0, ("serfHealth",), (), 1, 1)
    submit(cluster, leader, pieces([(raw, encode_session(raw, foreign)), key_row(b"new/00")]))
    cluster.run(55.0)
    assert leader.replica.store.session(HOLDER) is not None
    cluster.until(lambda: leader.replica.store.session(HOLDER) is None, 20)
    assert_converged(cluster)


@pytest.mark.parametrize("slow", [0, 1, 2])
@pytest.mark.parametrize("recovers", [True, False])
def test_final_entry_waits_until_the_voters_have_prepared(slow: int, recovers: bool) -> None:
    """Otherwise all writes, or one node's reads, would wait for that work. A stuck voter times out."""
    cluster = SimulatedCluster(3)
    cluster.found().led_by(0)
    queue = cluster.machines[slow].worker
    queue.hold = True
    submit(cluster, cluster.machines[1], pieces(ROWS, 3)[:-1])
    completion = Completion()
    cluster.machines[1].replica.await_restore_prepared(3.0, completion)
    cluster.run(2.0)
    assert completion.calls == 0
    if recovers:
        queue.hold = False
        queue.release()
    cluster.until(lambda: completion.calls, 0.5 if recovers else 1.5)
    cluster.run(3.0)
    assert (completion.calls, completion.error) == (1, None)


def staged_pieces(machine: Machine) -> int:
    return len(list(machine.replica.store.engine.scan(PIECES, PIECES_END)))


@pytest.mark.parametrize("then", ["continues", "is killed"])
def test_move_of_deferred_keys_pauses_for_space_and_survives_a_crash(then: str) -> None:
    space = [100 * RESERVE]

    def free() -> int:
        is_half_moved = follower.replica.node.life.is_restoring and staged_pieces(follower) == 2
        return 0 if is_half_moved and len(space) == 1 else space[0]

    cluster, leader, follower = tight(free)
    commands = pieces(ROWS, 3)
    submit(cluster, leader, commands[:2])
    cluster.run(1.0)
    space[0] = RESERVE  # the keys that are already prepared are discarded
    assert submit(cluster, leader, commands[2:]) == [True] * 3
    cluster.run(2.0)
    assert staged_pieces(follower) == 2
    assert old(follower), "stale reads return the old state during the move"
    if then == "continues":
        space.append(RESERVE)
    else:
        follower.kill()
        follower.start()
        assert restored(follower)
    cluster.until(lambda: all(map(restored, cluster.machines)), 1.0)
    assert_converged(cluster)


@pytest.mark.parametrize(("ttl_ns", "is_rejected"), [(0, False), (10**12, True)])
def test_keys_that_cannot_be_deferred_need_free_space(ttl_ns: int, is_rejected: bool) -> None:
    cluster, leader, _ = tight(lambda: RESERVE + 1)
    rows = [key_row(b"%02d" % number, ttl_ns=ttl_ns) for number in range(20)]
    submit(cluster, leader, pieces(rows, 1)[:-1])
    completion = Completion()
    leader.replica.await_restore_prepared(3.0, completion)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, DiskNearlyFull) == is_rejected


@pytest.mark.parametrize(("count", "is_rejected"), [(2, False), (3, True)])
def test_few_pieces_may_use_a_small_reserve(count: int, is_rejected: bool) -> None:
    cluster, leader, _ = tight(lambda: 7 << 20, reserve=8 << 20)
    submit(cluster, leader, pieces([key_row(b"%d" % number) for number in range(9)], 1)[:count])
    completion = Completion()
    leader.replica.await_restore_prepared(3.0, completion)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, DiskNearlyFull) == is_rejected


def test_nearly_full_node_accepts_only_the_first_piece() -> None:
    cluster, leader, _ = tight(lambda: RESERVE // 2)
    cluster.fill(*cluster.machines)
    first, second = (leader.submit(piece) for piece in pieces(ROWS)[:2])
    cluster.until(lambda: first.calls and second.calls)
    assert first.error is None
    assert isinstance(second.error, DiskNearlyFull)


@pytest.mark.parametrize("runs_out", [False, True])
def test_voter_that_ran_out_of_space_while_preparing_is_reported(
    runs_out: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The failed write counts, although the volume reports enough free space."""
    cluster, leader = used()
    follower = cluster.machines[2]
    create_next = type(follower.engines).create_next

    def create_or_fail(engines: Any) -> Any:
        if runs_out and engines is follower.engines:
            raise DiskFull("no space")
        return create_next(engines)

    monkeypatch.setattr(type(follower.engines), "create_next", create_or_fail)
    submit(cluster, leader, pieces(ROWS, 3)[:-1])
    completion = Completion()
    leader.replica.await_restore_prepared(3.0, completion)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, DiskNearlyFull) == runs_out
    assert follower.fatal is None
