"""The waits of the client's coroutines, which work under asyncio and in a blocking ``CancelScope``."""

import asyncio
import logging
import math
import os
import selectors
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any, Final

from kvnode.client.concurrency.scope import CURRENT, Expired, first_ready

LOG: Final = logging.getLogger("kvnode.client")


class _Selector(selectors.DefaultSelector):
    """Ignores a forked child that finalizes its copy, because both processes share the state of epoll."""

    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return (
            super().unregister(fileobj) if self._process == os.getpid() else self.get_key(fileobj)
        )


class ThreadLoop(asyncio.SelectorEventLoop):
    """The event loop of one of the client's threads."""

    time = staticmethod(time.monotonic)  # a test that freezes the clock must not stop the timers

    def __init__(self) -> None:
        super().__init__(_Selector())


class BackgroundLoop(ThreadLoop):
    """The loop of the background work, which needs neither aiohttp nor a thread pool."""


def is_in_background() -> bool:
    """Whether this is the thread of the ``BackgroundLoop``."""
    return isinstance(asyncio._get_running_loop(), BackgroundLoop)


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


def check_cancelled() -> None:
    """Raise ``CancelledError`` if a blocking call was cancelled since its last wait."""
    if (scope := CURRENT.get()) is not None:
        scope.check()


@asynccontextmanager
async def timeout(limit_s: float) -> AsyncIterator[None]:
    """Raise ``Expired`` if the block takes longer than ``limit_s``, which can be infinite."""
    if (scope := CURRENT.get()) is not None:
        with scope.timeout(limit_s):
            yield
        return
    limit = asyncio.timeout(None if limit_s == math.inf else limit_s)
    try:
        async with limit:
            yield
    except TimeoutError:
        if limit.expired():
            raise Expired from None
        raise


def running_future() -> Future[Any]:
    """Return a future that any thread can complete, and that a cancelled waiter does not cancel."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


async def result[T](future: Future[T]) -> T:
    """Wait for a ``running_future``."""
    if (scope := CURRENT.get()) is None:
        return await asyncio.wrap_future(future)
    scope.sleep(math.inf, future)
    return future.result()


async def wait_for(
    sockets: Sequence[socket.socket], limit_s: float, *, write: bool
) -> socket.socket | None:
    """Return the first socket that is readable, or with ``write`` writable. None after ``limit_s``."""
    if (scope := CURRENT.get()) is not None:
        return scope.wait_for(sockets, limit_s, write)
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[socket.socket | None] = loop.create_future()

    def finish(sock: socket.socket | None) -> None:
        if not ready.done():
            ready.set_result(sock)

    add = loop.add_writer if write else loop.add_reader
    with ExitStack() as cleanup:
        cleanup.callback(loop.call_later(min(limit_s, 1e9), finish, None).cancel)
        try:
            for sock in sockets:
                add(sock.fileno(), finish, sock)
                cleanup.callback(loop.remove_writer if write else loop.remove_reader, sock.fileno())
        except NotImplementedError:  # Windows' default loop
            await poll(lambda: ready.done() or bool(first_ready(sockets, write, 0)))
            return first_ready(sockets, write, 0)
        return await ready


async def poll(condition: Callable[[], bool]) -> None:
    """Wait for a condition that another task, thread, greenlet or process is about to fulfill."""
    pause_s = 0.0005
    while not condition():
        await sleep(pause_s)
        pause_s = min(pause_s * 1.5, 0.05)


async def read_file(read: Callable[[], bytes]) -> bytes:
    """Call a function that reads a file, without blocking the application's event loop."""
    return read() if is_blocking() or is_in_background() else await asyncio.to_thread(read)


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
