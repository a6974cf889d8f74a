"""Blocks SIGTERM, SIGINT and SIGHUP until a starting node can handle them.

A node spends half a second on imports before its event loop handles signals, and does so again when it
re-executes itself. An unblocked signal during that time would kill the process in the middle of
startup. If the process is PID 1 of a container, the signal would be lost instead, because the kernel
delivers only handled signals to it (pid_namespaces(7)). The signal mask and pending signals survive
exec (execve(2)).
"""

import signal
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_HELD: Final = (*STOP_SIGNALS, signal.SIGHUP)


def hold() -> None:
    """Block the signals in this thread and in the threads that it starts."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _HELD)


def take() -> None:
    """Unblock the signals, delivering any pending one. Call this in the main thread once handlers exist."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _HELD)


@contextmanager
def held(numbers: Iterable[int] = _HELD) -> Iterator[None]:
    """Block the signals, and restore the previous mask on exit."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
