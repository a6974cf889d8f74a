"""Calls the application's callbacks, each of which may be a function or a coroutine function."""

import asyncio
import inspect
import os
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import copy_context
from importlib import import_module

from kvnode.client.concurrency import background, runtime

_Call = Callable[[asyncio.AbstractEventLoop], object]


def invoke(
    callback: Callable[..., object], *arguments: object, with_futures: bool = False
) -> Awaitable[object] | None:
    """Call a callback, and return the awaitable that must still be run, if there is one.

    A task or future runs by itself, so it is returned only with ``with_futures``.
    """
    with runtime.application_code():
        result = callback(*arguments)
    if inspect.isawaitable(result) and (with_futures or not asyncio.isfuture(result)):
        return result
    return None


async def call(
    callback: Callable[..., object], *arguments: object, with_futures: bool = False
) -> None:
    """Call a callback, and wait for its coroutine. Exceptions propagate. See ``invoke``."""
    if (pending := invoke(callback, *arguments, with_futures=with_futures)) is None:
        return
    if runtime.is_blocking():
        run_in_new_loop(pending)
    else:
        await pending


def run_in_new_loop(pending: Awaitable[object]) -> None:
    """Block until a callback's coroutine has ended."""

    async def wait() -> None:
        await pending

    def run() -> None:
        with runtime.application_code(), asyncio.Runner(loop_factory=runtime.ThreadLoop) as runner:
            runner.run(wait())

    if asyncio._get_running_loop() is None:
        run()
        return
    # The loop is the caller's, as in a notebook, or another greenlet's, so this needs a native thread.
    is_gevent = background.has_green_threads() and "gevent" in sys.modules
    pools = import_module("gevent.threadpool" if is_gevent else "concurrent.futures")
    with pools.ThreadPoolExecutor(1) as thread:
        thread.submit(copy_context().run, run).result()


class CallbackThread:
    """Calls ``on_change`` for a ``SyncKvnodeClient`` in order, and in between runs one lasting event loop.

    No loop is running during a function, which can therefore use ``asyncio.run`` or Django's ORM.
    """

    def __init__(self) -> None:
        self._queues: dict[int, _CallQueue] = {}
        """The queue of each process whose thread has started."""

    def submit(self, function: _Call) -> None:
        """Queue a call with the loop as its argument. Raise ``RuntimeError`` if no thread can start."""
        new = _CallQueue()
        if (queue := self._queues.setdefault(os.getpid(), new)) is new:
            try:
                background.start_thread(queue.serve)
            except RuntimeError:
                del self._queues[os.getpid()]
                raise
        queue.put(function)

    def close(self) -> None:
        """End the thread after the queued calls, and cancel the tasks of its loop."""
        if (queue := self._queues.pop(os.getpid(), None)) is not None:
            queue.put(None)


class _CallQueue(deque[_Call | None]):
    _arrived: Future[None] | None = None

    def put(self, function: _Call | None) -> None:
        self.append(function)
        if (arrived := self._arrived) is not None:
            with suppress(InvalidStateError):
                arrived.set_result(None)

    def serve(self) -> None:
        with asyncio.Runner(loop_factory=runtime.ThreadLoop) as runner:
            while True:
                self._arrived = runtime.running_future()
                while self:
                    if (function := self.popleft()) is None:
                        return
                    function(runner.get_loop())
                with suppress(asyncio.CancelledError, SystemExit):  # caused by a callback's task
                    runner.run(runtime.result(self._arrived))
