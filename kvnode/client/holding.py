"""Context managers for sessions and locks.

While the block runs, a background task renews and watches the session. If the session or lock is lost,
the block is cancelled immediately, as by ``asyncio.timeout``, and raises ``LockLost``. A block that has
just finished raises it too, because its last steps may have run unprotected.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any, Final

from kvnode.client.keys import Keys
from kvnode.client.locks import WAIT_S, Lease, first_loss, lock_key, make_lock
from kvnode.client.results import Answer
from kvnode.client.watching import watch
from kvnode.errors import KvnodeError, LockLost, Timeout

CLEAN_UP_S: Final = 5.0
"""The timeout for releasing a lock or destroying a session. After it, the session's TTL cleans up."""
_ENDED: Final = "its block has ended"


class Session:
    """A session that this process holds. Its attributes and ``check`` are safe to use from any thread."""

    def __init__(self, session_id: str) -> None:
        """Wrap a session that has just been created."""
        self.session_id = session_id
        """The ID to pass as ``acquire`` or ``release`` to ``put``, and to transactions."""
        self.lost = ""
        """The reason why the session or lock is no longer held. Empty while it is held."""
        self._process = os.getpid()

    def check(self) -> None:
        """Check that the session or lock is still held.

        Raises:
            LockLost: It is no longer held, or this is a forked child, which is not notified of a loss.
        """
        if self.lost:
            raise LockLost(self.lost)
        if self._process != os.getpid():
            raise LockLost("a forked process cannot know whether its parent still holds it")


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


@asynccontextmanager
async def hold_session(lease: Lease, on_lost: Callable[[], None] | None) -> AsyncIterator[Session]:
    """Hold a session for the duration of a block."""
    async with _open_session(lease):
        session = Session(lease.session_id)
        try:
            async with _watched(session, first_loss(lease.lost, lease.ended), on_lost):
                yield session
        finally:
            session.lost = session.lost or _ENDED


@asynccontextmanager
async def hold_lock(
    client: Keys,
    name: str,
    *,
    value: bytes,
    limit: int,
    wait_s: float | None,
    ttl_s: float,
    lock_delay_s: float,
    on_lost: Callable[[], None] | None,
) -> AsyncIterator[Lock]:
    """Acquire a lock and hold it for the duration of a block. See ``KvnodeClient.lock``."""
    label = f"lock {name} at {socket.gethostname()}"
    lease = Lease(client, name=label, ttl_s=ttl_s, delete=limit > 1, lock_delay_s=lock_delay_s)
    held = make_lock(name, lease, limit, value)
    async with _open_session(lease):
        try:
            async with _watched(Session(lease.session_id), lease.lost(), None):
                if not await held.acquire(wait_s):
                    raise Timeout(f"the lock {name} is held by another session", took_effect="no")
        except asyncio.CancelledError:
            await best_effort(held.release())  # it may have just been acquired
            raise
        lock = Lock(lease.session_id, held.key, held.index)
        try:
            async with _watched(lock, first_loss(lease.lost, held.lost), on_lost):
                yield lock
        finally:
            if not lock.lost:
                lock.lost = _ENDED
                await best_effort(held.release())


def follow_holder(client: Keys, name: str) -> AsyncGenerator[str, None]:
    """Yield the value of a lock's holder, now and whenever it changes, or "" while the lock is free."""

    async def read_holder(index: int | None) -> Answer[Any]:
        found: Answer[Any] = await client.read(lock_key(name), index=index, wait_s=WAIT_S)
        pair = found.value
        holder = pair.value.decode(errors="replace") if pair is not None and pair.session else ""
        return replace(found, value=holder)

    return watch(read_holder)


@asynccontextmanager
async def _open_session(lease: Lease) -> AsyncIterator[None]:
    """Create a session on entry and destroy it on exit. The caller must renew it."""
    try:
        await lease.begin()
        yield
    finally:
        await best_effort(lease.end())


@asynccontextmanager
async def _watched(
    session: Session, loss: Coroutine[Any, Any, str], on_lost: Callable[[], None] | None
) -> AsyncIterator[None]:
    """Cancel the block as soon as ``loss`` returns a reason."""

    def on_loss(watching: asyncio.Task[str]) -> None:
        if not watching.cancelled():
            error = watching.exception()
            session.lost = watching.result() if error is None else str(error) or repr(error)
            with suppress(RuntimeError):  # the block has just finished
                block.reschedule(asyncio.get_running_loop().time())
            if on_lost is not None:
                on_lost()

    block = asyncio.timeout(None)
    watching = asyncio.create_task(loss)
    try:
        async with block:
            watching.add_done_callback(on_loss)
            yield
    except TimeoutError:
        if not block.expired():
            raise  # raised by the block itself
    finally:
        watching.remove_done_callback(on_loss)
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
    session.check()


async def best_effort(cleanup: Coroutine[Any, Any, None]) -> None:
    """Run a cleanup for at most ``CLEAN_UP_S``, and ignore its failure."""
    with suppress(KvnodeError, TimeoutError):
        async with asyncio.timeout(CLEAN_UP_S):
            await cleanup
