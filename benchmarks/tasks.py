"""Runs load generators that consist of many asyncio tasks."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any

from benchmarks.processes import HarnessError


def run_tasks[T](
    main: Coroutine[Any, Any, T],
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> T:
    """Run ``main`` in a new event loop and return its result.

    Raises:
        HarnessError: A request in a task group failed. Only the first failure is reported.
    """
    try:
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            return runner.run(main)
    except ExceptionGroup as group:
        _, unexpected = group.split((HarnessError, OSError))
        if unexpected:
            raise
        raise HarnessError(str(group.exceptions[0])) from group


async def sleep_until(moment: float) -> None:
    """Sleep until `time.perf_counter` reaches ``moment``."""
    await asyncio.sleep(max(0.0, moment - time.perf_counter()))
