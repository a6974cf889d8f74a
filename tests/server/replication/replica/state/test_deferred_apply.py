"""A follower applies entries once per tick, unless a request or a watch needs them sooner."""

import pytest

from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.state.applier import DEFERRED_MAX
from tests.support.cluster import Completion, Machine, SimulatedCluster

TICK_S = 1.0


@pytest.fixture
def cluster() -> SimulatedCluster:
    found = SimulatedCluster(3, tick_ms=1000, heartbeat_ms=2000, election_timeout_ms=20_000).found()
    found.led_by(0)
    found.run(2 * TICK_S)
    return found


def write(cluster: SimulatedCluster, count: int = 1) -> None:
    """Write ``a0``, ``a1``, … in sequence, and wait until all nodes know that they are committed."""
    for number in range(count):
        responses = cluster.machines[0].write(b"a%d" % number)
        cluster.until(lambda responses=responses: responses.calls)  # type: ignore[misc]
    cluster.run(0.03)


def has_applied(machine: Machine, key: bytes = b"a0") -> bool:
    return machine.replica.store.get(key) is not None


def test_follower_defers_entries_until_the_next_tick(cluster: SimulatedCluster) -> None:
    leader, follower, _ = cluster.machines
    write(cluster)
    log = follower.replica.raft.log
    assert has_applied(leader)
    assert log.commit_index == leader.replica.raft.log.commit_index
    assert not has_applied(follower)
    cluster.run(TICK_S)
    assert has_applied(follower)


@pytest.mark.parametrize("consistency", Consistency)
def test_read_sees_all_entries_known_to_be_committed(
    cluster: SimulatedCluster, consistency: Consistency
) -> None:
    follower = cluster.machines[1]
    write(cluster)
    seen: list[bool] = []
    follower.replica.read(consistency, lambda _view, _error: seen.append(has_applied(follower)))
    cluster.run(0.03)
    assert seen == [True]


def test_follower_with_a_watch_applies_immediately(cluster: SimulatedCluster) -> None:
    _, watched, other = cluster.machines
    replica = watched.replica
    for watches in (
        replica.watches,
        replica.session_watches,
        replica.catalog_watches,
        replica.event_watches,
        replica.query_watches,
    ):
        watcher = watches.watch(b"other", is_prefix=False, callback=lambda _index: None)
        before = replica.store.applied_index
        write(cluster)
        assert replica.store.applied_index > before
        assert replica.store.applied_index > other.replica.store.applied_index
        watches.cancel(watcher)


def test_many_entries_are_not_deferred(cluster: SimulatedCluster) -> None:
    """Applying them all together would stall the event loop."""
    follower = cluster.machines[1]
    write(cluster, DEFERRED_MAX + 1)
    assert has_applied(follower, b"a%d" % (DEFERRED_MAX // 2))


def test_new_leader_applies_deferred_entries_before_starting_its_timers(
    cluster: SimulatedCluster,
) -> None:
    """The timers must start from the newest sessions and checks that the node knows."""
    leader, follower, _ = cluster.machines
    write(cluster)
    assert not has_applied(follower)
    begun: list[bool] = []
    begin = follower.replica.timers.check_timers.begin

    def spy() -> None:
        begun.append(has_applied(follower))
        begin()

    follower.replica.timers.check_timers.begin = spy  # type: ignore[method-assign]
    leader.replica.transfer_leadership(follower.record.node_id, Completion())
    cluster.until(lambda: begun)
    assert begun == [True]


def test_pod_listing_does_not_show_deferred_entries_as_lag(cluster: SimulatedCluster) -> None:
    write(cluster, 3)
    completion = Completion()
    cluster.machines[1].replica.query_nodes((), completion)
    cluster.until(lambda: completion.calls)
    assert [row.lag for row in completion.value] == [0, 0, 0]


def test_saving_new_entries_takes_priority_over_applying(cluster: SimulatedCluster) -> None:
    """The leader is waiting for the save."""
    leader, follower, _ = cluster.machines
    many = [leader.write(b"a%d" % number) for number in range(DEFERRED_MAX + 1)]
    follower.journal.hold = True
    cluster.until(lambda: all(each.calls for each in many))
    follower.journal.release()  # the entries are now durable, but not known to be committed
    cluster.run(0.001)
    assert not has_applied(follower)
    newer = leader.write(b"newer")
    cluster.until(lambda: newer.calls)
    log = follower.replica.raft.log
    assert log.commit_index - log.applied_index > DEFERRED_MAX
    assert not has_applied(follower)
    follower.journal.release()
    cluster.run(0.001)
    assert has_applied(follower)
