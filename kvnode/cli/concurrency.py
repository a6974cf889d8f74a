"""Sends a command's independent requests concurrently, so that they share round trips and commits."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

CONCURRENCY: Final = 16


async def map_concurrently[T, R](call: Callable[[T], Awaitable[R]], items: Iterable[T]) -> list[R]:
    """Return the result of ``call`` for each item, in order.

    After an error, no further call starts. The running ones finish, so that their outcome is known, and then
    the first error is raised.
    """
    remaining = enumerate(items)
    results: dict[int, R] = {}
    errors: list[Exception] = []

    async def work() -> None:
        while not errors and (entry := next(remaining, None)):
            try:
                results[entry[0]] = await call(entry[1])
            except Exception as error:  # noqa: BLE001 - raised below
                errors.append(error)

    await asyncio.gather(*[work() for _ in range(CONCURRENCY)])
    if errors:
        raise errors[0]
    return [results[position] for position in range(len(results))]
