"""Batches the parsing of requests and the sending of responses across connections.

Code runs several times slower when it is not in the CPU's caches, and every receive or send system call
evicts it. So each stage is run for many connections in a row, instead of handling one connection from
start to finish. With 32 connections this saves a fifth of the leader's CPU time per read. With one
connection, nothing is delayed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from kvnode.ports import Scheduler
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import TimeBudget
from kvnode.scheduling.steps import drain

SMALL_BYTES: Final = 4096
"""Larger requests and responses are not batched, because holding many of them would use too much memory."""
PROBE: Final = b"GET /health"
"""The prefix of a health probe request."""
STEPS_MAX: Final = 256
"""The step limit per event-loop iteration. It takes a few milliseconds, so heartbeats and timers stay
on time.
"""
_STRIDE: Final = 16
"""The number of steps between two checks of the time budget."""
_FEW: Final = 3
"""With this many connections or fewer, batching is not worth waiting for the next iteration."""

_Step = tuple[Callable[[], None], Callable[[], None]]
"""A step, and the function that aborts its connection."""


def is_batchable(data: bytes) -> bool:
    """Return whether received data may be delayed for a batch: it is small, and is not a health probe."""
    return 0 < len(data) <= SMALL_BYTES and not data.startswith(PROBE)


class IoBatcher:
    """Collects steps from many connections, and runs them together in the next event-loop iteration."""

    def __init__(self, loop: Scheduler, steps_max: int = STEPS_MAX) -> None:
        """Run at most ``steps_max`` steps per iteration."""
        self._loop = loop
        self._budget = TimeBudget(budget_table.IO_BATCH_S, loop)
        self._steps_max = steps_max
        self._steps: deque[_Step] = deque()
        self.is_due = False
        self.is_worthwhile = False
        """Whether the last batch was large, which predicts that the next requests also arrive together."""

    def add(self, step: Callable[[], None], abort: Callable[[], None]) -> None:
        """Add a step to the next batch.

        If the step raises, ``abort`` closes its connection. A response may be missing then, so the
        client would otherwise wait forever or mistake the next response for it.
        """
        self._steps.append((step, abort))
        self.begin()

    def begin(self) -> None:
        """Schedule a batch for the next iteration, unless one is already scheduled."""
        if not self.is_due:
            self.is_due = True
            self._loop.call_soon(self._run)

    def should_batch(self, waiting: int) -> bool:
        """Return whether a response should be batched, given ``waiting`` requests in progress."""
        return self.is_due or waiting > _FEW

    def _run(self) -> None:
        steps = self._steps
        count = len(steps)
        self.is_worthwhile = count > _FEW
        try:
            drain(steps, _run_step, self._budget.has_time, min(count, self._steps_max), _STRIDE)
        finally:  # a failed step must not strand the remaining ones
            self.is_due = bool(steps)
            if steps:
                self._loop.call_soon(self._run)


class StartQueue:
    """Limits the time per event-loop iteration in which requests are started. The others wait in order."""

    def __init__(self, loop: Scheduler, budget_s: float) -> None:
        self._loop = loop
        self._budget = TimeBudget(budget_s, loop)
        self._waiting: deque[tuple[float, _Step]] = deque()

    def may_start(self, later_s: float) -> bool:
        """Return whether a request may start now. It will cost ``later_s`` in later iterations."""
        return not self._waiting and self._budget.has_time(later_s)

    def add(self, later_s: float, start: Callable[[], None], abort: Callable[[], None]) -> None:
        """Queue a request that may not start now. ``abort`` is called if ``start`` raises."""
        if not self._waiting:
            self._loop.call_soon(self._run)
        self._waiting.append((later_s, (start, abort)))

    def _run(self) -> None:
        waiting = self._waiting
        try:
            while waiting and self._budget.has_time(waiting[0][0]):
                try:
                    # The step stays queued, so that ``add`` does not schedule a second run.
                    _run_step(waiting[0][1])
                finally:
                    waiting.popleft()
        finally:
            if waiting:
                self._loop.call_soon(self._run)


def _run_step(item: _Step) -> None:
    step, abort = item
    try:
        step()
    except BaseException:
        abort()
        raise
