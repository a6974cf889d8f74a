"""Releases a lock and destroys its session, if necessary in the background."""

import math
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from kvnode.client.concurrency import background, runtime
from kvnode.client.concurrency.scope import Expired
from kvnode.client.failures import ignoring_rejection
from kvnode.client.locks import Held, Lease, Semaphore, describe
from kvnode.client.upkeep.watching import RETRY_S
from kvnode.errors import BadRequest, KvnodeError, NodeFailed, RemoteProtocolError

CLEAN_UP_S: Final = 5.0
"""How long a caller waits for the release of a lock or session, which then continues in the background."""
_LAST_ATTEMPT_S: Final = 1.0
"""How long a release that is given up still waits for the destruction of its session."""


class Release:
    """The release of one lock, or with ``held=None`` only the destruction of its session."""

    def __init__(self, lease: Lease, held: Held | None, warn: Callable[[str], None]) -> None:
        self._lease = lease
        self._held = held
        self._warn = warn
        self._steps = [self._unlock, self._destroy] if lease.session_id else []
        self.failure = "no node responded in time"
        """The reason why the lock has not been released. Empty once it has been."""
        self.is_session_destroyed = False
        self.missed_loss = ""
        """Why the lock was no longer held when ``run`` began. Empty if it was held, or if that is unknown."""

    async def run(
        self,
        limit_s: float,
        deadline: float = math.inf,
        *,
        persist: bool = True,
        is_lost: bool = False,
    ) -> None:
        """Send the requests, and ignore their failure.

        Args:
            limit_s: How long this call and closing the client wait in total, before the last attempt.
            deadline: The monotonic time at which this call returns anyway.
            persist: Retry in the background until the client is closed. A session outlives an outage, so
                the next holder would otherwise wait for its TTL and lock-delay.
            is_lost: A loss has been logged, so log the release too.
        """
        give_up_at = time.monotonic() + limit_s
        is_semaphore = isinstance(self._held, Semaphore)
        if is_semaphore:
            deadline = min(deadline, time.monotonic() + CLEAN_UP_S)
        try:
            if (left_s := min(give_up_at, deadline) - time.monotonic()) > 0:
                await best_effort(self._attempt("is released" if is_lost else ""), left_s)
            # Only this attempt is evidence of a loss, and only while the session is valid. A retry may
            # find the lock free because this attempt has released it.
            if self._held is not None and time.monotonic() < self._lease.valid_until:
                self.missed_loss = self._held.missed_loss
        finally:
            if self._steps and persist:
                if is_semaphore:
                    # Destroying the session frees the slot without a lock-delay, and no limit delays it.
                    self._steps.reverse()
                with suppress(RuntimeError, OSError):  # no thread can start, so the session expires
                    self._continue_in_background(give_up_at)
        if not persist:
            await self._give_up()

    async def _attempt(self, warning: str) -> None:
        was_held = bool(self._steps and self._held is not None and self._held.index)
        while self._steps:
            with ignoring_rejection(BadRequest, RemoteProtocolError, NodeFailed):
                await self._steps[0]()
            del self._steps[0]
        if was_held and self.failure and not self.is_session_destroyed:
            warning = f"stays held until its session expires: {self.failure}"
        if warning:
            self._warn(f"{describe(self._lease, self._held)} {warning}")

    async def _unlock(self) -> None:
        try:
            if self._held is not None:
                await self._held.release()
        except KvnodeError as error:
            self.failure = str(error)
            raise
        self.failure = ""

    async def _destroy(self, *, retry: bool = True) -> None:
        await self._lease.end(retry=retry)
        self.is_session_destroyed = True

    async def _give_up(self) -> None:
        """Try once more to destroy the session, so that the next holder does not wait for its expiry."""
        if self._destroy in self._steps:
            await best_effort(self._destroy(retry=False), _LAST_ATTEMPT_S)

    def _continue_in_background(self, give_up_at: float) -> None:
        async def retry() -> None:
            while self._steps:
                attempt = self._attempt("is released after retries in the background")
                await best_effort(attempt, math.inf)
                await runtime.sleep(RETRY_S if self._steps else 0)

        async def finish() -> None:
            try:
                await best_effort(job.wait(), give_up_at - time.monotonic())
            finally:
                job.cancel()
            await self._give_up()

        cleanups = self._lease.client._cleanups
        job = background.start_isolated(retry)
        cleanups[job] = finish
        job.done.add_done_callback(lambda _: cleanups.pop(job, None))


async def best_effort(cleanup: Coroutine[Any, Any, None], limit_s: float = CLEAN_UP_S) -> None:
    """Run a cleanup for at most ``limit_s``, and ignore its failure."""
    with suppress(KvnodeError, Expired):
        async with runtime.timeout(limit_s):
            await cleanup
