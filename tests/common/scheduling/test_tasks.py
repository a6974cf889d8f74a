"""The failure of a background task is reported when it happens."""

import asyncio

from kvnode.server.agent.tasks.background import background
from tests.support.waiting import until


async def test_failure_is_reported_while_the_task_is_still_owned() -> None:
    reports = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: reports.append(context))
    error = ValueError("a bug")

    async def fail() -> None:
        raise error

    async with (
        background(asyncio.sleep(0), "finishing"),
        background(asyncio.sleep(1000), "cancelled"),
        background(fail(), "catalog entry"),
    ):
        await until(lambda: reports)
    assert [(each["message"], each["exception"]) for each in reports] == [
        ("catalog entry failed", error)
    ]
