"""Adapts completion callbacks to exceptions and awaitables, for code outside the hot path."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from kvnode.errors import KvnodeError
from kvnode.ports import Done
from kvnode.replica.facade import Consistency, ReplicaFacade
from kvnode.store.commands.base import Command
from kvnode.store.results import Result

T = TypeVar("T")


def value_or_raise(value: T | None, error: Exception | None) -> T:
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


async def wait_for(call: Callable[[Done[T]], None]) -> T:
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
