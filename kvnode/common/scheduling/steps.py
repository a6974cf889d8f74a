"""Work that is split into short steps, and the functions that run it.

An operation whose cost grows with the data is written as a generator that yields after about every row.
The caller may pause at any yield to let other work run. The result does not depend on where it pauses.
"""

from collections import deque
from collections.abc import Callable, Generator
from typing import Any, Final

Job = Callable[[], None]
"""Blocking disk I/O that a generator hands to its caller. Any thread may run it, and the generator must
not be resumed until it has finished.
"""

type Steps[T] = Generator[Any, None, T]
"""A generator that yields None after each step of a few microseconds, or a ``Job``, and returns its
result.
"""

DEFAULT_STRIDE: Final = 4
"""The default number of steps between two checks of the time budget."""
ROWS_FREED_PER_STEP: Final = 50
"""The number of rows that ``free`` releases per step."""
UNLIMITED: Final = 1 << 30
"""A step limit that is never reached: only the time budget ends the slice."""


def run_slice(
    work: Steps[Any], steps_max: int, has_time: Callable[[], bool], stride: int = DEFAULT_STRIDE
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


def completes(work: Steps[None], has_time: Callable[[], bool]) -> bool:
    """Run the first slice of work that yields no jobs, and return whether that was all of it."""
    try:
        run_slice(work, UNLIMITED, has_time, 1)
    except StopIteration:
        return True
    return False


class Stopwatch:
    """Measures the time that sliced work runs, without its pauses."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.seconds = 0.0

    def timed[T](self, work: Steps[T], stride: int) -> Steps[T]:
        """Run ``stride`` steps of ``work`` per step, and add their duration to ``seconds``."""
        while True:
            started = self._clock()
            try:
                job = run_slice(work, stride, lambda: True, stride)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                self.seconds += self._clock() - started
            yield job


def drain[T](
    queue: deque[T],
    handle: Callable[[T], None],
    has_time: Callable[[], bool],
    steps_max: int = UNLIMITED,
) -> None:
    """Run one slice of a queue: pop items from the front and pass each to ``handle``.

    The slice ends as in ``run_slice`` with a stride of 1, or when the queue is empty. If ``handle`` raises an
    exception, its item is dropped and the others stay queued, so schedule the next slice in a ``finally``
    clause.
    """
    for step in range(steps_max):
        if not queue or (step and not has_time()):
            return
        handle(queue.popleft())


def finish[T](steps: Steps[T]) -> T:
    """Run all remaining steps and jobs without pausing, and return the result."""
    while True:
        try:
            job = next(steps)
        except StopIteration as end:
            outcome: T = end.value
            return outcome
        if job is not None:
            job()


def free(rows: dict[Any, Any] | list[Any] | set[Any]) -> Steps[None]:
    """Empty a collection in steps. Dropping a large one all at once would stall the loop for 80 ns per
    row.
    """
    drop: Callable[[], object] = rows.popitem if isinstance(rows, dict) else rows.pop
    while rows:
        for _ in range(min(ROWS_FREED_PER_STEP, len(rows))):
            drop()
        yield
