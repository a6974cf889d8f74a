"""Acquires, keeps and releases sessions and locks.

While one is held, background jobs renew and watch its session, so that the application's code cannot delay
either. The jobs may still be late, as in a paused process, so whether it is held follows from the lease's
deadline. A waiter needs no job: it renews between its attempts, and replaces an expired session.
"""

from __future__ import annotations

import asyncio
import math
import operator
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

from kvnode.client.concurrency import background, runtime
from kvnode.client.concurrency.runtime import LOG
from kvnode.client.concurrency.scope import Expired
from kvnode.client.durations import Duration, limit_seconds
from kvnode.client.failures import ignoring_rejection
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
from kvnode.client.upkeep.loop_monitor import LoopMonitor
from kvnode.client.upkeep.watching import ATTEMPT_S, RETRY_S, watch
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    LockLost,
    NodeFailed,
    NotNow,
    RemoteProtocolError,
    Timeout,
    TookEffect,
)

CLEAN_UP_S: Final = 5.0
"""How long a caller waits for the release of a lock or session, which then continues in the background."""
_BRIEF_S: Final = 0.01
"""The jobs start after this time, because they would be a large part of a shorter lock's cost."""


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
        """Start renewing and watching, or raise ``NotNow``. ``held`` is None for a plain session."""
        self.value = value
        self.block: asyncio.Timeout | None = None
        """Cancels the ``async with`` block after a loss."""
        self.finalizer: weakref.finalize[Any, Any] | None = None
        """Ends a block that was entered and then garbage-collected. None without a block."""
        self._lease, self._held = lease, held
        self._on_lost = [] if on_lost is None else [on_lost]
        """Emptied by the thread that calls it."""
        self._loop, self._context = runtime.running_loop(), copy_context()
        self._is_ended = self._is_loss_logged = False
        self._releaser: object = None
        """The task or thread that is in ``end``."""
        self._monitor = LoopMonitor(_describe(lease, held), lease.client._frozen_after_s)
        value._valid_until = lease.valid_until
        lease.on_renewed, lease.may_renew = self._extend, self._monitor.may_renew
        self._jobs: list[background.Job] = []
        try:
            background.start_isolated(self._start_jobs)
        except (RuntimeError, OSError) as error:
            message = f"{_describe(lease, held)} cannot be renewed: {error}"
            if "interpreter shutdown" not in message:  # at exit, one TTL may be enough
                raise NotNow(message, took_effect="no") from error
            LOG.warning("kvnode: %s", message)

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to the parent of a fork."""
        return self.value._process != os.getpid()

    async def end(self, *, is_abandoned: bool = False) -> str:
        """Release the lock and destroy the session. Return the reason if it was lost before."""
        if self.finalizer is not None:
            self.finalizer.detach()
        if self.is_inherited:
            return ""
        reason = self.value.lost
        if not self._is_ended:
            self._is_ended, self._releaser = True, runtime.caller()
            cause = "the client was closed while it was held" if is_abandoned else "it was released"
            self.value.lost = reason or cause
            self._cancel_jobs()
            if reason:
                self._log_loss()
                self._call_on_lost()
            # The owner of an abandoned lock may still be working, so a loss must cause the lock-delay.
            held = None if reason and is_abandoned else self._held
            is_lost = bool(reason) and not is_abandoned
            try:
                await _clean_up(self._lease, held, persist=not is_abandoned, is_lost=is_lost)
            finally:
                self._releaser = None
        return reason

    async def abandon(self) -> None:
        """End it on behalf of an owner that has not released it."""
        await self.end(is_abandoned=True)
        if not self.is_inherited:  # the process must not exit during its owner's release
            await runtime.poll(lambda: self._releaser in (None, runtime.caller()))

    def _extend(self, valid_until: float) -> None:
        if self.value.lost:  # a late renewal does not undo a loss
            self._lose(self.value.lost)
        self.value._valid_until = valid_until

    async def _start_jobs(self) -> None:
        await runtime.sleep(_BRIEF_S)
        if self._is_ended:
            return
        for loss in (self._lease.lost, self._held.lost if self._held else self._lease.ended):
            self._jobs.append(background.start_isolated(partial(self._watch, loss)))
        if self.value._lost:  # another thread has ended it meanwhile, or has noticed its expiry
            self._lose(self.value._lost)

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
        if self._is_ended:
            return
        self._log_loss()
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._notify)
                return
        # In a thread of its own, on_lost delays no renewal, and waits for no other callback.
        self._call_on_lost(background.call_in_thread)
        if self._monitor.is_abandoned:  # nothing else will end it
            background.start_isolated(self.abandon)

    def _log_loss(self) -> None:
        if not self._is_loss_logged:
            self._is_loss_logged = True
            LOG.warning(
                "kvnode: %s is lost: %s", _describe(self._lease, self._held), self.value.lost
            )

    def _notify(self) -> None:
        if not self._is_ended:
            if self.block is not None:
                with suppress(RuntimeError, AssertionError):  # the block is already ending
                    self.block.reschedule(0)
            self._call_on_lost()

    def _call_on_lost(self, run: Callable[[Callable[[], None]], object] = operator.call) -> None:
        def call(callback: Callable[[], None]) -> None:
            try:
                with runtime.application_code():
                    callback()
            except Exception:  # noqa: BLE001 - logged
                LOG.exception("on_lost of the session %s failed", self.value.session_id)

        with suppress(IndexError):
            run(partial(self._context.copy().run, call, self._on_lost.pop()))


async def hold_session(lease: Lease, on_lost: Callable[[], None] | None) -> Holding[Session]:
    """Create a session, and start renewing it."""
    await lease.begin()
    try:
        return Holding(Session(lease.session_id), lease, None, on_lost)
    except NotNow:
        await _clean_up(lease, None)
        raise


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
    start_disconnected: bool,
) -> Holding[Lock]:
    """Acquire a lock, and start renewing its session. See ``KvnodeClient.lock``."""
    wait_s = max(0.0, limit_seconds("wait_s", wait_s))
    label = f"lock {name} at {socket.gethostname()}"
    lease = Lease(client, name=label, ttl_s=ttl_s, lock_delay_s=lock_delay_s, delete=limit > 1)
    held = make_lock(name, lease, limit, value)
    deadline = time.monotonic() + wait_s
    try:
        async with runtime.timeout(wait_s + ATTEMPT_S):
            if not start_disconnected:
                await lease.begin(deadline + ATTEMPT_S)
            is_acquired = await _wait_for_lock(lease, held, deadline)
        if is_acquired:
            return Holding(Lock(lease.session_id, held.key, held.index), lease, held, on_lost)
    except GeneratorExit:  # the task was destroyed, and cannot send requests
        raise
    except BaseException as error:
        # The lock may have just been acquired. Without a release, its lock-delay would apply.
        is_rejected = isinstance(error, BadRequest) and not isinstance(error, NotNow)
        await _clean_up(lease, None if is_rejected else held, deadline + ATTEMPT_S)
        if isinstance(error, Expired):
            raise Timeout(f"the lock {name} was not acquired: the cluster is unavailable") from None
        raise
    await _clean_up(lease, None, deadline + ATTEMPT_S)
    raise LockBusy(f"the lock {name} is held by another session")


async def _wait_for_lock(lease: Lease, held: Held, deadline: float) -> bool:
    """Try to acquire a lock until the deadline, through outages and with new sessions if necessary."""
    while True:
        try:
            if not lease.session_id:
                await lease.begin(deadline + ATTEMPT_S)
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


async def _clean_up(
    lease: Lease,
    held: Held | None,
    deadline: float = math.inf,
    *,
    persist: bool = True,
    is_lost: bool = False,
) -> None:
    """Release a lock and destroy its session. With ``persist``, continue until the client is closed.

    A session outlives an outage, so without that the next holder would wait for its TTL and lock-delay.
    """
    cleanups, give_up_at = lease.client._cleanups, time.monotonic() + CLEAN_UP_S
    steps = [lease.end, *([held.release] if held else [])] if lease.session_id else []

    async def release(warning: str) -> None:
        while steps:
            with ignoring_rejection(BadRequest, RemoteProtocolError, NodeFailed):
                await steps[-1]()
            steps.pop()
        if warning:
            LOG.warning("kvnode: %s %s", _describe(lease, held), warning)

    async def keep_releasing() -> None:
        while steps:
            await best_effort(release("is released after retries in the background"), math.inf)
            await runtime.sleep(RETRY_S if steps else 0)

    async def finish() -> None:
        try:
            await best_effort(job.wait(), give_up_at - time.monotonic())
        finally:
            job.cancel()

    try:
        if (limit_s := min(give_up_at, deadline) - time.monotonic()) > 0:
            await best_effort(release("is released" if is_lost else ""), limit_s)
    finally:
        if steps and persist:
            with suppress(RuntimeError, OSError):  # no thread can start, so the session expires
                job = background.start_isolated(keep_releasing)
                cleanups[job] = finish
                job.done.add_done_callback(lambda _: cleanups.pop(job, None))


def _describe(lease: Lease, held: Held | None) -> str:
    return f"the session {lease.session_id}" if held is None else f"the lock {held.key}"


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
    with suppress(KvnodeError, Expired):
        async with runtime.timeout(limit_s):
            await cleanup
