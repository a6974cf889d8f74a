"""Acquires, keeps and releases sessions and locks.

While one is held, background jobs renew and watch its session, so that the application's code cannot delay
either. The jobs may still be late, as in a paused process, so whether it is held follows from the lease's
deadline. A waiter needs no job: it renews between its attempts, and replaces an expired session.
"""

import asyncio
import math
import operator
import os
import time
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from kvnode.client.concurrency import background, callbacks, runtime
from kvnode.client.concurrency.runtime import LOG
from kvnode.client.concurrency.scope import Expired
from kvnode.client.durations import Duration, limit_seconds
from kvnode.client.keys import Keys
from kvnode.client.locks import (
    LOCK_DELAY_PAUSE_S,
    WAIT_S,
    Held,
    Lease,
    describe,
    lock_key,
    make_lock,
)
from kvnode.client.releasing import CLEAN_UP_S, Release
from kvnode.client.results import Answer
from kvnode.client.upkeep.loop_monitor import LoopProbe
from kvnode.client.upkeep.watching import ATTEMPT_S, watch
from kvnode.errors import (
    BadRequest,
    LockLost,
    NotNow,
    RemoteProtocolError,
    Timeout,
    TookEffect,
)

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


@dataclass(frozen=True, slots=True)
class HoldOptions:
    """How a lock or session is held. The defaults suit an application; ``kvnode lock`` has its own."""

    on_lost: Callable[[], object] | None = None
    on_extended: Callable[[float], None] = lambda _valid_until: None
    """Called by the renewing job with each new deadline, until the loss or release."""
    is_isolated: bool = True
    """Whether the jobs run in the background thread, instead of the caller's event loop."""
    start_disconnected: bool = False
    replaces_session: bool = True
    """Whether a waiter whose session has ended creates another, instead of raising ``LockLost``."""
    release_s: float = CLEAN_UP_S
    """How long a holder waits for its release."""
    give_up_s: float = CLEAN_UP_S
    """How long a waiter that has given up waits for the destruction of its session."""
    is_quiet: bool = False
    """Whether the owner reports losses and releases itself."""

    def warn(self, message: str) -> None:
        """Log a warning, unless ``is_quiet`` is set."""
        if not self.is_quiet:
            LOG.warning("kvnode: %s", message)

    def start_job(self, work: background.Work) -> background.Job:
        """Start a job that renews or watches."""
        return background.start_isolated(work) if self.is_isolated else background.TaskJob(work)


class Holding[S: Session]:
    """Keeps a session or lock from its acquisition to its release, and reports its loss."""

    def __init__(self, value: S, lease: Lease, held: Held | None, options: HoldOptions) -> None:
        """Start renewing and watching, or raise ``NotNow``. ``held`` is None for a plain session."""
        self.value = value
        self.block: asyncio.Timeout | None = None
        """Cancels the ``async with`` block after a loss."""
        self.finalizer: weakref.finalize[Any, Any] | None = None
        """Ends a block that was entered and then garbage-collected. None without a block."""
        self.release: Release | None = None
        """The release, once it has begun."""
        self._lease, self._held = lease, held
        self._options = options
        self._on_lost = [] if options.on_lost is None else [options.on_lost]
        """Emptied by the thread that calls it."""
        self._stopping: background.TaskJob | None = None
        """Runs the coroutine of ``on_lost`` on the application's event loop."""
        self._loop, self._context = runtime.running_loop(), copy_context()
        self._is_ended = self._is_loss_logged = False
        self._releaser: object = None
        """The task or thread that is in ``end``."""
        self._monitor = LoopProbe(describe(lease, held), lease.client._frozen_after_s)
        value._valid_until = lease.valid_until
        lease.on_renewed, lease.may_renew = self._extend, self._monitor.may_renew
        self._jobs: list[background.Job] = []
        try:
            options.start_job(self._start_jobs)
        except (RuntimeError, OSError) as error:
            message = f"{describe(lease, held)} cannot be renewed: {error}"
            if "interpreter shutdown" not in message:  # at exit, one TTL may be enough
                raise NotNow(message, took_effect="no") from error
            options.warn(message)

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
                self._report_loss()
            try:
                missed_loss = await self._release(is_lost=bool(reason), is_abandoned=is_abandoned)
                if missed_loss and not reason:
                    self.value.lost = reason = missed_loss
                    self._report_loss()
                    await self._wait_for_on_lost()
            finally:
                self._releaser = None
        return reason

    async def abandon(self) -> None:
        """End it on behalf of an owner that has not released it."""
        await self.end(is_abandoned=True)
        if not self.is_inherited:  # the process must not exit during its owner's release
            await runtime.poll(lambda: self._releaser in (None, runtime.caller()))

    async def _release(self, *, is_lost: bool, is_abandoned: bool) -> str:
        """Release after ``on_lost`` has ended, and return ``Release.missed_loss``.

        If the owner may still be working, cause the lock-delay.
        """
        has_stopped = False
        try:
            await self._wait_for_on_lost()
            has_stopped = self._stopping is None and not (is_lost and is_abandoned)
        finally:
            self.release = Release(
                self._lease, self._held if has_stopped else None, self._options.warn
            )
            if is_abandoned:
                await self.release.run(CLEAN_UP_S, persist=False)
            else:
                await self.release.run(self._options.release_s, is_lost=is_lost)
        return self.release.missed_loss

    def _report_loss(self) -> None:
        self._log_loss()
        self._call_on_lost(is_on_loop=not runtime.is_blocking())

    async def _wait_for_on_lost(self) -> None:
        if self._stopping is not None:
            with suppress(Expired):
                async with runtime.timeout(CLEAN_UP_S):
                    await self._stopping.wait()
                    self._stopping = None

    def _extend(self, valid_until: float) -> None:
        if self.value.lost:  # a late renewal does not undo a loss
            self._lose(self.value.lost)
        else:
            self.value._valid_until = valid_until
            self._options.on_extended(valid_until)

    async def _start_jobs(self) -> None:
        await runtime.sleep(_BRIEF_S)
        if self._is_ended:
            return
        for loss in (self._lease.lost, self._held.lost if self._held else self._lease.ended):
            self._jobs.append(self._options.start_job(partial(self._watch, loss)))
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
            self._options.warn(f"{describe(self._lease, self._held)} is lost: {self.value.lost}")

    def _notify(self) -> None:
        if not self._is_ended:
            if self.block is not None:
                with suppress(RuntimeError, AssertionError):  # the block is already ending
                    self.block.reschedule(0)
            self._call_on_lost(is_on_loop=True)

    def _call_on_lost(
        self,
        run: Callable[[Callable[[], None]], object] = operator.call,
        *,
        is_on_loop: bool = False,
    ) -> None:
        """Call ``on_lost`` once. Its coroutine becomes a task with ``is_on_loop``, and otherwise blocks."""

        async def finish(pending: Awaitable[object]) -> None:
            with self._logging_errors():
                await pending

        def call(callback: Callable[[], object]) -> None:
            with self._logging_errors():
                if (pending := callbacks.invoke(callback)) is None:
                    return
                if is_on_loop:
                    self._stopping = background.TaskJob(partial(finish, pending))
                else:
                    callbacks.run_in_new_loop(pending)

        with suppress(IndexError):
            run(partial(self._context.copy().run, call, self._on_lost.pop()))

    @contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception:  # noqa: BLE001 - logged
            LOG.exception("on_lost of the session %s failed", self.value.session_id)


async def hold_session(lease: Lease, options: HoldOptions) -> Holding[Session]:
    """Create a session, and start renewing it."""
    await lease.begin()
    try:
        return Holding(Session(lease.session_id), lease, None, options)
    except NotNow:
        await Release(lease, None, options.warn).run(options.give_up_s)
        raise


async def hold_lock(
    lease: Lease,
    name: str,
    *,
    value: bytes,
    limit: int,
    wait_s: Duration | None,
    options: HoldOptions,
) -> Holding[Lock]:
    """Create the session, acquire a lock, and start renewing. See ``KvnodeClient.lock``."""

    async def give_up(held: Held | None) -> None:
        await Release(lease, held, options.warn).run(options.give_up_s, deadline + ATTEMPT_S)

    wait_s = max(0.0, limit_seconds("wait_s", wait_s))
    held = make_lock(name, lease, limit, value)
    deadline = time.monotonic() + wait_s
    try:
        async with runtime.timeout(wait_s + ATTEMPT_S):
            if not options.start_disconnected:
                await lease.begin(deadline + ATTEMPT_S)
            is_acquired = await _wait_for_lock(lease, held, deadline, options)
        if is_acquired:
            return Holding(Lock(lease.session_id, held.key, held.index), lease, held, options)
    except GeneratorExit:  # the task was destroyed, and cannot send requests
        raise
    except BaseException as error:
        # The lock may have just been acquired. Without a release, its lock-delay would apply.
        is_rejected = isinstance(error, BadRequest) and not isinstance(error, NotNow)
        await give_up(None if is_rejected else held)
        if isinstance(error, Expired):
            raise Timeout(f"the lock {name} was not acquired: the cluster is unavailable") from None
        raise
    await give_up(None)
    raise LockBusy(f"the lock {name} is held by another session")


async def _wait_for_lock(lease: Lease, held: Held, deadline: float, options: HoldOptions) -> bool:
    """Try to acquire a lock until the deadline, through outages and with new sessions if necessary."""
    while True:
        try:
            if not lease.session_id:
                await lease.begin(deadline + ATTEMPT_S)
            try:
                is_acquired = await held.acquire(min(lease.ttl_s / 3, deadline - time.monotonic()))
            except BadRequest, RemoteProtocolError:  # also the result of a session that has ended
                if await lease.refresh(force=True):
                    raise
            else:
                if await lease.refresh():
                    if is_acquired or time.monotonic() >= deadline:
                        return is_acquired
                    continue
            if not options.replaces_session:
                raise LockLost("the session has ended")
            await lease.begin()
        except NotNow:
            if time.monotonic() >= deadline:
                raise
            await runtime.sleep(min(LOCK_DELAY_PAUSE_S, deadline - time.monotonic()))


def follow_holder(client: Keys, name: str) -> AsyncGenerator[str]:
    """Yield the value of a lock's holder, now and whenever it changes, or "" while the lock is free."""

    async def read_holder(index: int | None) -> Answer[Any]:
        found: Answer[Any] = await client.read(lock_key(name), index=index, wait_s=WAIT_S)
        pair = found.value
        holder = pair.value.decode(errors="replace") if pair is not None and pair.session else ""
        return replace(found, value=holder)

    return watch(read_holder)
