"""The blocking variants of the objects in ``handles``."""

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import wraps
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, Protocol, Self, cast

from kvnode.client.durations import Duration
from kvnode.client.handles import Holder, LockHolder, Startable
from kvnode.client.holding import Lock, Session
from kvnode.client.live_config import LiveConfig
from kvnode.client.registration import Registration

_ABOVE_ASYNC_DEF: Final = "put it directly above the async def"


class _Run(Protocol):
    def __call__[T](self, work: Coroutine[Any, Any, T], *, is_cleanup: bool = False) -> T: ...


class _Blocking(ContextDecorator):
    _run: _Run
    _asynchronous: AsyncContextDecorator

    @classmethod
    def _from(cls, handle: object, run: _Run) -> Self:
        """Take over the attributes of an asynchronous handle that has not been started."""
        blocking = cls.__new__(cls)
        vars(blocking).update(vars(handle), _run=run, _asynchronous=handle)
        return blocking

    def __call__[F: Callable[..., Any]](self, func: F) -> F:
        """Decorate a function. A coroutine function gets the behavior of ``async with``."""
        if _is_coroutine_function(func):
            return cast("F", self._around_coroutine(func))
        return cast("F", self._around_function(func))

    def _around_coroutine(self, function: Callable[..., Any]) -> Callable[..., Any]:
        decorated = self._asynchronous(function)

        @wraps(function)
        async def call(*args: Any, **kwargs: Any) -> Any:
            self._run(_nothing())  # any call prepares a client that is new, closed or forked
            result = await decorated(*args, **kwargs)
            _reject_generator(result)
            return result

        return call

    def _around_function(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Decorate a plain function. A call whose body would run only afterwards raises ``TypeError``."""
        blocking = super().__call__(function)
        wraps_coroutine = _is_coroutine_function(inspect.unwrap(function))

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            if wraps_coroutine and _is_in_event_loop():  # waiting could block the lock's holder
                raise _deferred(_ABOVE_ASYNC_DEF)
            result = blocking(*args, **kwargs)
            _reject_generator(result)
            _reject_pending(result)
            return result

        return call


def _reject_generator(result: object) -> None:
    # The result of ``contextlib.contextmanager`` has its generator in this attribute.
    generator = inspect.getattr_static(result, "gen", result)
    if isinstance(generator, GeneratorType | AsyncGeneratorType):
        raise _deferred(
            "use a with block inside the generator, or decorate the function that iterates over it"
        )


def _reject_pending(result: object) -> None:
    """Cancel a coroutine or a future, and raise ``TypeError``."""
    if isinstance(result, CoroutineType):
        result.close()
    elif isinstance(result, asyncio.Future | Future):
        result.cancel()
    if isinstance(result, Future):
        raise _deferred("decorate the function that the executor runs")
    if inspect.isawaitable(result):
        raise _deferred(_ABOVE_ASYNC_DEF)


def _deferred(remedy: str) -> TypeError:
    return TypeError(
        f"the function's body would run only after kvnode's decorator has ended; {remedy}"
    )


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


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


class _SyncHolder[S: Session](Holder[S], _Blocking):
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
