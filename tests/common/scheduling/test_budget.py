"""Time budgets and the work queue."""

import asyncio

import pytest

from kvnode.common.scheduling.budget import TimeBudget, WorkQueue
from tests.support.loops import Loop


async def begin(count: int, budget_s: float) -> list[tuple[int, int]]:
    """Start ``count`` requests together. Return (request, iteration) pairs in the order in which they
    ran.
    """
    share = TimeBudget(budget_s)
    iteration = 0
    began: list[tuple[int, int]] = []

    async def request(number: int) -> None:
        await share.wait()
        began.append((number, iteration))

    async with asyncio.TaskGroup() as group:
        for number in range(count):
            group.create_task(request(number))
        while len(began) < count:
            await asyncio.sleep(0)
            iteration += 1
    return began


async def test_one_waiter_starts_per_iteration_with_a_budget_of_zero() -> None:
    """Waiters start in arrival order; otherwise some could starve."""
    began = await begin(20, 0.0)
    assert [number for number, _ in began] == list(range(20))
    assert len({iteration for _, iteration in began}) == 20


async def test_many_waiters_start_in_one_iteration_while_there_is_time() -> None:
    """Short work is not slowed down."""
    assert len({iteration for _, iteration in await begin(20, 60.0)}) == 1


def test_minimum_number_of_items_starts_even_if_the_budget_is_overdrawn() -> None:
    loop = Loop()
    share = TimeBudget(3.0, loop, at_least=3)
    for _turn in range(2):
        left = []
        while share.has_time():
            left.append(share.left_s())
            loop.now += 2.0
        assert left == [3.0, 1.0, -1.0]
        loop.turn()


def use_up(share: TimeBudget, loop: Loop) -> float:
    """Work until the budget is used up, and return the elapsed time."""
    began = loop.now
    while share.has_time():
        loop.now += 0.25
    return loop.now - began


def test_budgets_of_one_loop_overlap_and_none_is_starved() -> None:
    loop, other = Loop(), Loop()
    shares = [TimeBudget(budget_s, loop) for budget_s in (3.0, 4.0, 3.0, 3.0)]
    for _turn in range(2):
        assert [use_up(share, loop) for share in shares] == [3.0, 1.0, 0.5, 0.5]
        loop.turn()
    assert use_up(TimeBudget(3.0, other), other) == 3.0


def test_work_queue_uses_one_budget_per_iteration_in_order() -> None:
    loop, done = Loop(), []

    def work(name: str):
        for _ in range(4):
            yield
            loop.now += 1.0
            done.append(name)

    backlog = WorkQueue(3.0, loop)
    backlog.begin(work("a"))
    backlog.begin(work("b"))
    for expected in ("aaa", "aaaabb", "aaaabbbb"):
        assert "".join(done) == expected
        loop.turn()
    assert not loop.due


def test_short_work_skips_the_queue_and_failing_work_does_not_block_it() -> None:
    loop, done = Loop(), []

    def work(slices: int, divisor: int):
        yield from [None] * slices
        done.append(6 // divisor)

    backlog = WorkQueue(0.0, loop)
    for slices, divisor in ((2, 0), (1, 2), (0, 3)):
        backlog.begin(work(slices, divisor))
    assert done == [2]
    with pytest.raises(ZeroDivisionError):
        loop.turn()
    loop.turn()
    assert done == [2, 3]
