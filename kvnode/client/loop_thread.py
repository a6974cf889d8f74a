"""An event loop in a background thread, for synchronous programs.

Each process needs its own, because threads do not survive a fork. The connections and file descriptors
that a child inherits belong to the parent, and closing them in the child would disturb the parent. The
child never closes them: the frame of the vanished thread keeps them referenced.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import Any, Final, ParamSpec, TypeVar

from kvnode.errors import LockLost

P = ParamSpec("P")
T = TypeVar("T")

STOP_S: Final = 10.0
"""The timeout for stopping the thread, which includes releasing locks."""


class LoopThread:
    """Runs coroutines for other threads."""

    def __init__(self, close: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Create the loop without starting it. ``close`` is the last coroutine that runs on it."""
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(_Workers(thread_name_prefix="kvnode client"))
        self._close = close
        self._stopped = asyncio.Event()
        self._process = os.getpid()
        # A daemon thread, so that a client that was never closed does not block the interpreter's exit.
        self._thread = threading.Thread(target=self._serve, name="kvnode client", daemon=True)

    def start(self) -> None:
        """Start the thread. Coroutines that were submitted earlier run now."""
        self._thread.start()

    def discard(self) -> None:
        """Close the loop of a thread that was never started."""
        self._loop.close()

    def stop(self) -> None:
        """Cancel all tasks and stop the thread. Idempotent; does nothing in a forked child."""
        if self._process == os.getpid() and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopped.set)
            if threading.current_thread() is not self._thread:  # a finalizer can run in that thread
                self._thread.join(STOP_S)

    @property
    def is_gone(self) -> bool:
        """Whether the loop is unusable because it was stopped or belongs to the parent of a fork."""
        return self._process != os.getpid() or self._loop.is_closed()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and wait for its result. An interrupt such as Ctrl-C cancels it."""
        future = self._submit(work)
        try:
            return future.result()
        finally:
            future.cancel()

    @contextmanager
    def hold(self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Enter and leave an asynchronous context manager, both in one task."""
        entered: Future[T] = Future()
        left = asyncio.Event()

        async def hold_open() -> None:
            async with manager as value:
                entered.set_result(value)
                await left.wait()

        def on_done(future: Future[None]) -> None:
            if future.cancelled():
                entered.cancel()
            elif not entered.done():
                entered.set_exception(future.exception())

        holding = self._submit(hold_open())
        holding.add_done_callback(on_done)
        try:
            value = entered.result()
        except BaseException:
            holding.cancel()
            raise
        try:
            yield value
        finally:
            # false in a child that was forked inside the block
            is_ours = self._process == os.getpid()
            if is_ours and not holding.done():
                self._loop.call_soon_threadsafe(left.set)
                # Garbage collection can run this in the loop's thread, which would wait for itself.
                if threading.current_thread() is not self._thread:
                    wait([holding])
        if is_ours:
            if holding.cancelled():
                raise LockLost("the client was closed within the block")
            holding.result()

    def _submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        if threading.current_thread() is self._thread:
            work.close()
            raise RuntimeError(
                "a callback cannot call the client synchronously; use another thread"
            )
        if self.is_gone:  # the call would block forever
            work.close()
            raise RuntimeError(
                "the client was closed or the process has forked; start the operation again"
            )
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def _serve(self) -> None:
        try:
            self._loop.run_until_complete(self._until_stopped())
        finally:
            self._loop.close()

    async def _until_stopped(self) -> None:
        await self._stopped.wait()
        await _cancel_others()
        try:
            await self._close()
        finally:
            await _cancel_others()  # tasks that were submitted meanwhile
            await self._loop.shutdown_asyncgens()


class _Workers(ThreadPoolExecutor):
    """The loop's executor for DNS lookups and file reads, which also works during interpreter shutdown.

    Locks are released at that point, but threads can no longer be started.
    """

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Call a function in a worker thread, or in this thread if none can be started."""
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError:
            done: Future[T] = Future()
            try:
                done.set_result(fn(*args, **kwargs))
            except Exception as error:  # noqa: BLE001 - passed to the future
                done.set_exception(error)
            return done


async def _cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
