"""A replica lets its engine settle before it applies more entries."""

import pytest

from kvnode.errors import Timeout
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.sessions import SessionDestroy
from kvnode.server.replication.replica.facade import Consistency
from tests.server.replication.replica.clocks.sessions import A, B, create, done, renew, submit
from tests.support.cluster import Completion, SimulatedCluster
from tests.support.store.memory import MemoryEngine

pytestmark = pytest.mark.slow


@pytest.fixture
def steps_left(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """Return a list with one item for each step that the engines still need."""
    steps: list[None] = []
    monkeypatch.setattr(MemoryEngine, "is_settled", property(lambda _: not steps))
    monkeypatch.setattr(MemoryEngine, "settle", lambda _: steps.pop())
    return steps


def test_entries_wait_until_the_engine_has_settled(steps_left: list[None]) -> None:
    cluster = SimulatedCluster(1)
    leader = cluster.found().led_by(0)
    leader.worker.hold = True
    steps_left += [None] * 3
    completion = leader.write(b"key")
    cluster.run(0.5)
    assert (completion.calls, leader.replica.store.get(b"key")) == (0, None)
    leader.worker.hold = False
    leader.worker.release()
    cluster.until(lambda: completion.calls)
    assert (completion.error, steps_left) == (None, [])


def test_restarted_node_settles_without_a_new_entry(steps_left: list[None]) -> None:
    cluster = SimulatedCluster(3)
    cluster.found().led_by(0)
    for machine in cluster.machines:
        machine.kill()
    steps_left += [None] * 3
    cluster.machines[1].start()
    cluster.until(lambda: not steps_left)
    assert not cluster.machines[1].replica.node.is_leader


@pytest.mark.parametrize("through", [0, 1])
def test_sessions_are_renewed_while_the_leader_settles(
    steps_left: list[None], through: int
) -> None:
    cluster = SimulatedCluster(3)
    leader = cluster.found().led_by(0)
    for session in (A, B):
        submit(cluster, leader, create(session))
    for machine in cluster.machines:
        machine.worker.hold = True
    # The engine is unsettled after the next entry, while the applier holds no other entry.
    leader.replica.node.events.applied.append(lambda _: steps_left.append(None))
    done(cluster, leader.write(b"large"))
    destruction = leader.submit(SessionDestroy(B))
    cluster.run(0.5)
    surviving, ending = (renew(cluster.machines[through], session) for session in (A, B))
    cluster.run(2)
    assert (surviving.calls, surviving.error) == (1, None)
    assert surviving.value == leader.replica.store.session(A) is not None
    assert (destruction.calls, ending.calls) == (0, 0)


@pytest.mark.parametrize("is_hung", [False, True])
def test_read_waits_for_long_work_unless_it_hangs(steps_left: list[None], is_hung: bool) -> None:
    cluster = SimulatedCluster(1)
    leader = cluster.found().led_by(0)
    leader.worker.hold = True
    steps_left += [None] * 20
    leader.write(b"key")
    cluster.run(0.5)
    leader.replica.read(Consistency.CONSISTENT, read := Completion())
    for second in range(25):
        cluster.run(1)
        if second < 5 or not is_hung:
            leader.worker.release()
    assert read.calls == 1
    assert isinstance(read.error, Timeout) if is_hung else read.error is None


def test_read_times_out_while_the_engine_waits_for_space(
    steps_left: list[None], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = SimulatedCluster(1)
    leader = cluster.found().led_by(0)
    monkeypatch.setattr(MemoryEngine, "waits_for_space", True)
    leader.worker.hold = True
    steps_left += [None] * 100
    leader.write(b"key")
    cluster.run(0.5)
    leader.replica.read(Consistency.CONSISTENT, read := Completion())
    for _ in range(25):
        cluster.run(1)
        leader.worker.release()
    assert isinstance(read.error, Timeout)


@pytest.mark.parametrize(("buffer_bytes", "batches"), [(100_000, 12), (16 << 20, 1)])
def test_batch_copies_at_most_half_a_write_buffer_to_the_history(
    buffer_bytes: int, batches: int
) -> None:
    """Otherwise one batch could fill a small volume before the engine checks its free space."""
    cluster = SimulatedCluster(1, write_buffer_bytes=buffer_bytes)
    leader = cluster.found().led_by(0)
    keys = [b"%d" % number for number in range(12)]
    for key in keys:
        done(cluster, leader.submit(KvSet(key, bytes(60_000))))
    counts: set[int] = set()
    leader.replica.node.events.applied.append(lambda _: counts.add(leader.replica.store.count()))
    deletes = [leader.submit(KvDelete(key)) for key in keys]
    cluster.until(lambda: all(each.calls for each in deletes))
    assert len(counts - {len(keys)}) == batches
