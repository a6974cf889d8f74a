"""Acquires, keeps and releases sessions and locks.

While one is held, a thread renews its session and another watches it, so that the application's code cannot
delay either. The threads may still be late, as in a paused process, so whether it is held follows from the
lease's deadline. A waiter needs no thread: it renews between its attempts, and replaces an expired session.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import socket
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import Any, Final, Generic, TypeVar

from kvnode.client import background, runtime
from kvnode.client.durations import Duration, limit_seconds, positive_seconds, seconds
from kvnode.client.keys import Keys
from kvnode.client.locks import (
    LOCK_DELAY_PAUSE_S,
    WAIT_S,
    Held,
    Lease,
    lock_key,
    make_lock,
)
from kvnode.client.results import Answer
from kvnode.client.watching import watch
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    LockLost,
    NotNow,
    RemoteProtocolError,
    Timeout,
    TookEffect,
)

CLEAN_UP_S: Final = 5.0
"""The timeout for releasing a lock or destroying a session. After it, the session's TTL cleans up."""
_LOG: Final = logging.getLogger("kvnode.client")


class LockBusy(Timeout):
    """Another session held the lock for the whole wait time."""

    took_effect: TookEffect = "no"


class Session:
    """A session that this process holds. Its attributes and ``check`` are safe to use from any thread."""

    def __init__(self, session_id: str) -> None:
        """Wrap a session that has just been created."""
        self.session_id = session_id
        """The ID to pass as ``acquire`` or ``release`` to ``put``, and to transactions."""
        self._lost = ""
        self._valid_until = math.inf
        self._process = os.getpid()

    @property
    def lost(self) -> str:
        """The reason why the session or lock is no longer held. Empty while it is held."""
        if not self._lost:
            if self._process != os.getpid():
                return "a forked process cannot know whether its parent still holds it"
            if time.monotonic() >= self._valid_until:
                self._lost = "the session could not be renewed within its TTL"
        return self._lost

    @lost.setter
    def lost(self, reason: str) -> None:
        self._lost = reason

    def check(self) -> None:
        """Check that the session or lock is still held.

        Raises:
            LockLost: It is no longer held, or this is a forked child, which is not notified of a loss.
        """
        if self.lost:
            raise LockLost(self.lost)


class Lock(Session):
    """A lock that this process holds through its own session."""

    def __init__(self, session_id: str, key: str, index: int) -> None:
        """Wrap a lock that has just been acquired."""
        super().__init__(session_id)
        self.key = key
        """The key that the session holds."""
        self.index = index
        """A fencing token that is higher than that of every earlier holder.

        The protected resource can reject requests with a lower token. This does not hold if ``limit``
        is above 1.
        """


S = TypeVar("S", bound=Session)


class Holding(Generic[S]):
    """Keeps a session or lock from its acquisition to its release, and reports its loss."""

    def __init__(
        self, value: S, lease: Lease, held: Held | None, on_lost: Callable[[], None] | None
    ) -> None:
        """Start renewing and watching. ``held`` is None for a session without a lock."""
        self.value = value
        self.block: asyncio.Timeout | None = None
        """Cancels the ``async with`` block after a loss."""
        self.finalizer: weakref.finalize[Any, Any] | None = None
        """Ends a block that was entered and then garbage-collected. None without a block."""
        self._lease, self._held = lease, held
        self._on_lost = [] if on_lost is None else [on_lost]
        """Emptied by the thread that calls it."""
        self._loop, self._context = runtime.running_loop(), copy_context()
        self._is_ended = False
        value._valid_until = lease.valid_until
        lease.on_renewed = self._extend
        self._jobs: list[background.Job] = []
        try:
            for loss in (lease.lost, lease.ended if held is None else held.lost):
                self._jobs.append(background.start_isolated(partial(self._watch, loss)))
        except RuntimeError as error:  # as at interpreter exit, where one TTL may be enough
            self._cancel_jobs()
            _LOG.warning("kvnode: the session will not be renewed: %s", error)

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to the parent of a fork."""
        return self.value._process != os.getpid()

    async def end(self, cause: str = "it was released") -> str:
        """Release the lock and destroy the session. Return the reason if it was lost before."""
        if self.finalizer is not None:
            self.finalizer.detach()
        if self.is_inherited:
            return ""
        reason = self.value.lost
        if not self._is_ended:
            self._is_ended = True
            self.value.lost = reason or cause
            self._cancel_jobs()
            if reason:
                self._call_on_lost()
            await _clean_up(self._lease, None if reason else self._held)
        return reason

    async def abandon(self) -> None:
        """End it on behalf of an owner that has not released it."""
        await self.end("the client was closed while it was held")

    def _extend(self, valid_until: float) -> None:
        if self.value.lost:  # a late renewal does not undo a loss
            self._lose(self.value.lost)
        self.value._valid_until = valid_until

    def _cancel_jobs(self) -> None:
        for job in self._jobs:
            job.cancel()

    async def _watch(self, loss: Callable[[], Coroutine[Any, Any, str]]) -> None:
        try:
            reason = await loss()
        except Exception as error:  # noqa: BLE001 - a lock that is not watched counts as lost
            reason = str(error) or repr(error)
        self._lose(reason)

    def _lose(self, reason: str) -> None:
        self._cancel_jobs()
        self.value.lost = self.value._lost or reason
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._notify, context=self._context)
                return
        self._context.copy().run(self._notify)

    def _notify(self) -> None:
        if not self._is_ended:
            if self.block is not None:
                with suppress(RuntimeError, AssertionError):  # the block is already ending
                    self.block.reschedule(0)
            self._call_on_lost()

    def _call_on_lost(self) -> None:
        with suppress(IndexError), runtime.application_code():
            callback = self._on_lost.pop()
            try:
                callback()
            except Exception:  # noqa: BLE001 - logged
                _LOG.exception("on_lost of the session %s failed", self.value.session_id)


def make_lease(
    client: Keys, name: str, ttl_s: Duration, lock_delay_s: Duration, *, delete: bool
) -> Lease:
    """Prepare a session from the arguments of ``KvnodeClient.session``."""
    return Lease(
        client,
        name=name,
        ttl_s=positive_seconds("ttl_s", ttl_s),
        delete=delete,
        lock_delay_s=seconds("lock_delay_s", lock_delay_s),
    )


async def hold_session(lease: Lease, on_lost: Callable[[], None] | None) -> Holding[Session]:
    """Create a session, and start renewing it."""
    await lease.begin()
    return Holding(Session(lease.session_id), lease, None, on_lost)


async def hold_lock(
    client: Keys,
    name: str,
    *,
    value: bytes,
    limit: int,
    wait_s: Duration | None,
    ttl_s: Duration,
    lock_delay_s: Duration,
    on_lost: Callable[[], None] | None,
) -> Holding[Lock]:
    """Acquire a lock, and start renewing its session. See ``KvnodeClient.lock``."""
    wait_s = max(0.0, limit_seconds("wait_s", wait_s))
    label = f"lock {name} at {socket.gethostname()}"
    lease = make_lease(client, label, ttl_s, lock_delay_s, delete=limit > 1)
    held = make_lock(name, lease, limit, value)
    await lease.begin()
    deadline = time.monotonic() + wait_s
    try:
        async with runtime.timeout(wait_s + max(lease.ttl_s, CLEAN_UP_S)):
            is_acquired = await _wait_for_lock(lease, held, deadline)
    except GeneratorExit:  # the task was destroyed, and cannot send requests
        raise
    except BaseException as error:
        is_late = isinstance(error, TimeoutError) and time.monotonic() > deadline
        # The lock may have just been acquired. Without a release, its lock-delay would apply.
        await _clean_up(lease, None if isinstance(error, BadRequest) else held)
        if is_late:
            raise Timeout(f"the lock {name} was not acquired: the cluster is unavailable") from None
        raise
    if not is_acquired:
        await _clean_up(lease, None)
        raise LockBusy(f"the lock {name} is held by another session")
    return Holding(Lock(lease.session_id, held.key, held.index), lease, held, on_lost)


async def _wait_for_lock(lease: Lease, held: Held, deadline: float) -> bool:
    """Try to acquire a lock until the deadline, through outages and with new sessions if necessary."""
    while True:
        try:
            try:
                is_acquired = await held.acquire(min(lease.ttl_s / 3, deadline - time.monotonic()))
            except (BadRequest, RemoteProtocolError):  # also the result of a session that has ended
                if await lease.refresh(force=True):
                    raise
            else:
                if await lease.refresh():
                    if is_acquired or time.monotonic() >= deadline:
                        return is_acquired
                    continue
            await lease.begin()
        except NotNow:
            if time.monotonic() >= deadline:
                raise
            await runtime.sleep(min(LOCK_DELAY_PAUSE_S, deadline - time.monotonic()))


async def _clean_up(lease: Lease, held: Held | None) -> None:
    if held is not None:
        await best_effort(held.release())
    await best_effort(lease.end())


def follow_holder(client: Keys, name: str) -> AsyncGenerator[str, None]:
    """Yield the value of a lock's holder, now and whenever it changes, or "" while the lock is free."""

    async def read_holder(index: int | None) -> Answer[Any]:
        found: Answer[Any] = await client.read(lock_key(name), index=index, wait_s=WAIT_S)
        pair = found.value
        holder = pair.value.decode(errors="replace") if pair is not None and pair.session else ""
        return replace(found, value=holder)

    return watch(read_holder)


async def best_effort(cleanup: Coroutine[Any, Any, None], limit_s: float = CLEAN_UP_S) -> None:
    """Run a cleanup for at most ``limit_s``, and ignore its failure."""
    with suppress(KvnodeError, TimeoutError):
        async with runtime.timeout(limit_s):
            await cleanup
