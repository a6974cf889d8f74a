"""Counts the rows that are read in one event-loop iteration."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

ROWS = 400
ROWS_MAX = 250
"""The number of rows that one iteration may read: a few steps, plus their read-ahead."""


class Counted:
    """Counts the rows that are read in each event-loop iteration."""

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        self.now = self.most = self.all = 0

    def watch(self, kind: Any, patch: pytest.MonkeyPatch) -> None:
        scan = kind.scan

        def counted(*args: Any, **options: Any) -> Iterator[Any]:
            for row in scan(*args, **options):
                self.now += 1
                yield row

        patch.setattr(kind, "scan", counted)

    def end_turn(self) -> None:
        self.most = max(self.most, self.now)
        self.all += self.now
        self.now = 0


async def measure(counted: Counted, read: Callable[[], Awaitable[Any]]) -> Any:
    """Run ``read``, and count the rows that each iteration reads meanwhile."""
    counted.begin()
    task = asyncio.ensure_future(read())
    while not task.done():
        await asyncio.sleep(0)
        counted.end_turn()
    return await task
