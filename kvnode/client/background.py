"""Runs the client's background work: renewals, heartbeats and watches."""

from __future__ import annotations

import _thread
import asyncio
import atexit
import os
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Protocol

from kvnode.client.runtime import poll
from kvnode.client.scope import Scope

Work = Callable[[], Coroutine[Any, Any, None]]

_EXIT_WAIT_S: Final = 5.0
_STARTING: Final[dict[ThreadJob, int]] = {}
"""The jobs whose threads have not begun to run, with the ID of their process. A fork copies no thread."""


class Job(Protocol):
    """Work that has been started."""

    def cancel(self) -> None:
        """Interrupt the work at its current or next wait."""

    async def stop(self) -> None:
        """Cancel the work, and wait for its end. If the work itself calls this, it does not wait."""


class ThreadJob:
    """A job in a daemon thread with the blocking transport, which a busy event loop cannot delay."""

    def __init__(self, work: Work) -> None:
        self._scope = Scope()
        self._thread = 0
        self._is_done = False
        _STARTING[self] = os.getpid()
        try:
            # Thread.start would wait for the thread, which is unsafe in a fork handler or a finalizer.
            _thread.start_new_thread(self._run, (work,))
        except RuntimeError:
            del _STARTING[self]
            raise

    def _run(self, work: Work) -> None:
        del _STARTING[self]
        self._thread = threading.get_ident()
        try:
            with suppress(asyncio.CancelledError):
                self._scope.run(work())
        finally:
            self._is_done = True

    def cancel(self) -> None:  # noqa: D102
        self._scope.cancel()

    async def stop(self) -> None:  # noqa: D102
        self.cancel()
        if self._thread != threading.get_ident():
            await poll(lambda: self._is_done)


@atexit.register
def _await_starting_threads() -> None:
    """Wait for new threads, because Python 3.11 can crash if one begins after the interpreter has exited."""
    deadline = time.monotonic() + _EXIT_WAIT_S
    while os.getpid() in _STARTING.values() and time.monotonic() < deadline:
        time.sleep(0.001)


class TaskJob:
    """A job on the running event loop."""

    def __init__(self, work: Work) -> None:
        self._task = asyncio.create_task(work())

    def cancel(self) -> None:  # noqa: D102
        with suppress(RuntimeError):  # the loop is closed
            self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def stop(self) -> None:  # noqa: D102
        self.cancel()
        task = self._task
        if task.get_loop() is asyncio.get_running_loop() and task is not asyncio.current_task():
            await asyncio.wait([task])


def start_isolated(work: Work) -> Job:
    """Start work that the application's code must not delay. Tests on virtual time replace this."""
    return ThreadJob(work)
