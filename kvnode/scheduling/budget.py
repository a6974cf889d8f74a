"""Shares of each turn of the event loop, for work that comes in many pieces.

Each kind of work has its own share, so none can starve another. All shares count from the same moment, when
the first of them was asked, so they do not add up: a kind that comes late has only a small part of its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from kvnode.scheduling.steps import Steps, drain

_LEAST: Final = 1 / 6
"""The part of its share that a kind has however late it comes."""


class Loop(Protocol):
    """The part of an event loop that sliced work needs. The simulator provides its own."""

    def time(self) -> float:
        """Return the monotonic time in seconds."""

    def call_soon(self, callback: Callable[[], object], /) -> object:
        """Run a callback in the next iteration."""


class _Turn:
    """One turn of one loop."""

    __slots__ = ("began", "is_over")

    def __init__(self, began: float) -> None:
        self.began = began
        self.is_over = False

    def end(self) -> None:
        self.is_over = True


_TURNS: Final[WeakKeyDictionary[Loop, _Turn]] = WeakKeyDictionary()
"""The newest of each loop: whatever runs there takes the same time away."""


class Share:
    """Bounds what one kind of work does in one turn of the loop.

    Understanding a transaction takes a millisecond or more, and so may a list. When dozens arrive at the same
    moment, others are answered in between.
    """

    __slots__ = ("_asked", "_at_least", "_loop", "_turn", "_turn_s", "_until")

    def __init__(self, turn_s: float, loop: Loop | None = None, *, at_least: int = 1) -> None:
        """Let new work begin for ``turn_s`` seconds of each turn, and ``at_least`` pieces however late.

        Without ``loop`` it is the running one.
        """
        self._turn_s, self._loop, self._at_least = turn_s, loop, at_least
        self._turn = _Turn(0.0)
        self._turn.end()
        self._asked = 0
        self._until = 0.0
        """The turn in which it was asked last, how often, and when its time there is used up."""

    def left_s(self) -> float:
        """Return the time that is left in this turn; it may be less than none."""
        loop = self._loop or asyncio.get_running_loop()
        now = loop.time()
        if self._turn.is_over:
            turn = _TURNS.get(loop)
            if turn is None or turn.is_over:
                turn = _TURNS[loop] = _Turn(now)
                loop.call_soon(turn.end)
            self._turn, self._asked = turn, 0
            self._until = max(turn.began + self._turn_s, now + self._turn_s * _LEAST)
        return self._until - now

    def has_time(self, later_s: float = 0.0) -> bool:
        """Whether one more may begin in this turn. ``later_s``: what it will cost after this turn, which is
        so much shorter.
        """
        left_s = self.left_s()
        self._until -= later_s
        self._asked += 1
        return self._asked <= self._at_least or left_s > 0

    async def wait(self) -> None:
        """Return at once while there is time left, else in a later turn, in order."""
        while not self.has_time():  # noqa: ASYNC110
            await asyncio.sleep(0)


def deadline(seconds: float, clock: Callable[[], float]) -> Callable[[], bool]:
    """Return a ``has_time`` function for a single slice, which is true for the next ``seconds``."""
    end = clock() + seconds
    return lambda: clock() < end


class Backlog:
    """Work of one kind that yields between its steps. However much waits, a turn does one share of it."""

    __slots__ = ("_is_due", "_loop", "_share", "_waiting")

    def __init__(self, turn_s: float, loop: Loop | None = None) -> None:
        """See ``Share``; with 0 a turn takes one step."""
        self._loop = loop
        self._share = Share(turn_s, loop)
        self._waiting: deque[Steps[None]] = deque()
        self._is_due = False

    def begin(self, work: Steps[None]) -> None:
        """Take the first step now, so that short work passes; the others come behind what waits already."""
        if _goes_on(work):
            self._waiting.append(work)
            if not self._is_due:
                self._go_on()

    def _go_on(self) -> None:
        waiting = self._waiting
        self._is_due = True
        try:
            if self._share.has_time():
                drain(waiting, self._step, self._share.has_time)
        finally:
            self._is_due = bool(waiting)
            if waiting:
                (self._loop or asyncio.get_running_loop()).call_soon(self._go_on)

    def _step(self, work: Steps[None]) -> None:
        if _goes_on(work):
            self._waiting.appendleft(work)


def _goes_on(work: Steps[None]) -> bool:
    for _ in work:
        return True
    return False
