"""A share of each turn of the event loop, for work that comes in many equal pieces."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter

from kvnode.ports import Scheduler


class Share:
    """Bounds what requests of one kind do together in one turn of the loop.

    Understanding a transaction takes a millisecond or more, and so may a list. When dozens arrive at the same
    moment, others are answered in between.
    """

    __slots__ = ("_asked", "_at_least", "_clock", "_loop", "_turn_s", "_until")

    def __init__(
        self, turn_s: float, loop: Scheduler | None = None, *, at_least: int = 1,
        clock: Callable[[], float] = perf_counter,
    ) -> None:  # fmt: skip
        """Let new work begin for ``turn_s`` seconds of each turn, and ``at_least`` pieces however late."""
        self._turn_s, self._loop, self._at_least, self._clock = turn_s, loop, at_least, clock
        self._asked = 0
        self._until = 0.0
        """How many have asked in this turn, and when its share is used up."""

    def has_time(self, later_s: float = 0.0) -> bool:
        """Whether one more may begin in this turn. ``later_s``: what it will cost after this turn, which is
        so much shorter.
        """
        if self._asked:
            self._until -= later_s
        else:
            self._until = self._clock() + self._turn_s
            (self._loop or asyncio.get_running_loop()).call_soon(self._begin_turn)
        self._asked += 1
        return self._asked <= self._at_least or self._clock() < self._until

    def left_s(self) -> float:
        """Return the time that is left for who has just begun; it may be less than none."""
        return self._until - self._clock()

    async def wait(self) -> None:
        """Return at once while there is time left, else in a later turn, in order."""
        while not self.has_time():  # noqa: ASYNC110
            await asyncio.sleep(0)

    def _begin_turn(self) -> None:
        self._asked = 0
