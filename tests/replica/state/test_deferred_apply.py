"""A follower applies together what came since the last tick, unless somebody waits there or looks."""

from __future__ import annotations

import pytest

from kvnode.replica.facade import Consistency
from kvnode.replica.state.applier import LATER_MAX
from tests.replica.harness import Answers, Cluster, Machine

TICK_S = 1.0


@pytest.fixture
def cluster() -> Cluster:
    found = Cluster(3, tick_ms=1000, heartbeat_ms=2000, election_timeout_ms=20_000).found()
    found.led_by(0)
    found.run(2 * TICK_S)
    return found


def write(cluster: Cluster, count: int = 1) -> None:
    """Write ``a0``, ``a1`` …, one after the other, and let everybody know that they are committed."""
    for number in range(count):
        answers = cluster.machines[0].write(b"a%d" % number)
        cluster.until(lambda answers=answers: answers.calls)  # type: ignore[misc]
    cluster.run(0.03)


def has(machine: Machine, key: bytes = b"a0") -> bool:
    return machine.replica.store.get(key) is not None


def test_it_waits_for_the_next_tick_and_no_longer(cluster: Cluster) -> None:
    leader, follower, _ = cluster.machines
    write(cluster)
    log = follower.replica.raft.log
    assert has(leader)
    assert log.commit_index == leader.replica.raft.log.commit_index
    assert not has(follower)
    cluster.run(TICK_S)
    assert has(follower)


@pytest.mark.parametrize("consistency", Consistency)
def test_a_read_sees_everything_that_the_node_knows(
    cluster: Cluster, consistency: Consistency
) -> None:
    follower = cluster.machines[1]
    write(cluster)
    seen: list[bool] = []
    follower.replica.read(consistency, lambda _view, _error: seen.append(has(follower)))
    cluster.run(0.03)
    assert seen == [True]


def test_where_somebody_watches_it_applies_at_once(cluster: Cluster) -> None:
    _, watched, other = cluster.machines
    replica = watched.replica
    for watches in (
        replica.watches,
        replica.session_watches,
        replica.registry_watches,
        replica.event_watches,
    ):
        watcher = watches.watch(b"other", is_prefix=False, callback=lambda _index: None)
        before = replica.store.applied_index
        write(cluster)
        assert replica.store.applied_index > before
        assert replica.store.applied_index > other.replica.store.applied_index
        watches.cancel(watcher)


def test_many_entries_do_not_wait(cluster: Cluster) -> None:
    """Applied together they would make one long turn."""
    follower = cluster.machines[1]
    write(cluster, LATER_MAX + 1)
    assert has(follower, b"a%d" % (LATER_MAX // 2))


def test_a_new_leader_begins_with_all_that_it_knew(cluster: Cluster) -> None:
    """What it sees of sessions and checks when its clocks begin is not older than it has to be."""
    leader, follower, _ = cluster.machines
    write(cluster)
    assert not has(follower)
    begun: list[bool] = []
    begin = follower.replica.check_timers.begin

    def spy() -> None:
        begun.append(has(follower))
        begin()

    follower.replica.check_timers.begin = spy  # type: ignore[method-assign]
    leader.replica.transfer_leadership(follower.record.node_id, Answers())
    cluster.until(lambda: begun)
    assert begun == [True]


def test_the_overview_of_pods_shows_no_lag_that_nobody_would_see(cluster: Cluster) -> None:
    write(cluster, 3)
    answers = Answers()
    cluster.machines[1].replica.pods((), answers)
    cluster.until(lambda: answers.calls)
    assert [row.lag for row in answers.value] == [0, 0, 0]


def test_newer_entries_come_to_its_disk_first(cluster: Cluster) -> None:
    """The leader waits for them."""
    leader, follower, _ = cluster.machines
    many = [leader.write(b"a%d" % number) for number in range(LATER_MAX + 1)]
    follower.journal.queue.hold = True
    cluster.until(lambda: all(each.calls for each in many))
    follower.journal.queue.release()  # now it has them, and does not know that they are committed
    cluster.run(0.001)
    assert not has(follower)
    newer = leader.write(b"newer")
    cluster.until(lambda: newer.calls)
    log = follower.replica.raft.log
    assert log.commit_index - log.applied_index > LATER_MAX
    assert not has(follower)
    follower.journal.queue.release()
    cluster.run(0.001)
    assert has(follower)
