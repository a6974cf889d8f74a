"""What a completion call-back was given; and from one to an awaitable, for the routes that are not hot."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from kvnode.errors import KvnodeError
from kvnode.ports import Done
from kvnode.replica.facade import Consistency, ReplicaFacade

T = TypeVar("T")


def given(value: T | None, error: Exception | None) -> T:
    """Return what a completion was called with, inside the place that turns errors into answers.

    Raises:
        Exception: What it was called with instead.
    """
    if value is None:
        assert error is not None
        raise error
    return value


async def catch_up(replica: ReplicaFacade) -> None:
    """Wait until this node has everything that was acknowledged anywhere before.

    Raises:
        KvnodeError: There is no leader to ask.
    """
    await wait_for(partial(replica.read, Consistency.CONSISTENT))


async def wait_for(ask: Callable[[Done[T]], None]) -> T:
    """Call ``ask`` with a completion and wait for it.

    A cancelled waiter does not undo what was asked: the late completion falls on the floor.

    Raises:
        KvnodeError: What the completion was called with.
    """
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def done(value: T | None, error: KvnodeError | None) -> None:
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(value)

    ask(done)
    result: T = await future
    return result
