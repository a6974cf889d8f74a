"""Runs the client's background work: renewals, heartbeats, watches and releases.

All of it shares one event loop in one thread of the process, where no code of the application runs.
"""

import _thread
import asyncio
import atexit
import os
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from typing import Any, Final

from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.scope import CancelScope

Work = Callable[[], Coroutine[Any, Any, None]]
Cleanups = dict[object, Work]
"""The functions that a client calls when it is closed, in the order in which their objects started."""

_EXIT_WAIT_S: Final = 5.0
_STARTING: Final[dict[object, int]] = {}
"""The threads that have not begun to run, with the ID of their process. A fork copies no thread."""
_LOOPS: Final[dict[int, runtime.BackgroundLoop]] = {}
"""The loop of each process. A child leaves its parent's untouched."""
_LOCKS: Final[dict[int, _thread.RLock]] = {}


def start_thread(function: Callable[[], object]) -> None:
    """Call a function in a new daemon thread. Raise ``RuntimeError`` if none can start."""

    def run() -> None:
        del _STARTING[run]
        function()

    _STARTING[run] = os.getpid()
    try:
        # Thread.start would wait for the thread, which is unsafe in a fork handler or a finalizer.
        _thread.start_new_thread(run, ())
    except RuntimeError:
        del _STARTING[run]
        raise


@atexit.register
def _await_starting_threads() -> None:
    """Wait for new threads, because one that begins after the interpreter has exited can crash it."""
    deadline = time.monotonic() + _EXIT_WAIT_S
    while os.getpid() in _STARTING.values() and time.monotonic() < deadline:
        time.sleep(0.001)


def has_green_threads() -> bool:
    """Whether threads are greenlets. They are cheap, but an event loop in one is visible in all others."""
    return _thread.start_new_thread.__module__.startswith(("gevent", "eventlet"))


def _prepare_for_gevent() -> None:
    """Import what gevent's hub needs, in case gevent patches the process while the background thread runs.

    Two threads would then create their hubs concurrently. One would wait for the other's import, but that
    wait needs a hub, so it would recurse until the worker fails.
    """
    config = getattr(sys.modules.get("gevent"), "config", None)
    for setting in ("loop", "format_context"):
        getattr(config, setting, None)


def call_in_thread[T](function: Callable[[], T]) -> Future[T]:
    """Call a blocking function in a new thread, or in this one if none can start, as at exit."""
    future: Future[T] = runtime.running_future()

    def call() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - raised by the future
            future.set_exception(error)

    with suppress(RuntimeError):
        if not (has_green_threads() and runtime.is_in_background()):  # a greenlet would never run
            start_thread(call)
            return future
    call()
    return future


class ThreadJob:
    """Work in a thread of its own, without an event loop."""

    def __init__(self, work: Work) -> None:
        self.done: Future[None] = runtime.running_future()
        self._scope, self._process, self._thread = CancelScope(), os.getpid(), 0
        start_thread(lambda: self._run(work))

    def _run(self, work: Work) -> None:
        self._thread = threading.get_ident()
        try:
            with suppress(asyncio.CancelledError):
                self._scope.run(work())
        finally:
            self.done.set_result(None)

    def cancel(self) -> None:
        """Interrupt the work at its current or next wait."""
        self._scope.cancel()

    async def wait(self) -> None:
        """Wait for the end of the work, unless that would never come."""
        if self._process == os.getpid() and self._thread != threading.get_ident():
            await runtime.result(self.done)


class TaskJob:
    """Work on the running event loop, or on the given loop of another thread. See ``ThreadJob``."""

    def __init__(self, work: Work, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.done: Future[None] = runtime.running_future()
        self._loop, self._process = loop or asyncio.get_running_loop(), os.getpid()
        if loop is None:
            self._start(work)
        else:
            loop.call_soon_threadsafe(self._start, work, context=Context())

    def _start(self, work: Work) -> None:
        self._task = self._loop.create_task(work())
        self._task.add_done_callback(lambda _: self.done.set_result(None))

    def cancel(self) -> None:  # noqa: D102
        if self._process == os.getpid():
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(lambda: self._task.cancel())

    async def wait(self) -> None:  # noqa: D102
        if asyncio._get_running_loop() is self._loop:
            task = getattr(self, "_task", None)
            can_end = not runtime.is_blocking() and asyncio.current_task() is not task
        else:
            can_end = self._loop is _LOOPS.get(os.getpid())
        if can_end:
            await runtime.result(self.done)


Job = ThreadJob | TaskJob


def start_isolated(work: Work) -> Job:
    """Start work that the application's code must not delay. Tests on virtual time replace this.

    Raises:
        RuntimeError: No thread can start.
    """
    if has_green_threads() and not runtime.is_in_background():  # a greenlet would never run there
        return ThreadJob(work)
    with _LOCKS.setdefault(process := os.getpid(), _thread.RLock()):
        if process not in _LOOPS:
            _prepare_for_gevent()
            loop = runtime.BackgroundLoop()
            try:
                start_thread(loop.run_forever)
            except RuntimeError:
                loop.close()
                raise
            _LOOPS[process] = loop
    return TaskJob(work, _LOOPS[process])
