"""The objects that ``lock``, ``session``, ``service`` and ``live_config`` return.

Each is a context manager and a decorator, has methods for use without a block, and can be used again after it
has ended. The base classes hold the logic, which ``sync_handles`` shares.
"""

import asyncio
import copy
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AsyncContextDecorator, suppress
from types import TracebackType
from typing import Any, Self

from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.background import Cleanups, ThreadJob, Work
from kvnode.client.durations import Duration, limit_seconds
from kvnode.client.holding import Holding, Lock, LockBusy, Session
from kvnode.client.live_config import LiveConfig
from kvnode.client.registration import Registration
from kvnode.errors import BadRequest, LockLost


class Startable:
    """An object that works in the background between its start and its end."""

    do_not_call_in_templates = True  # Django would otherwise call it, because it is a decorator
    _end: Work | None = None
    _is_started = False

    def _bind(self, cleanups: Cleanups, begin: Callable[[Any], Awaitable[Work]]) -> Self:
        """Complete the object. ``begin`` starts its work, and returns the function that ends it."""
        self._cleanups, self._begin = cleanups, begin
        return self

    def _recreate_cm(self) -> Self:
        return copy.copy(self)  # each call of a decorated function has its own

    async def _start(self, *, ends_with_client: bool = True) -> Self:
        if self._is_started:
            raise BadRequest("this object is already started; close it first")
        self._is_started = True
        try:
            self._end = await self._begin(self)
        except BaseException:
            self._is_started = False
            raise
        if ends_with_client:
            self._cleanups[id(self)] = self._close
        return self

    async def _close(self) -> None:
        end, self._end = self._end, None
        if end is not None:
            self._cleanups.pop(id(self), None)
            try:
                await end()
            finally:
                self._is_started = False


class Holder[S: Session]:
    """Tracks the acquisitions of a lock or session by the task or thread that made each."""

    def __init__(
        self, cleanups: Cleanups, begin: Callable[[float | None], Awaitable[Holding[S]]]
    ) -> None:
        """``begin`` acquires within the given time, or with None within the default time."""
        self._cleanups, self._begin = cleanups, begin
        self._holdings: dict[object, Holding[S]] = {}

    @property
    def session_id(self) -> str:
        """The ID of the session."""
        return self._held().session_id

    @property
    def lost(self) -> str:
        """The reason why the lock or session is not held. Empty while it is held."""
        holding = self._holdings.get(self._owner())
        return "it has not been acquired" if holding is None else holding.value.lost

    def check(self) -> None:
        """Raise ``LockLost`` unless it is still held."""
        self._held().check()

    def _recreate_cm(self) -> Self:
        fresh = copy.copy(self)  # each call of a decorated function has its own
        fresh._holdings = {}
        return fresh

    def _owner(self) -> object:
        """Return the only owner, for which any task or thread may act, or else the caller."""
        owners = list(self._holdings)
        return owners[0] if len(owners) == 1 else runtime.caller()

    def _held(self) -> S:
        if (holding := self._holdings.get(self._owner())) is None:
            raise LockLost("it has not been acquired")
        return holding.value

    async def _take(self, wait_s: float | None, *, ends_with_client: bool = True) -> Holding[S]:
        caller = runtime.caller()
        if (earlier := self._holdings.get(caller)) is not None:
            if earlier.is_inherited or (earlier.value.lost and earlier.finalizer is None):
                await self._give_up()
            elif wait_s == 0:
                raise LockBusy("the caller already holds the lock")
            else:
                raise BadRequest("this lock or session is not reentrant; release it first")
        holding = self._holdings[caller] = await self._begin(wait_s)
        if ends_with_client:
            self._cleanups[holding] = holding.abandon
        return holding

    async def _enter(self) -> Holding[S]:
        holding = await self._take(None, ends_with_client=runtime.is_blocking())
        holding.finalizer = weakref.finalize(self, ThreadJob, holding.abandon)
        holding.finalizer.atexit = False
        return holding

    async def _give_up(self, *, check: bool = False) -> None:
        """End the caller's acquisition, if there is one. ``check`` raises ``LockLost`` if it was lost."""
        if (holding := self._holdings.pop(self._owner(), None)) is not None:
            try:
                reason = await holding.end()
            finally:
                self._cleanups.pop(holding, None)
            if reason and check:
                raise LockLost(reason)


class LockHolder(Holder[Lock]):
    """A ``Holder`` with the attributes of a ``Lock``."""

    @property
    def key(self) -> str:
        """The key that the session holds."""
        return self._held().key

    @property
    def index(self) -> int:
        """The fencing token of the current acquisition."""
        return self._held().index

    async def _acquire(self, blocking: bool, limit: Duration | None) -> bool:
        wait_s = None if limit is None else limit_seconds("timeout", None if limit == -1 else limit)
        with suppress(LockBusy):
            await self._take(wait_s if blocking else 0)
            return True
        return False

    async def _release(self) -> None:
        self._held()
        await self._give_up(check=True)


class _AsyncStartable(Startable, AsyncContextDecorator):
    async def start(self) -> Self:
        """Start without a block, and return this object."""
        return await self._start()

    async def close(self) -> None:
        """Stop the background work. Idempotent; closing the client also does this after ``start``."""
        await self._close()

    async def __aenter__(self) -> Self:
        return await self._start(ends_with_client=False)

    async def __aexit__(self, *_error: object) -> None:
        await self._close()


class _AsyncHolder[S: Session](Holder[S], AsyncContextDecorator):
    async def __aenter__(self) -> S:
        holding = await self._enter()
        holding.block = await asyncio.timeout(None).__aenter__()
        return holding.value

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        holding = self._holdings.get(self._owner())
        if holding is not None and holding.block is not None:
            try:
                await holding.block.__aexit__(kind, error, trace)
            except TimeoutError:  # the loss has cancelled the block
                error = None
        await self._give_up(check=error is None)


class LiveConfigHandle(LiveConfig, _AsyncStartable):
    """A ``LiveConfig`` that follows its prefix once it is started."""


class ServiceHandle(Registration, _AsyncStartable):
    """A ``Registration`` that takes effect once it is started."""


class SessionHandle(_AsyncHolder[Session]):
    """A session that is created when it is started."""

    async def start(self) -> Self:
        """Create the session without a block, and return this object."""
        await self._take(None)
        return self

    async def close(self) -> None:
        """Destroy the session. Idempotent; closing the client also does this after ``start``."""
        await self._give_up()


class LockHandle(LockHolder, _AsyncHolder[Lock]):
    """A lock that can be acquired repeatedly. Tasks can share it, but it is not reentrant."""

    async def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:  # noqa: ASYNC109
        """Acquire the lock, or return False if it stays taken. A later loss does not cancel the caller.

        Args:
            blocking: Whether to wait for the lock.
            timeout: How long to wait. Defaults to the lock's ``wait_s``.
        """
        return await self._acquire(blocking, timeout)

    async def release(self) -> None:
        """Release the lock, and raise ``LockLost`` if it was not held until now."""
        await self._release()
