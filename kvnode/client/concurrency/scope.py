"""Runs a coroutine in the calling thread, with timeouts and cancellation.

The coroutine never waits for an event loop, but blocks in its ``CancelScope`` instead. Blocking functions
are looked up in their modules at each call, because gevent may patch them at any time.
"""

import _thread
import math
import os
import select
import socket
import sys
import time
from asyncio import CancelledError
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

CURRENT: Final[ContextVar[CancelScope | None]] = ContextVar("kvnode_scope", default=None)
"""The scope of the running coroutine, or None if asyncio runs it."""
_WAIT_MAX_S: Final = 3600.0


class Expired(TimeoutError):
    """One of the client's time limits has passed. A plain ``TimeoutError`` may be a signal handler's."""


class _Unwind(BaseException):
    """Carries a timeout to its block, or a signal handler's error to the caller, past all error handling."""


class CancelScope:
    """The blocking counterpart of an asyncio task. Other threads may only call ``cancel``."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._alarms: dict[Callable[[], float], float] = {}
        self._is_cancelled = False
        self._hooks: tuple[Any, Any] | None = None
        self._wake: Callable[[], None] | None = None
        # Reentrant, because a signal handler may cancel the call that it has interrupted.
        self._waking = _thread.RLock()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to its end."""
        token = CURRENT.set(self)
        self._hide_hooks()
        try:
            while work.send(None) is None:
                pass  # a bare yield waits for nothing; aiohttp has one where it closes a pool
        except StopIteration as stop:
            result: T = stop.value
            return result
        except _Unwind as unwind:
            if token.old_value is self or not isinstance(error := unwind.args[0], Exception):
                raise
            raise error from error.__cause__
        finally:
            CURRENT.reset(token)
            if token.old_value is not self:
                self._restore_hooks()
        raise AssertionError(
            "the client's coroutines must wait through kvnode.client.concurrency.runtime"
        )

    def _hide_hooks(self) -> None:
        """Hide our generators from an event loop of this thread, which would close them when it ends."""
        if any(hooks := sys.get_asyncgen_hooks()):
            self._hooks = hooks
            sys.set_asyncgen_hooks(None, None)

    def _restore_hooks(self) -> None:
        if self._hooks is not None:
            sys.set_asyncgen_hooks(*self._hooks)
        self._hooks = None

    def cancel(self) -> None:
        """Make the current or next wait raise ``CancelledError``. Does nothing in a forked child."""
        if self._process == os.getpid():
            with self._waking:
                self._is_cancelled = True
                wake, self._wake = self._wake, None
                if wake is not None:
                    with suppress(OSError):
                        wake()

    def check(self) -> None:
        """Raise ``CancelledError`` once after ``cancel``, and always in a forked child.

        Greenlets survive a fork, and must not continue the parent's work.
        """
        if self._is_cancelled or self._process != os.getpid():
            self._is_cancelled = False
            raise CancelledError

    @contextmanager
    def alarm(self, delay_s: float, callback: Callable[[], float]) -> Iterator[None]:
        """Call a function if the block still waits after a delay. It raises, or returns the next delay."""
        self._alarms[callback] = time.monotonic() + delay_s
        try:
            yield
        finally:
            del self._alarms[callback]

    @contextmanager
    def timeout(self, limit_s: float) -> Iterator[None]:
        """Raise ``Expired`` if the block still waits after ``limit_s``."""
        marker = object()

        def expire() -> float:
            raise _Unwind(marker)

        try:
            with self.alarm(limit_s, expire):
                yield
        except _Unwind as unwind:
            if unwind.args[0] is not marker:
                raise
            raise Expired from None

    def sleep(self, duration_s: float, until: Future[Any] | None = None) -> None:
        """Block for a duration, or until a future is done."""
        lock = _thread.allocate_lock()
        lock.acquire()

        def wake(*_future: object) -> None:
            with suppress(RuntimeError):  # already released
                lock.release()

        if until is not None:
            until.add_done_callback(wake)
        self._wait(lambda step_s: lock.acquire(True, step_s), wake, duration_s)

    def wait_for(
        self, sockets: Sequence[socket.socket], limit_s: float, write: bool
    ) -> socket.socket | None:
        """See ``runtime.wait_for``. Cancellation shuts one of the sockets down."""
        wake = partial(sockets[0].shutdown, socket.SHUT_RDWR)
        return self._wait(partial(first_ready, sockets, write), wake, limit_s)

    def _wait[T](self, block: Callable[[float], T], wake: Callable[[], None], left_s: float) -> T:
        """Call ``block`` until its result is true. The limit holds even if a test has frozen the clock."""
        end = time.monotonic() + left_s
        while True:
            step_s = max(0.0, min(self._run_alarms(), left_s, end - time.monotonic()))
            try:
                self._wake = wake
                self.check()
                self._restore_hooks()  # another greenlet may run such a loop meanwhile
                result = block(step_s)
            except Exception as error:  # noqa: BLE001 - only a signal handler raises one here
                raise _Unwind(error) from None
            finally:
                self._hide_hooks()
                with self._waking:
                    self._wake = None
            self.check()
            if result or (left_s := min(left_s - step_s, end - time.monotonic())) <= 0:
                return result

    def _run_alarms(self) -> float:
        """Call the alarms that are due, and return the time until the next one."""
        for callback, due in self._alarms.copy().items():
            if due <= time.monotonic():
                self._alarms[callback] = math.inf  # the callback may wait too
                self._alarms[callback] = callback() + time.monotonic()
        return min(min(self._alarms.values(), default=math.inf) - time.monotonic(), _WAIT_MAX_S)


def first_ready(
    sockets: Sequence[socket.socket], write: bool, limit_s: float
) -> socket.socket | None:
    """Block until one of the sockets is ready, and return it. Return None after ``limit_s``."""
    if not hasattr(select, "poll"):  # Windows and eventlet
        ready = select.select([] if write else sockets, sockets if write else [], sockets, limit_s)
        return next((each[0] for each in ready if each), None)
    poller, by_number = select.poll(), {sock.fileno(): sock for sock in sockets}
    for number in by_number:
        poller.register(number, select.POLLOUT if write else select.POLLIN)
    events = poller.poll(math.ceil(limit_s * 1000))
    return by_number[events[0][0]] if events else None
