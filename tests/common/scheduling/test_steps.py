"""The two functions that run one slice of work."""

from collections import deque

import pytest

from kvnode.common.scheduling.steps import UNLIMITED, Steps, drain, run_slice


def counting(done: list[int], count: int) -> Steps[str]:
    for number in range(count):
        done.append(number)
        yield
    return "result"


@pytest.mark.parametrize(
    ("steps_max", "has_time", "stride", "expected"),
    [(UNLIMITED, False, 1, 1), (UNLIMITED, False, 4, 4), (6, True, 4, 6), (3, False, 4, 3)],
)
def test_slice_ends_at_the_step_limit_or_when_time_is_up(
    steps_max: int, has_time: bool, stride: int, expected: int
) -> None:
    done: list[int] = []
    run_slice(counting(done, 10), steps_max, lambda: has_time, stride)
    assert done == list(range(expected))


@pytest.mark.parametrize(
    ("steps_max", "has_time", "expected"),
    [(UNLIMITED, False, 1), (6, True, 6), (UNLIMITED, True, 10)],
)
def test_drain_ends_at_the_step_limit_or_when_time_is_up(
    steps_max: int, has_time: bool, expected: int
) -> None:
    handled: list[int] = []
    drain(deque(range(10)), handled.append, lambda: has_time, steps_max)
    assert handled == list(range(expected))


def test_short_work_does_not_check_the_budget() -> None:
    def has_time() -> bool:
        raise AssertionError("the budget was checked")

    with pytest.raises(StopIteration, match="result"):
        run_slice(counting([], 3), UNLIMITED, has_time, 4)
    drain(deque([0]), lambda _: None, has_time)


def test_failing_item_leaves_the_others_queued() -> None:
    queue = deque([1, 0, 2])
    with pytest.raises(ZeroDivisionError):
        drain(queue, lambda number: [1 // number].clear(), lambda: True)
    assert list(queue) == [2]
