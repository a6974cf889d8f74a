"""A node that lags and does not catch up reports it and is not ready. A node that is merely busy is
ready.
"""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.server.core.raft.types import Index
from kvnode.server.replication.replica.membership.operation.lag import (
    CHECK_INTERVAL_S,
    STUCK_CHECKS,
    CommitProgress,
    Lag,
)
from tests.support.cluster import SimulatedCluster

pytestmark = pytest.mark.slow


def test_node_without_progress_is_stuck_until_it_has_caught_up() -> None:
    lag = Lag()
    assert [lag.check(5, goal) for goal in (10, 10, 10, 10, 10)] == [False] * 4 + [True]
    assert (lag.is_stuck, lag.entries, lag.stuck_s) == (True, 5, STUCK_CHECKS * CHECK_INTERVAL_S)
    assert not lag.check(9, 10), "it is gaining but has not caught up"
    assert lag.is_stuck
    assert lag.check(10, 30)
    assert (lag.is_stuck, lag.stuck_s) == (False, 0)


def test_node_that_advances_but_falls_further_behind_is_stuck() -> None:
    lag = Lag()
    for number in range(STUCK_CHECKS + 1):
        lag.check(10 * number, 1000 + 100 * number)
    assert lag.is_stuck


@given(st.lists(st.integers(0, 10_000), min_size=2))
def test_node_that_lags_by_less_than_one_check_is_never_stuck(written: list[int]) -> None:
    """At any write rate, it has the entries that were committed at the previous check."""
    lag = Lag()
    committed = [sum(written[:end]) for end in range(len(written))]
    for position, goal in pairwise(committed):
        assert not lag.check(position, goal)


@given(st.integers(1, 10**6), st.integers(1, 100))
def test_node_that_gains_is_never_stuck(behind: int, gain: int) -> None:
    lag = Lag()
    for number in range(50):
        lag.check(number * gain, behind + number * (gain - 1))
        assert not lag.is_stuck


@pytest.mark.interpreted
def test_follower_without_entries_is_reported_by_itself_and_the_leader() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    follower = cluster.machines[2]
    cluster.until(lambda: all(m.replica.members.lag.start_index for m in cluster.machines))
    responses = leader.write(b"first")
    cluster.until(lambda: responses.calls)
    cluster.run(2 * CHECK_INTERVAL_S)
    assert not any(machine.replica.status().behind for machine in cluster.machines)

    # Heartbeats and requests arrive, entries do not.
    step = follower.replica.raft.step
    follower.replica.raft.step = (  # type: ignore[method-assign]
        lambda message: None if type(message).__name__ == "AppendEntries" else step(message)
    )
    for number in range(10):
        responses = leader.write(b"%d" % number)
        cluster.until(lambda responses=responses: responses.calls)  # type: ignore[misc]
    cluster.run((STUCK_CHECKS + 2) * CHECK_INTERVAL_S)
    status = follower.replica.status()
    assert status.behind.startswith("10 entries behind the leader, and not catching up for ")
    (reported,) = leader.events("member_stuck")
    assert (reported["member"], reported["behind"]) == (follower.name, 10)
    stuck = {m.name: m.stuck_s for m in leader.replica.status().members}
    assert stuck.pop(follower.name) >= STUCK_CHECKS * CHECK_INTERVAL_S
    assert set(stuck.values()) == {0}
    assert not cluster.machines[1].replica.status().behind

    follower.replica.raft.step = step  # type: ignore[method-assign]
    cluster.run(2 * CHECK_INTERVAL_S + 1)
    assert not follower.replica.status().behind
    assert leader.events("member_caught_up")


@pytest.mark.gate
def test_process_pause_does_not_count_as_lag() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    follower = cluster.machines[2]
    cluster.run(2 * CHECK_INTERVAL_S)
    assert follower.clock is not None
    follower.clock.pause()
    for number in range(10):
        responses = leader.write(b"%d" % number)
        cluster.until(lambda responses=responses: responses.calls)  # type: ignore[misc]
    cluster.run(20 * CHECK_INTERVAL_S)
    follower.clock.resume()
    for _ in range(100):
        cluster.run(0.1)
        assert not follower.replica.status().behind
    assert follower.replica.store.applied_index == Index(leader.replica.store.applied_index)
    assert not leader.events("member_stuck"), (
        "a silent member is reported as unreachable, not as stuck"
    )


def test_leader_reports_that_nothing_commits() -> None:
    cluster = SimulatedCluster(3).found()
    leader, followers = cluster.led_by(0), cluster.machines[1:]
    long_enough_s = (STUCK_CHECKS + 2) * CHECK_INTERVAL_S
    cluster.run(long_enough_s)
    assert not leader.replica.status().commit_stalled_s, "an idle cluster has nothing to commit"

    for follower in followers:
        follower.journal.hold = True
    leader.write(b"k")
    cluster.run(long_enough_s)
    assert leader.replica.status().commit_stalled_s >= STUCK_CHECKS * CHECK_INTERVAL_S
    assert len(leader.events("commits_stalled")) == 1

    followers[0].journal.hold = False
    followers[0].journal.release()
    cluster.run(CHECK_INTERVAL_S + 1)
    assert not leader.replica.status().commit_stalled_s


def test_leader_with_a_growing_backlog_is_not_stalled() -> None:
    commits = CommitProgress()
    for number in range(2 * STUCK_CHECKS):
        commits.check(number, 1000 * number + 1)
        assert not commits.stalled_s
