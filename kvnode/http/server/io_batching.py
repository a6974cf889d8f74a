"""Requests that come together are read together, and answers that are ready together leave together.

A processor takes several times as long for code that it has not just run, and each receive and each send of
the kernel drives that code out. So what many connections need is done in one go for each step, and not from
the first byte to the last for one connection after the other. With 32 connections that spares a fifth of a
leader's time for each read; with one, nothing waits here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from kvnode.ports import Scheduler
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import Share
from kvnode.scheduling.steps import drain

SMALL_BYTES: Final = 4096
"""Longer requests and answers are not kept for a batch: many of them would take much memory."""
PROBE: Final = b"GET /health"
"""So begins a health probe."""
STEPS_MAX: Final = 256
"""In one turn of the loop: they take some milliseconds, and heartbeats and timers have theirs in between."""
_UNTIMED: Final = 16
"""Steps between two looks at the clock."""
_FEW: Final = 3
"""So many connections are not worth the wait for the next turn of the loop."""

_Step = tuple[Callable[[], None], Callable[[], None]]
"""A step, and the function that aborts its connection."""


def may_wait(data: bytes) -> bool:
    """Whether received bytes may be kept for a batch: there are few, and they are no probe."""
    return 0 < len(data) <= SMALL_BYTES and not data.startswith(PROBE)


class Batches:
    """Steps of many connections, done one after the other at the next turn of the loop."""

    def __init__(self, loop: Scheduler, steps_max: int = STEPS_MAX) -> None:
        """Do so many steps in a turn at most."""
        self._loop = loop
        self._share = Share(budget_table.IO_BATCH_S, loop)
        self._steps_max = steps_max
        self._steps: deque[_Step] = deque()
        self.is_due = False
        self.is_worthwhile = False
        """Whether the last batch was a large one: the next requests will come together as well."""

    def add(self, step: Callable[[], None], abort: Callable[[], None]) -> None:
        """Do this step with those of the others.

        ``abort`` cuts its connection should the step fail. An answer may be missing then: whoever waits for
        it would wait forever, or take the next one for it.
        """
        self._steps.append((step, abort))
        self.begin()

    def begin(self) -> None:
        """Let the next turn do what is added until then."""
        if not self.is_due:
            self.is_due = True
            self._loop.call_soon(self._run)

    def gathers(self, waiting: int) -> bool:
        """Whether an answer should go with those of others, of which ``waiting`` are in progress."""
        return self.is_due or waiting > _FEW

    def _run(self) -> None:
        steps = self._steps
        count = len(steps)
        self.is_worthwhile = count > _FEW
        try:
            drain(steps, _run_step, self._share.has_time, min(count, self._steps_max), _UNTIMED)
        finally:  # also after a step that failed: it must not take the others with it
            self.is_due = bool(steps)
            if steps:
                self._loop.call_soon(self._run)


def _run_step(item: _Step) -> None:
    step, abort = item
    try:
        step()
    except BaseException:
        abort()
        raise
