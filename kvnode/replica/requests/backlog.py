"""Long answers between nodes are written and read a slice in each turn of the loop."""

from __future__ import annotations

from collections import deque

from kvnode.ports import Scheduler
from kvnode.store.steps import Steps


class Backlog:
    """Work that yields before each slice of a few milliseconds. However much waits, a turn does one."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._waiting: deque[Steps[None]] = deque()

    def begin(self, work: Steps[None]) -> None:
        """Do it now, as far as it does not yield; the rest comes behind what waits already."""
        if _goes_on(work):
            if not self._waiting:
                self._scheduler.call_soon(self._turn)
            self._waiting.append(work)

    def _turn(self) -> None:
        goes_on = False
        try:
            goes_on = _goes_on(self._waiting[0])
        finally:  # work that fails must not take the rest with it
            if not goes_on:
                self._waiting.popleft()
            if self._waiting:
                self._scheduler.call_soon(self._turn)


def _goes_on(work: Steps[None]) -> bool:
    return next(work, False) is None
