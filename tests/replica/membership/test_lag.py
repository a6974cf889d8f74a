"""A node that is behind and gets no nearer says so, and is not ready; one that is only busy is."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from kvnode.raft.types import Index
from kvnode.replica.membership.lag import LOOK_S, LOOKS, Lag
from tests.replica.harness import Cluster, patches_classes


def test_who_does_not_move_is_stuck_until_it_has_caught_up() -> None:
    lag = Lag()
    assert [lag.look(5, goal) for goal in (10, 10, 10, 10, 10)] == [False] * 4 + [True]
    assert (lag.is_stuck, lag.entries, lag.stuck_s) == (True, 5, LOOKS * LOOK_S)
    assert not lag.look(9, 10), "it gains, and is not there yet"
    assert lag.is_stuck
    assert lag.look(10, 30)
    assert (lag.is_stuck, lag.stuck_s) == (False, 0)


def test_who_loses_ground_while_it_moves_is_stuck() -> None:
    lag = Lag()
    for number in range(LOOKS + 1):
        lag.look(10 * number, 1000 + 100 * number)
    assert lag.is_stuck


@given(st.lists(st.integers(0, 10_000), min_size=2))
def test_who_is_late_by_less_than_a_look_is_never_stuck(written: list[int]) -> None:
    """However much is written: it has what was committed at the last look."""
    lag = Lag()
    committed = [sum(written[:end]) for end in range(len(written))]
    for position, goal in pairwise(committed):
        assert not lag.look(position, goal)


@given(st.integers(1, 10**6), st.integers(1, 100))
def test_who_gains_is_never_stuck(behind: int, gain: int) -> None:
    lag = Lag()
    for number in range(50):
        lag.look(number * gain, behind + number * (gain - 1))
        assert not lag.is_stuck


@patches_classes
def test_a_follower_that_entries_do_not_reach_says_so_and_so_does_the_leader() -> None:
    cluster = Cluster(3).found()
    leader = cluster.led_by(0)
    follower = cluster.machines[2]
    cluster.until(lambda: all(m.replica.lag.start_index for m in cluster.machines))
    answers = leader.write(b"first")
    cluster.until(lambda: answers.calls)
    cluster.run(2 * LOOK_S)
    assert not any(machine.replica.status().behind for machine in cluster.machines)

    # Heartbeats and requests arrive, entries do not.
    step = follower.replica.raft.step
    follower.replica.raft.step = (  # type: ignore[method-assign]
        lambda message: None if type(message).__name__ == "AppendEntries" else step(message)
    )
    for number in range(10):
        answers = leader.write(b"%d" % number)
        cluster.until(lambda answers=answers: answers.calls)  # type: ignore[misc]
    cluster.run((LOOKS + 2) * LOOK_S)
    status = follower.replica.status()
    assert status.behind.startswith("10 entries behind the leader, and not catching up for ")
    (told,) = leader.events("member_stuck")
    assert (told["member"], told["behind"]) == (follower.name, 10)
    stuck = {m.name: m.stuck_s for m in leader.replica.status().members}
    assert stuck.pop(follower.name) >= LOOKS * LOOK_S
    assert set(stuck.values()) == {0}
    assert not cluster.machines[1].replica.status().behind

    follower.replica.raft.step = step  # type: ignore[method-assign]
    cluster.run(2 * LOOK_S + 1)
    assert not follower.replica.status().behind
    assert leader.events("member_caught_up")


def test_a_pause_of_the_process_is_no_time_behind() -> None:
    cluster = Cluster(3).found()
    leader = cluster.led_by(0)
    follower = cluster.machines[2]
    cluster.run(2 * LOOK_S)
    assert follower.clock is not None
    follower.clock.pause()
    for number in range(10):
        answers = leader.write(b"%d" % number)
        cluster.until(lambda answers=answers: answers.calls)  # type: ignore[misc]
    cluster.run(20 * LOOK_S)
    follower.clock.resume()
    for _ in range(100):
        cluster.run(0.1)
        assert not follower.replica.status().behind
    assert follower.replica.store.applied_index == Index(leader.replica.store.applied_index)
    assert not leader.events("member_stuck"), (
        "whoever is not heard is unreachable, which is told elsewhere"
    )
