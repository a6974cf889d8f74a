"""Work that can be done a little at a time.

A command whose work grows with the data is a generator: it yields after each row or so, and whoever runs it
may let others have their turn there. What it does is the same wherever it pauses.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from typing import Any, Final, TypeVar

T = TypeVar("T")

Job = Callable[[], None]
"""Something that waits for the disk: any thread may do it, and the step after it comes when it is done."""

Steps = Generator[Any, None, T]
"""Yields None after each step of some microseconds, or a ``Job``, and returns the outcome."""

STEPS: Final = 4
"""Between two looks at the clock."""
FREED: Final = 50
"""Rows that are freed in one step."""
UNLIMITED: Final = 1 << 30
"""A step limit that is never reached: only the time budget ends the slice."""


def take_share(
    work: Steps[Any], steps_max: int, has_time: Callable[[], bool], stride: int = STEPS
) -> Job | None:
    """Run one slice of a generator.

    The slice ends after ``steps_max`` steps, at a ``Job``, or when ``has_time`` returns False. That is
    checked after every ``stride`` steps, so short work never reads the clock.

    Returns:
        The job that ended the slice, if any. The caller must run it before the next slice.

    Raises:
        StopIteration: The work is complete. The exception's ``value`` is its result.
    """
    for step in range(1, steps_max + 1):
        job: Job | None = next(work)
        if job is not None:
            return job
        if step % stride == 0 and not has_time():
            break
    return None


def drain(
    queue: deque[T],
    handle: Callable[[T], None],
    has_time: Callable[[], bool],
    steps_max: int = UNLIMITED,
    stride: int = 1,
) -> None:
    """Run one slice of a queue: pop items from the front and pass each to ``handle``.

    The slice ends as in ``take_share``, or when the queue is empty. If ``handle`` raises an exception, its
    item is dropped and the others stay queued, so schedule the next slice in a ``finally`` clause.
    """
    for step in range(steps_max):
        if not queue or (step and step % stride == 0 and not has_time()):
            return
        handle(queue.popleft())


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
