"""The limit on concurrent probes, and how it treats hanging ones."""

import asyncio

import pytest

from kvnode.server.agent.checks import slots
from kvnode.server.agent.checks.slots import ProbeSlots
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_hanging_probes_neither_exceed_the_limit_nor_block_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(slots, "QUICK_S", 0.01)
    pool, running, peak = ProbeSlots(4), 0, 0

    async def hang() -> None:
        nonlocal running, peak
        running += 1
        peak = max(peak, running)
        try:
            await asyncio.Future()
        finally:
            running -= 1

    async def respond() -> str:
        return "ok"

    hanging = [asyncio.create_task(pool.run(hang, is_slow=False)) for _ in range(5)]
    await until(lambda: pool.waiting == 2)
    assert await pool.run(respond, is_slow=False) == "ok"
    assert (running, peak) == (3, 4)

    monkeypatch.setattr(slots, "LONG_S", 3600)
    await asyncio.sleep(1)
    assert not any(task.done() for task in hanging)
    monkeypatch.setattr(slots, "LONG_S", 0)
    await until(lambda: not pool.waiting)
    assert [task.done() for task in hanging] == [True, True, False, False, False]
    for task in hanging:
        task.cancel()
    results = await asyncio.gather(*hanging, return_exceptions=True)
    assert [type(result) for result in results[:2]] == [TimeoutError] * 2
