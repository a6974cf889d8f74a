"""Adapts completion callbacks to exceptions and awaitables, for code outside the hot path."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import Consistency, ReplicaFacade

IDLE_POLL_S: Final = 5.0
"""The interval of a ``ChangePoller`` while nothing changes. Work that has failed is retried then."""


class ChangePoller:
    """Paces a task that rereads the store. Create it before the task's first read."""

    def __init__(self, replica: ReplicaFacade) -> None:
        self._signal = replica.change_signal
        self._is_due = asyncio.Event()
        self._signal.subscribe_once(self._is_due.set)

    async def sleep(self, pause_s: float) -> None:
        """Sleep for ``pause_s``, and further until the store or the node's isolation changes.

        A change counts if it followed the previous call. Without one, the sleep ends after ``IDLE_POLL_S``.
        """
        loop = asyncio.get_running_loop()
        paused_until = loop.time() + pause_s
        timeout = loop.call_later(IDLE_POLL_S, self._is_due.set)
        try:
            await self._is_due.wait()
        finally:
            timeout.cancel()
        await asyncio.sleep(paused_until - loop.time())
        self._is_due.clear()
        self._signal.subscribe_once(self._is_due.set)


def value_or_raise[T](value: T | None, error: Exception | None) -> T:
    """Return the value that a completion callback received, or raise its error.

    Raises:
        Exception: ``error``, if ``value`` is None.
    """
    if value is None:
        assert error is not None
        raise error
    return value


async def catch_up(replica: ReplicaFacade) -> None:
    """Wait until this node has applied every write that was acknowledged before the call.

    Raises:
        KvnodeError: The linearizable read failed, for example because there is no leader.
    """
    await wait_for(partial(replica.read, Consistency.CONSISTENT))


async def write_internal(replica: ReplicaFacade, command: Command) -> Result:
    """Commit a command of the node itself, and return its result. Raises ``KvnodeError`` on failure."""
    return await wait_for(partial(replica.write_internal, command))


async def wait_for[T](call: Callable[[Done[T]], None]) -> T:
    """Call ``call`` with a completion callback, and return its result.

    Cancellation does not undo the request; its result is discarded.

    Raises:
        KvnodeError: The request failed.
    """
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def done(value: T | None, error: KvnodeError | None) -> None:
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(value)

    call(done)
    result: T = await future
    return result
