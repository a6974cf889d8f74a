"""The journal thread (with group commit) and the worker thread, on virtual time.

The real ``JournalCore`` and the real jobs run. Each group or job is one event, after a random latency.
Operations queued during a write join the next group. If the process dies, the current group or job runs
up to a random disk operation (``SimCrash``). A scripted test can ``hold`` a thread and ``release`` its work.
"""

import contextlib
import random
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from kvnode.errors import InvariantBroken, KvnodeError
from kvnode.server.core.raft.types import Entry, HardState
from kvnode.server.replication.disk.journal import REST_S, JournalCore, Operation
from kvnode.server.replication.ports import Done, LogBase
from tests.support.disk import SimCrash

if TYPE_CHECKING:
    from tests.support.machine import Machine

Written = Callable[[KvnodeError | None], None]

OPERATIONS_OF_A_JOB = 12
"""A crash interrupts a job within this many disk operations, unless the job finishes first."""
_HUNG_POLL_S = 0.1


class _Thread:
    """A queue of work with completion callbacks."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._clock = machine.clock
        self._queue: list[tuple[Any, Any]] = []
        self.hold = False
        """Whether new work waits in ``held``."""
        self.held: list[tuple[Any, Any]] = []

    def release(self, count: int | None = None) -> None:
        """Run the oldest held work, by default all of it, and call its callbacks immediately."""
        assert not self._queue, "earlier work is still running"
        for _ in self.held[:count]:
            self._run_now(*self.held.pop(0))

    def _put(self, work: Any, done: Any) -> None:
        if not self.hold and not self.held:
            self._queue.append((work, done))
            self._wake()
            return
        self.held.append((work, done))
        if not self.hold:  # It must not overtake the held work.
            self._clock.call_soon(self.release)

    def _wake(self) -> None:
        raise NotImplementedError

    def _run_now(self, work: Any, done: Any) -> None:
        raise NotImplementedError

    def _run_partly(self, job: Callable[[], object], rng: random.Random) -> None:
        if rng.random() < 0.7:
            self._machine.disk.crash_within(OPERATIONS_OF_A_JOB, rng)
            with contextlib.suppress(SimCrash, KvnodeError):
                job()


class SimJournal(_Thread):
    """Implements ``kvnode.server.replication.ports.Journal``."""

    def __init__(self, machine: Machine, core: JournalCore) -> None:
        super().__init__(machine)
        self._module = machine.build.module("disk.journal")
        self._core = core
        self._running: list[Operation] = []
        """The group that is being written. It stays at the head of the queue until it is durable."""
        self._undelivered = 0
        self._groups = 0
        self._rests = False

    def save(self, hard_state: HardState | None, entries: Sequence[Entry], done: Written) -> None:
        if hard_state is None and not entries and not self.pending():
            self._undelivered += 1
            self._clock.call_soon(self._deliver, [done], self._core.failure)
        else:
            self._put(self._module.Save(hard_state, tuple(entries)), done)

    def compact(self, base: LogBase, done: Written) -> None:
        self._put(self._module.Compact(base), done)

    def reset(self, base: LogBase, done: Written) -> None:
        self._put(self._module.Reset(base), done)

    def roll(self, done: Written) -> None:
        self._put(self._module.Roll(), done)

    def extents(self) -> dict[str, int]:
        return self._core.extents()

    def is_compaction_postponed(self) -> bool:
        return self._core.is_compaction_postponed()

    def pending(self) -> int:
        return len(self.held) + len(self._queue) + self._undelivered

    def _wake(self) -> None:
        if not self._running:
            self._clock.call_later(self._machine.wake_up_s, self._begin)

    def _run_now(self, work: Operation, done: Written) -> None:
        self._write([work])
        done(self._core.failure)

    def _begin(self) -> None:
        if self._queue and not self._running:
            self._running = [operation for operation, _ in self._queue]
            for operation in self._running:
                self._machine.on_writing(operation)
            self._clock.call_later(self._machine.disk_latency(), self._finish)

    def _write(self, group: list[Operation]) -> None:
        self._groups += 1
        try:
            self._core.run(group)
        except KvnodeError:
            return  # The core retains the failure.
        for operation in group:
            self._machine.on_durable(operation)

    def _finish(self) -> None:
        if self._machine.is_disk_hung:
            self._clock.call_later(_HUNG_POLL_S, self._finish)
            return
        group, self._running = self._running, []
        callbacks = [done for _, done in self._queue[: len(group)]]
        del self._queue[: len(group)]
        self._write(group)
        self._undelivered += len(group)
        self._clock.call_soon(self._deliver, callbacks, self._core.failure)
        if self._queue:
            self._begin()
        elif self._core.failure is None:
            self._core.maintain()
            self._rest_later()

    def _rest_later(self) -> None:
        if not self._rests:
            self._rests = True
            self._clock.call_later(REST_S, self._rest, self._groups)

    def _rest(self, groups: int) -> None:
        """Run the idle step after one to two times ``REST_S`` without writes."""
        self._rests = False
        if groups != self._groups or self._queue:
            self._rest_later()
        else:
            self._core.rest()

    def _deliver(self, callbacks: list[Written], failure: KvnodeError | None) -> None:
        for done in callbacks:
            self._undelivered -= 1
            done(failure)

    def interrupt(self, rng: random.Random) -> None:
        """Simulate a kill, which may leave the current group partially written."""
        if (self._running or self._rests) and self._core.failure is None:
            self._run_partly(lambda: (self._core.run(self._running), self._core.rest()), rng)


class SimWorker(_Thread):
    """Implements ``kvnode.server.replication.ports.Worker``."""

    submit_error: KvnodeError | None = None
    """If set, jobs fail with this error instead of running."""
    _free_at = 0.0
    """Local time at which the last job finishes."""

    def __init__(self, machine: Machine, *, is_instant: bool = False) -> None:
        """With ``is_instant``, jobs have no latency, and draw no random numbers."""
        super().__init__(machine)
        self._latency = float if is_instant else machine.disk_latency

    def submit(self, job: Callable[[], Any], done: Done[Any]) -> None:
        self._put(job, done)

    def _wake(self) -> None:
        if len(self._queue) == 1:
            self._schedule()

    def _schedule(self) -> None:
        waits = max(0.0, self._free_at - self._clock.time())
        self._clock.call_later(waits + self._latency(), self._run)

    def _run_now(self, work: Callable[[], Any], done: Done[Any]) -> None:
        done(*self._outcome(work))

    def _outcome(self, job: Callable[[], Any]) -> tuple[Any, KvnodeError | None]:
        try:
            return (None, self.submit_error) if self.submit_error else (job(), None)
        except KvnodeError as failure:
            return None, failure
        except Exception as failure:  # noqa: BLE001  # as ThreadWorker does
            return None, InvariantBroken(f"a job broke: {failure!r}")

    def _run(self) -> None:
        if self._machine.is_disk_hung:
            self._clock.call_later(_HUNG_POLL_S, self._run)
            return
        job, done = self._queue.pop(0)
        outcome = self._outcome(job)
        # A job's CPU time delays its completion and the next job, but does not block the event loop.
        took, self._clock.worked = self._clock.worked, 0.0
        self._free_at = self._clock.time() + took
        self._clock.call_later(took, done, *outcome)
        if self._queue:
            self._schedule()

    def interrupt(self, rng: random.Random) -> None:
        """Simulate a kill, which may leave the current job partially done."""
        if self._queue:
            self._run_partly(self._queue[0][0], rng)
