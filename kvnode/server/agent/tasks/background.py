"""Runs a background task for the lifetime of a block."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from kvnode.common.scheduling.tasks import spawn


@asynccontextmanager
async def background(work: Coroutine[Any, Any, None], name: str) -> AsyncIterator[None]:
    """Run ``work`` as a task. When the block exits, cancel the task and wait for it."""
    task = spawn(work, name=name)
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
