"""The journal thread (with group commit) and the worker thread, on virtual time.

The real ``JournalCore`` and the real jobs run. Each group or job is one event, after a random latency.
Operations queued during a write join the next group. If the process dies, the current group or job runs
up to a random disk operation (``SimCrash``).
"""

from __future__ import annotations

import contextlib
import random
from collections import deque
from collections.abc import Callable, Sequence
from types import ModuleType
from typing import Any, TypeVar

from kvnode.disk.journal import REST_S, JournalCore, Operation
from kvnode.errors import InvariantBroken, KvnodeError
from kvnode.ports import Done, LogBase
from kvnode.raft.types import Entry, HardState
from tests.support.clock import NodeClock
from tests.support.disk import SimCrash, SimDisk

T = TypeVar("T")

OPERATIONS_OF_A_JOB = 12
"""A crash interrupts a job within this many disk operations, unless the job finishes first."""


class SimJournal:
    """Implements ``kvnode.ports.Journal``."""

    def __init__(
        self,
        journals: ModuleType,
        core: JournalCore,
        clock: NodeClock,
        disk: SimDisk,
        rng: random.Random,
        latency: Callable[[], float],
        on_writing: Callable[[Operation], None],
        on_durable: Callable[[Operation], None],
    ) -> None:
        self._journals = journals
        """The journal module of the build that this process runs."""
        self._core = core
        self._clock = clock
        self._disk = disk
        self._rng = rng
        self._latency = latency
        self._on_writing = on_writing
        self._on_durable = on_durable
        self._queue: list[tuple[Operation, Callable[[KvnodeError | None], None]]] = []
        self._running: list[tuple[Operation, Callable[[KvnodeError | None], None]]] = []
        self._undelivered = 0
        self._failure: KvnodeError | None = None
        self.groups = 0
        self._rests = False

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        done: Callable[[KvnodeError | None], None],
    ) -> None:
        """See ``Journal``."""
        if hard_state is None and not entries and not self.pending():
            self._undelivered += 1
            self._clock.call_soon(self._deliver, [done], self._failure)
            return
        self._put(self._journals.Save(hard_state, tuple(entries)), done)

    def compact(self, base: LogBase, done: Callable[[KvnodeError | None], None]) -> None:
        """See ``Journal``."""
        self._put(self._journals.Compact(base), done)

    def reset(self, base: LogBase, done: Callable[[KvnodeError | None], None]) -> None:
        """See ``Journal``."""
        self._put(self._journals.Reset(base), done)

    def pending(self) -> int:
        """See ``Journal``."""
        return len(self._queue) + len(self._running) + self._undelivered

    def _put(self, operation: Operation, done: Callable[[KvnodeError | None], None]) -> None:
        self._queue.append((operation, done))
        if not self._running:
            self._clock.call_later(0.00002, self._begin)

    def _begin(self) -> None:
        if self._running or not self._queue:
            return
        self._running, self._queue = self._queue, []
        for operation, _ in self._running:
            self._on_writing(operation)
        self._clock.call_later(self._latency(), self._finish)

    def _finish(self) -> None:
        taken, self._running = self._running, []
        self.groups += 1
        if self._failure is None:
            try:
                self._core.run([operation for operation, _ in taken])
            except KvnodeError as error:
                self._failure = error
            else:
                for operation, _ in taken:
                    self._on_durable(operation)
        self._undelivered += len(taken)
        self._clock.call_soon(self._deliver, [done for _, done in taken], self._failure)
        if self._queue:
            self._begin()
        elif self._failure is None:
            self._core.maintain()
            self._rest_later()

    def _rest_later(self) -> None:
        if not self._rests:
            self._rests = True
            self._clock.call_later(REST_S, self._rest, self.groups)

    def _rest(self, groups: int) -> None:
        """Run the idle step after one to two times ``REST_S`` without writes."""
        self._rests = False
        if groups != self.groups or self._running or self._queue:
            self._rest_later()
        else:
            self._core.rest()
            self._failure = self._failure or self._core.failure

    def _deliver(
        self, dones: list[Callable[[KvnodeError | None], None]], failure: KvnodeError | None
    ) -> None:
        for done in dones:
            self._undelivered -= 1
            done(failure)

    def die(self) -> None:
        """Simulate a kill, which may leave the current group partially written."""
        if (self._running or self._rests) and self._failure is None and self._rng.random() < 0.7:
            self._disk.crash_after = self._rng.randrange(OPERATIONS_OF_A_JOB)
            with contextlib.suppress(SimCrash, KvnodeError):
                self._core.run([operation for operation, _ in self._running])
                self._core.rest()
        self._queue.clear()
        self._running.clear()


class SimWorker:
    """Implements ``kvnode.ports.Worker``."""

    def __init__(
        self, clock: NodeClock, disk: SimDisk, rng: random.Random, latency: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._disk = disk
        self._rng = rng
        self._latency = latency
        self._jobs: deque[tuple[Callable[[], Any], Done[Any]]] = deque()
        self._busy = False
        self._free_at = 0.0
        """Local time at which the last job finishes."""

    def submit(self, job: Callable[[], T], done: Done[T]) -> None:
        """See ``Worker``."""
        self._jobs.append((job, done))
        if not self._busy:
            self._busy = True
            self._run_next()

    def _run_next(self) -> None:
        waits = max(0.0, self._free_at - self._clock.time())
        self._clock.call_later(waits + self._latency(), self._run)

    def _run(self) -> None:
        job, done = self._jobs.popleft()
        value: Any = None
        error: KvnodeError | None = None
        try:
            value = job()
        except KvnodeError as failure:
            error = failure
        except Exception as failure:  # noqa: BLE001  # as ThreadWorker does
            error = InvariantBroken(f"a job broke: {failure!r}")
        # A job's CPU time delays its completion and the next job, but does not block the event loop.
        took, self._clock.worked = self._clock.worked, 0.0
        self._free_at = self._clock.time() + took
        self._clock.call_later(took, done, value, error)
        self._busy = bool(self._jobs)
        if self._busy:
            self._run_next()

    def die(self) -> None:
        """Simulate a kill, which may leave the current job partially done."""
        if self._jobs and self._rng.random() < 0.7:
            self._disk.crash_after = self._rng.randrange(OPERATIONS_OF_A_JOB)
            with contextlib.suppress(SimCrash, KvnodeError):
                self._jobs[0][0]()
        self._jobs.clear()
