"""The blocking variants of the objects in ``handles``."""

from __future__ import annotations

import asyncio
import inspect
import warnings
from collections.abc import Callable, Coroutine
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import wraps
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Protocol, Self, TypeVar, cast

from kvnode.client.durations import Duration
from kvnode.client.handles import Holder, LockHolder, Startable
from kvnode.client.holding import Lock, Session
from kvnode.client.live_config import LiveConfig
from kvnode.client.registration import Registration

S = TypeVar("S", bound=Session)
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


class _Run(Protocol):
    def __call__(self, work: Coroutine[Any, Any, T], *, is_cleanup: bool = False) -> T: ...


class _Blocking(ContextDecorator):
    _run: _Run
    _asynchronous: AsyncContextDecorator

    @classmethod
    def _from(cls, handle: object, run: _Run) -> Self:
        """Take over the attributes of an asynchronous handle that has not been started."""
        blocking = cls.__new__(cls)
        vars(blocking).update(vars(handle), _run=run, _asynchronous=handle)
        return blocking

    def __call__(self, func: F) -> F:
        """Decorate a function. A coroutine function gets the behavior of ``async with``."""
        if _is_coroutine_function(func):
            return cast("F", self._around_coroutine(func))
        return cast("F", self._around_function(func))

    def _around_coroutine(self, function: Callable[..., Any]) -> Callable[..., Any]:
        decorated = self._asynchronous(function)

        @wraps(function)
        async def call(*args: Any, **kwargs: Any) -> Any:
            self._run(_nothing())  # any call prepares a client that is new, closed or forked
            return await decorated(*args, **kwargs)

        return call

    def _around_function(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Decorate a plain function, which may be another decorator's wrapper of a coroutine function.

        While an event loop runs, such a wrapper counts as a coroutine function, because a blocking wait could
        stop the lock's holder. Without ``functools.wraps``, only the result of its first call reveals it.
        """
        blocking = super().__call__(function)
        wrapped = inspect.unwrap(function, stop=_is_coroutine_function)
        returns_coroutines = _is_coroutine_function(wrapped)

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            nonlocal returns_coroutines
            if returns_coroutines and asyncio._get_running_loop() is not None:
                return self._around_coroutine(function)(*args, **kwargs)
            result = blocking(*args, **kwargs)
            if isinstance(result, CoroutineType):
                returns_coroutines = True
                return self._around_coroutine(lambda: result)()
            if isinstance(result, GeneratorType | AsyncGeneratorType):
                message = (
                    f"the body of {result.__qualname__} runs only after kvnode's decorator has ended; "
                    "decorate the function that iterates over it"
                )
                warnings.warn(message, RuntimeWarning, stacklevel=2)
            return result

        return call


def _is_coroutine_function(function: Callable[..., Any]) -> bool:
    return any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))


async def _nothing() -> None:
    pass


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
