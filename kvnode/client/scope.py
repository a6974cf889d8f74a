"""Runs a coroutine in the calling thread, with timeouts and cancellation.

The coroutine never suspends. Where it would wait for the event loop, it blocks in its ``Scope`` instead.
Blocking functions are looked up in their modules at each call, because gevent may patch them at any time.
"""

from __future__ import annotations

import _thread
import math
import os
import select
import socket
import sys
import time
from asyncio import CancelledError
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, TypeVar

T = TypeVar("T")

CURRENT: Final[ContextVar[Scope | None]] = ContextVar("kvnode_scope", default=None)
"""The scope of the running coroutine, or None if asyncio runs it."""
_WAIT_MAX_S: Final = 3600.0


class Expired(TimeoutError):
    """The limit of ``Scope.timeout`` has passed. A plain ``TimeoutError`` may be a signal handler's."""


class _Unwind(BaseException):
    """Propagates to the timeout that raised it, past the error handling of the code in between."""


class Scope:
    """The blocking counterpart of an asyncio task. Other threads may only call ``cancel``."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._alarms: dict[Callable[[], float], float] = {}
        self._is_cancelled = False
        self._wake: Callable[[], None] | None = None
        # Reentrant, because a signal handler may cancel the call that it has interrupted.
        self._waking = _thread.RLock()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to its end."""
        token, hooks = CURRENT.set(self), sys.get_asyncgen_hooks()
        if any(hooks):  # otherwise this thread's event loop would close our generators when it ends
            sys.set_asyncgen_hooks(None, None)
        try:
            work.send(None)
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            CURRENT.reset(token)
            if any(hooks):
                sys.set_asyncgen_hooks(*hooks)
        raise AssertionError("the client's coroutines must wait through kvnode.client.runtime")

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

    def sleep(self, duration_s: float) -> None:
        """Block for a duration."""
        lock = _thread.allocate_lock()
        lock.acquire()
        with suppress(Expired), self.timeout(duration_s):
            self._wait(lambda limit_s: lock.acquire(True, limit_s), lock.release)

    def wait_for(self, sock: socket.socket, *, write: bool = False) -> None:
        """Block until a socket is readable, or with ``write`` writable. Cancellation shuts it down."""
        self._wait(
            lambda limit_s: _is_ready(sock, write, limit_s), lambda: sock.shutdown(socket.SHUT_RDWR)
        )

    def _wait(self, block: Callable[[float], bool], wake: Callable[[], None]) -> None:
        is_ready = False
        while not is_ready:
            limit_s = self._run_alarms()
            try:
                self._wake = wake
                self.check()
                is_ready = block(limit_s)
            finally:
                with self._waking:
                    self._wake = None
            self.check()

    def _run_alarms(self) -> float:
        """Call the alarms that are due, and return the time until the next one."""
        for callback, due in self._alarms.copy().items():
            if due <= time.monotonic():
                self._alarms[callback] = math.inf  # the callback may wait too
                self._alarms[callback] = callback() + time.monotonic()
        left_s = min(self._alarms.values(), default=math.inf) - time.monotonic()
        return min(max(left_s, 0.0), _WAIT_MAX_S)


def current_scope() -> Scope:
    """Return the scope of code that never runs under asyncio."""
    scope = CURRENT.get()
    assert scope is not None, "blocking I/O requires a scope"
    return scope


def _is_ready(sock: socket.socket, write: bool, limit_s: float) -> bool:
    if not hasattr(select, "poll"):  # Windows and eventlet
        return any(select.select([] if write else [sock], [sock] if write else [], [sock], limit_s))
    poller = select.poll()
    poller.register(sock, select.POLLOUT if write else select.POLLIN)
    return bool(poller.poll(math.ceil(limit_s * 1000)))
