"""Follows a resource with blocking queries."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from kvnode.client.concurrency import runtime
from kvnode.client.results import Answer
from kvnode.errors import NotNow

WAIT_S: Final = 30.0
"""The wait time of one blocking query."""
RETRY_S: Final = 1.0
ATTEMPT_S: Final = 3.0
"""The time for one attempt of a call that must not wait for the end of an outage."""


async def watch[T](
    read: Callable[[int | None], Awaitable[Answer[T]]],
    key: Callable[[T], object] = lambda value: value,
) -> AsyncGenerator[T]:
    """Yield the value that ``read(index)`` returns, and then each one whose ``key`` differs.

    Temporary failures are retried indefinitely.
    """
    last: Answer[T] | None = None
    index = None
    while True:
        try:
            current = await read(index)
        except NotNow:
            index = None
            await runtime.sleep(RETRY_S)
            continue
        index = max(1, current.index)  # 0 would not block
        if last is None or key(current.value) != key(last.value):
            yield current.value
        last = current
