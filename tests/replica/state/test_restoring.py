"""A restore through the log: every node, whole or not at all, whatever dies on the way (decision 0009)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kvnode.errors import DiskFull, DiskNearlyFull, KvnodeError
from kvnode.raft.types import Index, LogId, SnapshotMeta
from kvnode.replica.facade import Consistency
from kvnode.replica.state.restoring import Volume
from kvnode.store.commands.base import Command
from kvnode.store.commands.cluster import RaiseLevel
from kvnode.store.commands.kv import KvSet
from kvnode.store.commands.restore import PIECES, PIECES_END, RestoreDrop, RestoreFinish
from kvnode.store.commands.sessions import SessionCreate
from kvnode.store.encoding.records import RELEASE, Session, encode_session
from kvnode.store.snapshot import LOAD_ROWS_MAX
from tests.replica.harness import Answers, Cluster, Died, Machine
from tests.store.checks import check
from tests.store.reads import list_keys
from tests.store.restores import HOLDER, OTHER, RESTORE, key_row, pieces, session_row

ROWS = [session_row(), *[key_row(b"new/%02d" % number) for number in range(9)]]
ONE = "8a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def used(count: int = 3, **settings: Any) -> tuple[Cluster, Machine]:
    cluster = Cluster(count, **settings).found()
    leader = cluster.led_by(0)
    done = [leader.write(b"old/%d" % number) for number in range(5)]
    cluster.until(lambda: all(answers.calls for answers in done))
    return cluster, leader


def ask(cluster: Cluster, machine: Machine, commands: list[Command]) -> list[Any]:
    values = []
    for command in commands:
        answers = machine.ask(command)
        cluster.until(lambda: answers.calls, 60)  # noqa: B023  # called here and now
        assert answers.error is None, answers.error
        values.append(answers.value.value)
    return values


def restored(machine: Machine) -> bool:
    store = machine.replica.store
    return store.get(b"new/00") is not None and not machine.replica.applier.is_replacing_store


def old(machine: Machine) -> bool:
    return machine.replica.store.get(b"old/4") is not None


def alike(cluster: Cluster) -> None:
    """All nodes hold the same at the same index, and nothing contradicts itself."""
    lengths = lambda: {m.replica.store.applied_index for m in cluster.machines}  # noqa: E731
    cluster.until(lambda: len(lengths()) == 1)
    assert len({m.replica.store.digest for m in cluster.machines}) == 1
    for machine in cluster.machines:
        assert check(machine.replica.store) == []
        assert machine.fatal is None


@pytest.mark.parametrize("through", [0, 1])
def test_a_restore_asked_of_any_node_reaches_all(through: int) -> None:
    cluster, _ = used()
    assert ask(cluster, cluster.machines[through], pieces(ROWS, 3)) == [True] * 5
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert not any(map(old, cluster.machines))
    alike(cluster)


def staged() -> tuple[Cluster, Machine, RestoreFinish]:
    cluster, leader = used()
    commands = pieces(ROWS, 3)
    finish = commands.pop()
    assert isinstance(finish, RestoreFinish)
    ask(cluster, leader, commands)
    cluster.until(lambda: all(m.replica.store.staging() == (RESTORE, 4) for m in cluster.machines))
    return cluster, leader, finish


def begin(cluster: Cluster, leader: Machine, finish: RestoreFinish) -> Answers:
    """Up to where every node is about to build the new state."""
    for machine in cluster.machines:
        machine.worker.queue.hold = True
    answers = leader.ask(finish)
    cluster.until(lambda: all(m.replica.applier.rebuilding for m in cluster.machines))
    return answers


def release(cluster: Cluster) -> None:
    for machine in cluster.machines:
        machine.worker.queue.hold = False
        machine.worker.queue.release()


def test_what_comes_behind_waits_and_is_applied_afterwards() -> None:
    cluster, leader, finish = staged()
    answers = begin(cluster, leader, finish)
    after = [leader.write(b"new/after"), cluster.machines[1].write(b"new/after too")]
    read, stale = leader.read(), Answers()
    leader.replica.read(Consistency.STALE, stale)
    cluster.run(1.0)
    assert leader.replica.is_leader, "heartbeats go on"
    assert (answers.calls, read.calls, stale.calls) == (0, 0, 1)
    assert [a.calls for a in after] == [0, 0]
    assert old(leader), "stale reads see the old state, whole"
    assert not restored(leader)
    release(cluster)
    cluster.until(lambda: answers.calls and read.calls and all(a.calls for a in after))
    assert answers.value.value is True
    assert [a.error for a in after] == [None, None]
    assert leader.replica.store.get(b"new/after") is not None
    assert after[0].value.index > answers.value.index
    alike(cluster)


def test_a_session_of_the_archive_is_not_called_unknown_while_the_new_state_is_built() -> None:
    """Another node may have shown it already; its client would give it up."""
    cluster, leader, finish = staged()
    answers = begin(cluster, leader, finish)
    renewal = Answers()
    leader.replica.renew_session(HOLDER, renewal)
    cluster.run(0.1)
    assert not renewal.calls
    release(cluster)
    cluster.until(lambda: answers.calls and renewal.calls)
    assert isinstance(renewal.value, Session)


@pytest.mark.parametrize("through", [0, 1])
def test_renewals_go_on_while_the_new_state_is_built(through: int) -> None:
    """However long that takes: clients give up a session that they cannot renew."""
    cluster, leader, finish = staged()
    ask(cluster, leader, [SessionCreate(HOLDER, "", "n0", 0, RELEASE, "10s", 10 * 10**9, (), ())])
    answers = begin(cluster, leader, finish)
    for _ in range(6):
        renewal = Answers()
        cluster.machines[through].replica.renew_session(HOLDER, renewal)
        cluster.until(lambda: renewal.calls, 1.0)  # noqa: B023  # called here and now
        assert isinstance(renewal.value, Session)
        cluster.run(5.0)
    assert not answers.calls
    release(cluster)
    cluster.until(lambda: answers.calls)
    assert leader.replica.store.session(HOLDER) is not None, "the archive has it as well"
    alike(cluster)


def test_two_restores_in_one_batch_of_entries_take_effect_in_turn() -> None:
    cluster, leader, finish = staged()
    answers = begin(cluster, leader, finish)
    second = [leader.ask(command) for command in pieces([key_row(b"newer")], 3, OTHER)]
    cluster.run(0.5)
    release(cluster)
    cluster.until(lambda: answers.calls and all(a.calls for a in second))
    assert [a.value.value for a in second] == [True, True]
    cluster.until(lambda: all(list_keys(m.replica.store) == [b"newer"] for m in cluster.machines))
    alike(cluster)


def test_everybody_who_waits_hears_of_it() -> None:
    cluster, leader, finish = staged()
    heard: list[int] = []
    for machine in cluster.machines:
        for watches in (machine.replica.watches, machine.replica.session_watches):
            watches.watch(b"anything", is_prefix=False, callback=heard.append)
            watches.watch(b"x/", is_prefix=True, callback=heard.append)
    answers = leader.ask(finish)
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert heard == [answers.value.index] * 12


class Dying:
    """The process ends at one moment of the rebuild, as a real one's might."""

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
            raise Died(self._machine)


@pytest.mark.parametrize("when", ["created", "built", "switched"])
@pytest.mark.parametrize("who", [0, 1])
def test_a_node_that_dies_on_the_way_finds_the_old_or_the_new_state(when: str, who: int) -> None:
    """RC-37: and never a mix; the log brings it to the new one."""
    cluster, leader, finish = staged()
    victim = cluster.machines[who]
    if when == "created":
        victim.replica.restorer.close()  # as after a start: everything is left for the end
    victim.replica.restorer._engines = Dying(victim, when)  # type: ignore[assignment]
    leader.ask(finish)
    with pytest.raises(Died):
        cluster.run(10.0)
    victim.kill()
    victim.start()
    assert old(victim) != (victim.replica.store.get(b"new/00") is not None)
    assert check(victim.replica.store) == []
    assert old(victim) == (when != "switched")
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


@pytest.mark.parametrize("who", [0, 1])
def test_a_node_that_dies_while_it_prepares_has_more_to_do_at_the_end(who: int) -> None:
    cluster, _leader = used()
    victim = cluster.machines[who]
    victim.replica.restorer._engines = Dying(victim, "created")  # type: ignore[assignment]
    commands = pieces(ROWS, 3)
    cluster.machines[2].ask(commands[0])
    with pytest.raises(Died):
        cluster.run(10.0)
    victim.kill()
    victim.start()
    assert old(victim)
    cluster.until(lambda: any(m.replica.is_leader for m in cluster.machines))
    assert ask(cluster, cluster.machines[2], commands) == [True] * 5
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


def test_what_was_prepared_goes_with_what_was_staged() -> None:
    """Also when the same restore then begins again with other content."""
    cluster, leader = used()
    ask(cluster, leader, [*pieces([key_row(b"new/00", b"first"), key_row(b"z")], 1)[:2]])
    cluster.run(1.0)
    assert all(m.replica.restorer._rebuild is not None for m in cluster.machines)
    ask(cluster, leader, [RestoreDrop(RESTORE)])
    cluster.run(1.0)
    assert all(m.replica.restorer._rebuild is None for m in cluster.machines)
    assert ask(cluster, leader, pieces(ROWS, 3)) == [True] * 5
    assert not leader.replica.store.get(b"z")
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


def test_a_volume_without_room_for_what_is_prepared_is_no_reason_to_stop() -> None:
    """The restore may never end, or there may be room by then."""
    cluster, leader = used()
    victim = cluster.machines[2]
    engines = victim.replica.restorer._engines

    class Full(Dying):
        def create_next(self) -> Any:
            raise DiskFull("no space")

    victim.replica.restorer._engines = Full(victim, "")  # type: ignore[assignment]
    commands = pieces(ROWS, 3)
    ask(cluster, leader, commands[:-1])
    cluster.run(1.0)
    victim.replica.restorer._engines = engines
    assert ask(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


class FullOnce:
    """An engine that has no room for its first batch."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self._is_full = True

    def write(self, batch: Any) -> None:
        if self._is_full:
            self._is_full = False
            raise DiskFull("no space")
        self._engine.write(batch)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


def test_what_was_half_prepared_has_no_part_in_the_new_state() -> None:
    """Also when the end came before anybody heard that there was no room."""
    cluster, leader = used()
    victim = cluster.machines[2]
    made: list[FullOnce] = []

    class Engines(Dying):
        def create_next(self) -> Any:
            fresh = self._factory.create_next()
            if made:
                return fresh
            made.append(FullOnce(fresh))
            return made[0]

    victim.replica.restorer._engines = Engines(victim, "")  # type: ignore[assignment]
    victim.worker.queue.hold = True
    rows = [key_row(b"new/%02d" % number) for number in range(LOAD_ROWS_MAX + 50)]
    rows.sort()
    assert ask(cluster, leader, pieces(rows, len(rows))) == [True, True]
    cluster.until(lambda: victim.replica.applier.rebuilding)
    victim.worker.queue.hold = False
    victim.worker.queue.release()
    cluster.until(lambda: all(map(restored, cluster.machines)))
    assert made
    alike(cluster)


def test_a_leader_that_dies_before_the_finish_is_committed_leaves_the_old_state() -> None:
    cluster, leader, finish = staged()
    cluster.isolate(leader)
    answers = leader.ask(finish)
    cluster.run(0.1)
    leader.kill()
    successor = cluster.led_by(1)
    assert ask(cluster, successor, []) == []
    assert all(map(old, cluster.machines[1:]))
    cluster.network.heal()
    leader.start()
    cluster.run(3.0)
    assert all(map(old, cluster.machines))
    assert answers.calls == 0
    # Whoever asked asks again, and it is done.
    assert ask(cluster, cluster.machines[2], [finish]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


def test_what_is_not_sound_is_dropped_everywhere_and_changes_nothing() -> None:
    cluster, leader = used()
    assert ask(cluster, leader, pieces([key_row(b"b"), key_row(b"a")])) == [True, None]
    assert ask(cluster, leader, pieces([key_row(b"b"), key_row(b"b")], 1)) == [True, True, None]
    alike(cluster)
    assert all(map(old, cluster.machines))
    assert all(m.replica.store.staging() is None for m in cluster.machines)
    assert ask(cluster, leader, pieces(ROWS, 3)) == [True] * 5


def test_a_node_that_has_no_room_for_the_new_state_stops() -> None:
    """It can neither skip the entry nor go on; the others do."""
    cluster, leader, finish = staged()
    victim = cluster.machines[2]

    class Full(Dying):
        def create_next(self) -> Any:
            raise DiskFull("no space")

    victim.replica.restorer._engines = Full(victim, "")  # type: ignore[assignment]
    leader.ask(finish)
    cluster.until(lambda: victim.fatal is not None)
    assert isinstance(victim.fatal, DiskFull)
    cluster.until(lambda: all(map(restored, cluster.machines[:2])))


@pytest.mark.parametrize("finished", [False, True])
def test_a_follower_far_behind_gets_what_is_staged_or_restored(finished: bool) -> None:
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    cluster.isolate(late)
    commands = pieces(ROWS, 3)
    ask(cluster, leader, commands if finished else commands[:-1])
    done = [leader.write(b"new/more%d" % number) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_loaded"))
    if not finished:
        assert ask(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


def test_what_was_prepared_goes_when_a_snapshot_brings_another_restore() -> None:
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    ask(cluster, leader, [*pieces([key_row(b"new/00", b"first"), key_row(b"z")], 1)[:2]])
    cluster.run(1.0)
    assert late.replica.restorer._rebuild is not None
    cluster.isolate(late)
    *others, finish = pieces(ROWS, 3)
    ask(cluster, leader, [RestoreDrop(RESTORE), *others])
    done = [leader.write(b"old/more%d" % number) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_loaded"))
    assert ask(cluster, leader, [finish]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)))
    alike(cluster)


def test_a_stream_to_a_follower_breaks_off_and_begins_again() -> None:
    """What it reads from is closed once the new state is in place."""
    cluster, leader = used(log_entries_max=4)
    late = cluster.machines[2]
    cluster.isolate(late)
    done = [leader.write(b"old/more%d" % number, bytes(300_000)) for number in range(12)]
    cluster.until(lambda: all(a.calls for a in done))
    cluster.until(lambda: leader.replica.raft.log.base.index > 12)
    commands = pieces(ROWS, 3)
    ask(cluster, leader, commands[:-1])
    cluster.network.heal()
    cluster.until(lambda: late.events("snapshot_receiving"))
    assert ask(cluster, leader, commands[-1:]) == [True]
    cluster.until(lambda: all(map(restored, cluster.machines)), 60)
    assert any("replaced" in event["error"] for event in leader.events("snapshot_send_failed"))
    alike(cluster)


def test_a_stream_that_ends_during_a_rebuild_is_not_taken() -> None:
    """Two states would be put in the store's place."""
    cluster, _leader, _finish = staged()
    follower = cluster.machines[1]
    receiver = follower.replica.receiver
    hello = cluster.machines[0].transport.hello
    log = follower.replica.raft.log
    last = LogId(Index(log.last_index + 50), follower.replica.raft.term)
    meta = SnapshotMeta(last, log.membership_at(log.commit_index))
    assert receiver.begin(hello, follower.replica.raft.term, meta)
    follower.replica.applier.rebuilding = True
    heard: list[KvnodeError | None] = []
    receiver.end(hello, True, heard.append)
    cluster.run(0.2)
    assert len(heard) == 1
    assert heard[0] is not None
    assert not follower.replica.applier.loading
    assert not receiver.begin(hello, follower.replica.raft.term, meta), "and none begins"


def test_what_nobody_goes_on_with_is_given_up() -> None:
    cluster, leader = used(restore_idle_s=20.0)
    commands = pieces(ROWS, 3)
    ask(cluster, leader, commands[:2])
    cluster.run(15.0)
    ask(cluster, leader, commands[2:3])
    cluster.run(15.0)
    assert leader.replica.store.staging() == (RESTORE, 3), "somebody goes on"
    cluster.until(lambda: leader.replica.store.staging() is None, 60)
    assert leader.events("restore_given_up")
    assert ask(cluster, leader, commands[3:]) == [False, False]
    alike(cluster)


def test_a_long_restore_ends_no_session() -> None:
    """Its owner renews it all the time, and nobody can answer."""
    cluster, leader = used()
    session = SessionCreate(HOLDER, "", "n1", 0, RELEASE, "10s", 10 * 10**9, (), ())
    ask(cluster, leader, [session])
    *others, finish = pieces(ROWS, 3)
    ask(cluster, leader, others)
    answers = begin(cluster, leader, finish)
    cluster.run(30.0)
    release(cluster)
    cluster.until(lambda: answers.calls)
    cluster.run(2.0)
    assert leader.replica.store.session(HOLDER) is not None


@pytest.mark.slow
def test_restored_sessions_have_their_time_in_full_and_then_end() -> None:
    """RC-61. Twice their TTL, by the leader's clock, from the restore on."""
    cluster, leader = used()
    session = SessionCreate(ONE, "", "n1", 0, RELEASE, "10s", 10 * 10**9, (), ())
    ask(cluster, leader, [session])
    cluster.run(15.0)
    ask(cluster, leader, pieces([session_row(HOLDER), key_row(b"new/00", session=HOLDER)], 3))
    store = leader.replica.store
    assert store.session(ONE) is None
    cluster.run(38.0)  # twice 20 s
    assert store.session(HOLDER) is not None
    cluster.until(lambda: store.session(HOLDER) is None, 10)
    freed = store.get(b"new/00")
    assert freed is not None
    assert freed.session == ""
    assert {event["session"] for event in leader.events("session_expired")} == {HOLDER}
    alike(cluster)


@pytest.mark.slow
def test_a_restored_session_of_a_foreign_node_stays_for_a_minute() -> None:
    """As long as Consul takes to notice that its node is not there."""
    cluster, leader = used()
    raw, _ = session_row()
    foreign = Session(HOLDER, "", "elsewhere", 0, RELEASE, "", 0, ("serfHealth",), (), 1, 1)
    ask(cluster, leader, pieces([(raw, encode_session(raw, foreign)), key_row(b"new/00")]))
    cluster.run(55.0)
    assert leader.replica.store.session(HOLDER) is not None
    cluster.until(lambda: leader.replica.store.session(HOLDER) is None, 20)
    alike(cluster)


@pytest.mark.parametrize("slow", [0, 1, 2])
@pytest.mark.parametrize("recovers", [True, False])
def test_the_last_entry_waits_until_the_voters_have_built_the_pieces_in(
    slow: int, recovers: bool
) -> None:
    """Else everybody's writes, or the reads of one node, wait for that. But not for one that is stuck."""
    cluster = Cluster(3)
    for machine in cluster.machines:
        machine.level = 1
    cluster.found().led_by(0)
    queue = cluster.machines[slow].worker.queue
    queue.hold = True
    ask(cluster, cluster.machines[1], pieces(ROWS, 3)[:-1])
    answers = Answers()
    cluster.machines[1].replica.await_restore_prepared(3.0, answers)
    cluster.run(2.0)
    assert answers.calls == 0
    if recovers:
        queue.hold = False
        queue.release()
    cluster.until(lambda: answers.calls, 0.5 if recovers else 1.5)
    cluster.run(3.0)
    assert (answers.calls, answers.error) == (1, None)


@pytest.mark.parametrize(("count", "is_rejected"), [(3, False), (40, True)])
def test_a_voter_without_space_is_reported_before_the_final_entry(
    count: int, is_rejected: bool
) -> None:
    """A few pieces fit into the reserve, so a small archive can still free a nearly full volume."""
    cluster = Cluster(3)
    for machine in cluster.machines:
        machine.level = 1
    leader = cluster.found().led_by(0)
    cluster.machines[2].replica.write_refusal = "the volume is nearly full"
    ask(cluster, leader, pieces([key_row(b"%02d" % number) for number in range(count)], 1)[:-1])
    answers = Answers()
    leader.replica.await_restore_prepared(3.0, answers)
    cluster.run(4.0)
    assert answers.calls == 1
    assert isinstance(answers.error, DiskNearlyFull) == is_rejected


RESERVE = 16
"""With this reserve, each step moves one piece."""


def tight(free: Callable[[], int] = lambda: RESERVE) -> tuple[Cluster, Machine, Machine]:
    """Return a cluster at feature level 2, its leader, and a follower with this much free space."""
    cluster = Cluster(3)
    for machine in cluster.machines:
        machine.level = 2
    leader = cluster.found().led_by(0)
    ask(cluster, leader, [RaiseLevel(2), KvSet(b"old/4", b"v")])
    follower = cluster.machines[2]
    follower.replica.restorer.volume = Volume(free, RESERVE)
    return cluster, leader, follower


def staged_pieces(machine: Machine) -> int:
    return len(list(machine.replica.store.engine.scan(PIECES, PIECES_END)))


@pytest.mark.parametrize("then", ["continues", "is killed"])
def test_move_of_deferred_keys_pauses_for_space_and_survives_a_crash(then: str) -> None:
    space = [100 * RESERVE]

    def free() -> int:
        is_half_moved = follower.replica.applier.rebuilding and staged_pieces(follower) == 2
        return 0 if is_half_moved and len(space) == 1 else space[0]

    cluster, leader, follower = tight(free)
    commands = pieces(ROWS, 3)
    ask(cluster, leader, commands[:2])
    cluster.run(1.0)
    space[0] = RESERVE  # the keys that are already prepared are discarded
    assert ask(cluster, leader, commands[2:]) == [True] * 3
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
    alike(cluster)


@pytest.mark.parametrize(("ttl_ns", "is_rejected"), [(0, False), (10**12, True)])
def test_keys_that_cannot_be_deferred_need_free_space(ttl_ns: int, is_rejected: bool) -> None:
    cluster, leader, _ = tight(lambda: RESERVE + 1)
    rows = [key_row(b"%02d" % number, ttl_ns=ttl_ns) for number in range(20)]
    ask(cluster, leader, pieces(rows, 1)[:-1])
    answers = Answers()
    leader.replica.await_restore_prepared(3.0, answers)
    cluster.until(lambda: answers.calls)
    assert isinstance(answers.error, DiskNearlyFull) == is_rejected


@pytest.mark.parametrize("is_reserve_free", [False, True])
def test_pieces_are_rejected_only_while_the_reserve_is_in_use(is_reserve_free: bool) -> None:
    cluster, leader, _ = tight()
    for machine in cluster.machines:
        machine.replica.write_refusal = "the volume is nearly full"
        machine.replica.is_reserve_free = is_reserve_free
    answers = leader.ask(pieces(ROWS)[0])
    cluster.until(lambda: answers.calls)
    assert isinstance(answers.error, DiskNearlyFull) != is_reserve_free
