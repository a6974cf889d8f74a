"""A share of each turn of the event loop, for work that comes in many equal pieces."""

from __future__ import annotations

import asyncio
from time import perf_counter

from kvnode.ports import Scheduler


class Share:
    """Bounds what requests of one kind do together in one turn of the loop.

    Understanding a transaction takes a millisecond or more, and so may a list. When dozens arrive at the same
    moment, others are answered in between.
    """

    __slots__ = ("_loop", "_turn_s", "_until")

    def __init__(self, turn_s: float, loop: Scheduler | None = None) -> None:
        """Let new work begin for ``turn_s`` seconds of each turn."""
        self._loop: Scheduler = loop or asyncio.get_running_loop()
        self._turn_s = turn_s
        self._until: float | None = None
        """When this turn's share is used up; None: nobody has begun in this turn."""

    def has_time(self, later_s: float = 0.0) -> bool:
        """Whether one more may begin in this turn; the first one always may. ``later_s``: what it will cost
        after this turn, which is so much shorter.
        """
        now = perf_counter()
        if self._until is None:
            self._until = now + self._turn_s
            self._loop.call_soon(self._begin_turn)
            return True
        self._until -= later_s
        return now < self._until

    async def wait(self) -> None:
        """Return at once while there is time left, else in a later turn, in order."""
        while not self.has_time():  # noqa: ASYNC110
            await asyncio.sleep(0)

    def _begin_turn(self) -> None:
        self._until = None
