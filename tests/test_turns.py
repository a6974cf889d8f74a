"""Requests with long bodies share the turns of the loop with everybody else."""

from __future__ import annotations

import asyncio

from kvnode.turns import Share


async def begin(count: int, turn_s: float) -> list[tuple[int, int]]:
    """Let ``count`` requests come together; return them as they began, each with its turn."""
    share = Share(turn_s)
    turn = 0
    began: list[tuple[int, int]] = []

    async def request(number: int) -> None:
        await share.wait()
        began.append((number, turn))

    async with asyncio.TaskGroup() as group:
        for number in range(count):
            group.create_task(request(number))
        while len(began) < count:
            await asyncio.sleep(0)
            turn += 1
    return began


async def test_one_begins_in_each_turn_however_long_it_takes() -> None:
    """In the order in which they came; else the last ones would wait for ever."""
    began = await begin(20, 0.0)
    assert [number for number, _ in began] == list(range(20))
    assert len({turn for _, turn in began}) == 20


async def test_many_begin_in_one_turn_while_there_is_time() -> None:
    """Short work is not slowed down."""
    assert len({turn for _, turn in await begin(20, 60.0)}) == 1


async def test_some_begin_however_late_it_is_and_learn_what_is_left() -> None:
    now = 0.0
    share = Share(3.0, at_least=3, clock=lambda: now)
    for _turn in range(2):
        left = []
        while share.has_time():
            left.append(share.left_s())
            now += 2.0
        assert left == [3.0, 1.0, -1.0]
        await asyncio.sleep(0)
