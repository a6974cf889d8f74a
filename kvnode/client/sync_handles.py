"""The blocking variants of the objects in ``handles``."""

from __future__ import annotations

from collections.abc import Coroutine
from contextlib import ContextDecorator
from typing import Any, Protocol, Self, TypeVar

from kvnode.client.durations import Duration
from kvnode.client.handles import Holder, LockHolder, Startable
from kvnode.client.holding import Lock, Session
from kvnode.client.live_config import LiveConfig
from kvnode.client.registration import Registration

S = TypeVar("S", bound=Session)
T = TypeVar("T")


class _Run(Protocol):
    def __call__(self, work: Coroutine[Any, Any, T], *, is_cleanup: bool = False) -> T: ...


class _Blocking(ContextDecorator):
    _run: _Run

    @classmethod
    def _from(cls, handle: object, run: _Run) -> Self:
        """Take over the attributes of an asynchronous handle that has not been started."""
        blocking = cls.__new__(cls)
        vars(blocking).update(vars(handle), _run=run)
        return blocking


class _SyncStartable(Startable, _Blocking):
    def start(self) -> Self:
        """Start without a block, and return this object."""
        return self._run(self._start())

    def close(self) -> None:
        """Stop the background work. Idempotent; closing the client also does this."""
        self._run(self._close(), is_cleanup=True)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_error: object) -> None:
        self.close()


class _SyncHolder(Holder[S], _Blocking):
    def __enter__(self) -> S:
        return self._run(self._enter()).value

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        self._run(self._give_up(check=kind is None), is_cleanup=True)


class SyncLiveConfigHandle(LiveConfig, _SyncStartable):
    """A blocking ``LiveConfigHandle``."""


class SyncServiceHandle(Registration, _SyncStartable):
    """A blocking ``ServiceHandle``."""


class SyncSessionHandle(_SyncHolder[Session]):
    """A blocking ``SessionHandle``."""

    def start(self) -> Self:
        """Create the session without a block, and return this object."""
        self._run(self._take(None))
        return self

    def close(self) -> None:
        """Destroy the session. Idempotent; closing the client also does this."""
        self._run(self._give_up(), is_cleanup=True)


class SyncLockHandle(LockHolder, _SyncHolder[Lock]):
    """A blocking ``LockHandle``. Threads can share it, but it is not reentrant."""

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Acquire the lock, or return False if it stays taken.

        Args:
            blocking: Whether to wait for the lock.
            timeout: How long to wait. Defaults to the lock's ``wait_s``.
        """
        return self._run(self._acquire(blocking, timeout))

    def release(self) -> None:
        """Release the lock, and raise ``LockLost`` if it was not held until now."""
        self._run(self._release(), is_cleanup=True)
