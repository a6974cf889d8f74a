"""Work that can be done a little at a time.

A command whose work grows with the data is a generator: it yields after each row or so, and whoever runs it
may let others have their turn there. What it does is the same wherever it pauses.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, TypeVar

T = TypeVar("T")

Job = Callable[[], None]
"""Something that waits for the disk: any thread may do it, and the step after it comes when it is done."""

Steps = Generator[Any, None, T]
"""Yields None after each step of some microseconds, or a ``Job``, and returns the outcome."""

TURN_S: Final = 0.004
"""Time for such work in one turn: a step may cost a hundred times as much as another."""
STEPS: Final = 4
"""Between two looks at the clock."""
FREED: Final = 50
"""Rows that are freed in one step."""


def take_share(work: Steps[Any], steps_max: int, has_time: Callable[[], bool]) -> Job | None:
    """Do as much of some work as one turn has time for; return a job at which it has stopped.

    Raises:
        StopIteration: It is done.
    """
    for step in range(1, steps_max + 1):
        job: Job | None = next(work)
        if job is not None:
            return job
        if step % STEPS == 0 and not has_time():  # most turns end before: they need no clock
            break
    return None


def finish(steps: Steps[T]) -> T:
    """Do all that is left in one go."""
    while True:
        try:
            job = next(steps)
        except StopIteration as end:
            outcome: T = end.value
            return outcome
        if job is not None:
            job()


def free(rows: dict[Any, Any] | list[Any] | set[Any]) -> Steps[None]:
    """Empty a collection that nobody needs any more: to drop a large one would be one long step, some 80 ns a
    row.
    """
    drop: Callable[[], object] = rows.popitem if isinstance(rows, dict) else rows.pop
    while rows:
        for _ in range(min(FREED, len(rows))):
            drop()
        yield
