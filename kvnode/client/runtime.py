"""The waits of the client's coroutines, which work both under asyncio and in a blocking ``Scope``."""

from __future__ import annotations

import asyncio
import math
import os
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

from kvnode.client.scope import CURRENT


def is_blocking() -> bool:
    """Whether the running coroutine has no event loop."""
    return CURRENT.get() is not None


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop of the running coroutine, if it has one."""
    return None if is_blocking() else asyncio.get_running_loop()


def caller() -> object:
    """Identify the running task, or else the thread or greenlet."""
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()


async def sleep(duration_s: float) -> None:
    """Wait for a duration."""
    if (scope := CURRENT.get()) is None:
        await asyncio.sleep(duration_s)
    else:
        scope.sleep(duration_s)


@asynccontextmanager
async def timeout(limit_s: float) -> AsyncIterator[None]:
    """Raise ``TimeoutError`` if the block takes longer than ``limit_s``, which can be infinite."""
    if (scope := CURRENT.get()) is None:
        async with asyncio.timeout(None if limit_s == math.inf else limit_s):
            yield
    else:
        with scope.timeout(limit_s):
            yield


async def poll(condition: Callable[[], bool]) -> None:
    """Wait for a condition that another task, thread, greenlet or process is about to fulfill."""
    pause_s = 0.0005
    while not condition():
        await sleep(pause_s)
        pause_s = min(pause_s * 1.5, 0.05)


async def read_file(read: Callable[[], bytes]) -> bytes:
    """Call a function that reads a file, without blocking an event loop."""
    return read() if is_blocking() else await asyncio.to_thread(read)


@contextmanager
def application_code() -> Iterator[None]:
    """Hide the scope from a callback, which may start asyncio tasks that would inherit it."""
    token = CURRENT.set(None)
    try:
        yield
    finally:
        CURRENT.reset(token)


class OneAtATime:
    """Keeps concurrent callers from duplicating a request, such as a login.

    Each event loop and each process has its own queue, so that neither a blocked loop nor a fork leaves the
    other callers waiting.
    """

    def __init__(self) -> None:
        self._holders: dict[object, object] = {}

    async def __aenter__(self) -> None:
        queue, ticket = (os.getpid(), running_loop()), object()
        await poll(lambda: self._holders.setdefault(queue, ticket) is ticket)

    async def __aexit__(self, *_error: object) -> None:
        self._holders.pop((os.getpid(), running_loop()), None)
