"""Time budgets that limit how long each kind of work runs in one event-loop iteration.

Each kind of work has its own budget, so none can starve another. All budgets of a loop count from the
same moment, the first check of any of them in that iteration, so they overlap instead of adding up.
Work that starts late in an iteration gets only a small part of its budget.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import closing
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from kvnode.common.scheduling.steps import Steps, drain

_MIN_FRACTION: Final = 1 / 6
"""The fraction of its budget that a kind of work gets no matter how late it starts."""


class Loop(Protocol):
    """The part of an event loop that sliced work needs. The simulator provides its own."""

    def time(self) -> float:
        """Return the monotonic time in seconds."""

    def call_soon(self, callback: Callable[[], object], /) -> object:
        """Run a callback in the next iteration."""


class _Iterations:
    """Numbers the iterations of one event loop in which a budget is checked."""

    __slots__ = ("began", "has_ended", "number")

    def __init__(self) -> None:
        self.number = 0
        self.began = 0.0
        self.has_ended = True

    def begin(self, now: float) -> None:
        self.number += 1
        self.began = now
        self.has_ended = False

    def end(self) -> None:
        self.has_ended = True


_ITERATIONS: Final[WeakKeyDictionary[Loop, _Iterations]] = WeakKeyDictionary()
"""The iterations of each loop, shared by all budgets of that loop."""


class TimeBudget:
    """A time budget for one kind of work, renewed in every event-loop iteration.

    For example, parsing a transaction or building a list can take a millisecond or more. When dozens
    arrive together, the budget lets other requests run between them.
    """

    __slots__ = (
        "_at_least", "_budget_s", "_checks", "_iterations", "_loop", "_must_yield", "_number", "_until",
    )  # fmt: skip

    def __init__(
        self,
        budget_s: float,
        loop: Loop | None = None,
        *,
        at_least: int = 1,
        must_yield: Callable[[], bool] | None = None,
    ) -> None:
        """Allow new work to start during the first ``budget_s`` seconds of each iteration.

        ``at_least`` items may start in every iteration, however late it is. ``loop`` defaults to the
        loop that runs the first check. If ``must_yield`` returns True at an iteration's first check, the
        work gets only as much time as if it had started late.
        """
        self._budget_s, self._loop, self._at_least = budget_s, loop, at_least
        self._must_yield = must_yield
        self._iterations: _Iterations | None = None
        self._number = 0
        """The number of the iteration for which the budget was last renewed."""
        self._checks = 0
        self._until = 0.0
        """The loop time at which the budget for the current iteration runs out."""

    def left_s(self) -> float:
        """Return the seconds left in this iteration. The result is negative if the budget is overdrawn."""
        loop = asyncio.get_running_loop() if self._loop is None else self._loop
        now = loop.time()
        iterations = self._iterations
        if iterations is None:
            iterations = self._iterations = _ITERATIONS.setdefault(loop, _Iterations())
        if iterations.has_ended:
            iterations.begin(now)
            loop.call_soon(iterations.end)
        if self._number != iterations.number:
            self._number, self._checks = iterations.number, 0
            self._until = now + self._budget_s * _MIN_FRACTION
            if self._must_yield is None or not self._must_yield():
                self._until = max(self._until, iterations.began + self._budget_s)
        return self._until - now

    def has_time(self, later_s: float = 0.0) -> bool:
        """Return whether one more item may start in this iteration.

        ``later_s`` is the time that the item will cost in a later iteration. It is deducted from this
        one.
        """
        left_s = self.left_s()
        self._until -= later_s
        self._checks += 1
        return self._checks <= self._at_least or left_s > 0

    async def wait(self) -> None:
        """Wait for an iteration that has time left, which may be the current one. Waiters resume in
        order.
        """
        while not self.has_time():  # noqa: ASYNC110
            await asyncio.sleep(0)


def deadline(seconds: float, clock: Callable[[], float]) -> Callable[[], bool]:
    """Return a ``has_time`` function for a single slice, which is true for the next ``seconds``."""
    end = clock() + seconds
    return lambda: clock() < end


class WorkQueue:
    """Drives generators that share one time budget, however many of them are waiting."""

    __slots__ = ("_budget", "_is_due", "_is_round_robin", "_loop", "_waiting")

    def __init__(
        self, budget_s: float, loop: Loop | None = None, *, is_round_robin: bool = False
    ) -> None:
        """Run queued work for ``budget_s`` seconds per iteration. With 0, each iteration runs one step.

        Work completes in FIFO order, unless ``is_round_robin`` gives each slice to the next generator.
        """
        self._loop = loop
        self._budget = TimeBudget(budget_s, loop)
        self._waiting: deque[Steps[None]] = deque()
        self._is_round_robin = is_round_robin
        self._is_due = False

    def begin(self, work: Steps[None]) -> None:
        """Run the first step now, so that short work never waits, and queue the remaining steps."""
        if _advance(work):
            self._waiting.append(work)
            if not self._is_due:
                self._run_slice()

    def add(self, work: Steps[None]) -> None:
        """Queue work for later iterations. Closing the generator cancels it."""
        self._waiting.append(work)
        if not self._is_due:
            self._is_due = True
            (self._loop or asyncio.get_running_loop()).call_soon(self._run_slice)

    async def run[T](self, steps: Steps[T]) -> T:
        """Queue work, and return its result in a later iteration than its last step."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        work = _completing(steps, future)
        self.add(work)
        with closing(work):
            return await future

    def _run_slice(self) -> None:
        waiting = self._waiting
        self._is_due = True
        try:
            if self._budget.has_time():
                drain(waiting, self._step, self._budget.has_time)
        finally:
            self._is_due = bool(waiting)
            if self._is_round_robin:
                waiting.rotate(-1)
            if waiting:
                (self._loop or asyncio.get_running_loop()).call_soon(self._run_slice)

    def _step(self, work: Steps[None]) -> None:
        if _advance(work):
            self._waiting.appendleft(work)


def _completing[T](steps: Steps[T], future: asyncio.Future[T]) -> Steps[None]:
    try:
        result = yield from steps
    except Exception as error:  # noqa: BLE001  # the waiting task raises it
        if not future.done():
            future.set_exception(error)
    else:
        if not future.done():
            future.set_result(result)


def _advance(work: Steps[None]) -> bool:
    for _ in work:
        return True
    return False
