"""Batches the parsing of requests and the sending of responses across connections.

Code runs several times slower when it is not in the CPU's caches, and every receive or send system call
evicts it. So each stage is run for many connections in a row, instead of handling one connection from
start to finish. With 32 connections this saves a fifth of the leader's CPU time per read. With one
connection, nothing is delayed.

In both queues of this module, users (``pipeline.Client``) take turns, so that one user's backlog does not
delay the others; see ``Turns``. A user that is alone gets every turn.
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import TimeBudget
from kvnode.common.scheduling.turns import Turns
from kvnode.server.replication.ports import Scheduler

SMALL_BYTES: Final = 4096
"""Larger requests and responses are not batched, because holding many of them would use too much memory."""
PROBE: Final = b"GET /health"
"""The prefix of a health probe request."""
STEPS_MAX: Final = 256
"""The step limit per event-loop iteration. It takes a few milliseconds, so heartbeats and timers stay
on time.
"""
TURN_STEPS: Final = 16
"""The most steps in one user's turn. A turn also ends with the time budget, so a user with expensive requests
starts fewer of them.
"""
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
        self._steps: Turns[_Step] = Turns(TURN_STEPS)
        self.is_due = False
        self.is_worthwhile = False
        """Whether the last batch was large, which predicts that the next requests also arrive together."""

    def add(self, step: Callable[[], None], abort: Callable[[], None], user: str = "") -> None:
        """Add a step to the next batch. Steps without a user share their turns.

        If the step raises, ``abort`` closes its connection. A response may be missing then, so the
        client would otherwise wait forever or mistake the next response for it.
        """
        self._steps.add(user, (step, abort))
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
        self.is_worthwhile = steps.count > _FEW
        left, unchecked = min(steps.count, self._steps_max), 0
        try:
            while left:
                if unchecked >= TURN_STEPS:  # a check costs as much as a short step
                    if not self._budget.has_time():
                        break
                    unchecked = 0
                length = min(steps.next_turn(), left)
                left -= length
                unchecked += length
                for _ in range(length):
                    _run_step(steps.pop())
        finally:  # a failed step must not strand the remaining ones
            self.is_due = steps.count > 0
            if self.is_due:
                self._loop.call_soon(self._run)


class StartQueue:
    """Limits the time per event-loop iteration in which requests are started. The others take turns."""

    def __init__(self, loop: Scheduler, budget_s: float, is_applying: Callable[[], bool]) -> None:
        """While ``is_applying`` is true, the store has a backlog, and requests get only the minimum time.

        Otherwise writes could start faster than they are applied. They would then wait in the Raft log,
        where users do not take turns.
        """
        self._loop = loop
        self._budget = TimeBudget(budget_s, loop, must_yield=is_applying)
        self._waiting: Turns[tuple[float, _Step]] = Turns(TURN_STEPS)
        self._is_due = False

    def may_start(self, later_s: float) -> bool:
        """Return whether a request may start now. It will cost ``later_s`` in later iterations."""
        return not self._is_due and self._budget.has_time(later_s)

    def add(
        self, later_s: float, start: Callable[[], None], abort: Callable[[], None], user: str = ""
    ) -> None:
        """Queue a request that may not start now. ``abort`` is called if ``start`` raises."""
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._run)
        self._waiting.add(user, (later_s, (start, abort)))

    def _run(self) -> None:
        waiting = self._waiting
        try:
            while waiting.count and self._budget.has_time():
                self._run_turn()
        finally:
            self._is_due = waiting.count > 0
            if self._is_due:
                self._loop.call_soon(self._run)

    def _run_turn(self) -> None:
        """Start at least one request of the next turn, so that no user loses a turn to the budget."""
        waiting = self._waiting
        for started in range(waiting.next_turn()):
            has_time = self._budget.has_time(waiting.peek()[0])
            if started and not has_time:
                return
            _run_step(waiting.pop()[1])


def _run_step(item: _Step) -> None:
    step, abort = item
    try:
        step()
    except BaseException:
        abort()
        raise
