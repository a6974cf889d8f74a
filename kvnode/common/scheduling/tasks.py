"""Starts and cancels asyncio tasks."""

import asyncio
from collections.abc import AsyncIterator, Collection, Coroutine
from contextlib import asynccontextmanager
from typing import Any

Work = Coroutine[Any, Any, Any]
Tasks = list[asyncio.Task[Any]]


def spawn(work: Work, name: str) -> asyncio.Task[Any]:
    """Start a task whose result nobody awaits. The caller must keep a reference to it.

    Its exception reaches the loop's handler immediately. asyncio would report it only when the task is
    freed, and not at all after ``cancel_all``.
    """
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(_report_failure)
    return task


def _report_failure(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        context = {"message": f"{task.get_name()} failed", "exception": error, "task": task}
        task.get_loop().call_exception_handler(context)


async def cancel_all(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait for them, without raising their errors."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def running(*work: Work) -> AsyncIterator[Tasks]:
    """Run each coroutine in a task, and cancel the tasks at the end of the block."""
    tasks = [asyncio.create_task(each) for each in work]
    try:
        yield tasks
    finally:
        await cancel_all(tasks)


@asynccontextmanager
async def racing(*work: Work, timeout_s: float | None = None) -> AsyncIterator[Tasks]:
    """Like ``running``, but enter the block only when a task is done or the timeout has passed."""
    async with running(*work) as tasks:
        await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        yield tasks
