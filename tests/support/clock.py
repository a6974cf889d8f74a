"""Virtual time: a global event queue, and one clock for each simulated process.

Events are ordered by time and then by sequence number, so their order depends only on the seed. A clock
may run at 0.5 to 2 times the true rate. It may also be paused, as by SIGSTOP: monotonic time keeps
advancing, and the deferred events run in order afterwards.

CPU time is modelled by ``NodeClock.worked``. An event takes effect when it starts, and its process then
stays busy for that long while other processes continue. When a process exits, its remaining events are
dropped.
"""

import asyncio
import heapq
import math
import random
from collections.abc import Callable
from typing import Any


def derive(seed: int, purpose: str) -> random.Random:
    """Return an independent random generator for one purpose.

    String seeds are hashed with SHA-512, so the result does not depend on ``PYTHONHASHSEED``.
    """
    return random.Random(f"{seed}/{purpose}")


class Event:
    """A scheduled call. Also implements the ``Timer`` port."""

    __slots__ = ("args", "callback", "clock", "when")

    def __init__(
        self,
        when: float,
        clock: NodeClock | None,
        callback: Callable[..., object],
        args: tuple[Any, ...],
    ) -> None:
        self.when = when
        self.clock = clock
        self.callback: Callable[..., object] | None = callback
        self.args = args

    def cancel(self) -> None:
        """Cancel the call. Idempotent."""
        self.callback = None
        self.args = ()


class World:
    """The simulation's true time and event queue."""

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        """Number of events run so far."""
        self._heap: list[tuple[float, int, Event]] = []
        self._numbers = 0
        self.after_event: Callable[[], None] | None = None
        """One-shot callback that runs after the current event and its clock's ``after_event``."""

    def at(
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        clock: NodeClock | None = None,
    ) -> Event:
        """Schedule a call at a true time, or immediately if that time has passed."""
        return self.plan(when, clock, callback, args)

    def plan(
        self,
        when: float,
        clock: NodeClock | None,
        callback: Callable[..., object],
        args: tuple[Any, ...],
    ) -> Event:
        """Schedule a call like ``at``, without the cost of packing arguments."""
        if when < self.now:
            when = self.now
        event = Event(when, clock, callback, args)
        self._push(when, event)
        return event

    def _push(self, when: float, event: Event) -> None:
        self._numbers += 1
        heapq.heappush(self._heap, (when, self._numbers, event))

    def after(
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        clock: NodeClock | None = None,
    ) -> Event:
        """Schedule a call after ``delay`` seconds of true time."""
        return self.plan(self.now + delay, clock, callback, args)

    def step(self, until: float = math.inf) -> bool:
        """Run the next event that is due by ``until``. Returns False when there is none."""
        while self._heap and self._heap[0][0] <= until:
            when, _, event = heapq.heappop(self._heap)
            callback, clock = event.callback, event.clock
            if callback is None or (clock is not None and clock.dead):
                continue
            self.now = when
            if clock is not None:
                if clock.paused:
                    clock.deferred.append(event)
                    continue
                if when < clock.busy_until:
                    self._push(clock.busy_until, event)
                    continue
                clock.worked = 0.0  # Do not charge for work done by checkers.
            self.events += 1
            event.callback = None
            callback(*event.args)
            if clock is not None:
                if clock.worked:
                    clock.busy_until = when + clock.worked
                if clock.after_event is not None:
                    clock.after_event()
            if self.after_event is not None:
                look, self.after_event = self.after_event, None
                look()
            return True
        return False

    def run_until(self, when: float, events_max: int = 2_000_000) -> None:
        """Run all events up to a true time.

        Raises:
            RuntimeError: More than ``events_max`` events ran, which indicates a busy loop.
        """
        stop = self.events + events_max
        while self.step(when):
            if self.events > stop:
                raise RuntimeError(f"more than {events_max} events before {when}: a busy loop")
        self.now = max(self.now, when)


class LoopWorld(World):
    """A world whose events the running asyncio loop runs when they are due.

    A test may also run them itself, to start a cluster or commit a write without awaiting anything.
    """

    _reached = 0.0
    """The time of the last event that the loop found due. New events come after it."""

    def _push(self, when: float, event: Event) -> None:
        # The queue stays here, because asyncio does not keep the order of timers with equal deadlines.
        event.when = max(when, self._reached)
        super()._push(event.when, event)
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return
        if when > self.now:
            loop.call_later(event.when - self.now, self._run_through, event)
        else:
            loop.call_soon(self._run_through, event)

    def _run_through(self, event: Event) -> None:
        when = event.when
        self._reached = max(self._reached, when)
        while (
            event.callback is not None
            and not (event.clock and event.clock.dead)
            and self.step(when)
        ):
            pass


class NodeClock:
    """Implements ``kvnode.server.replication.ports.Scheduler`` for one simulated process."""

    def __init__(self, world: World, name: str, rate: float = 1.0, start: float = 0.0) -> None:
        self.world = world
        self.name = name
        self.rate = rate
        self.dead = False
        self.paused = False
        self.deferred: list[Event] = []
        self.worked = 0.0
        """Simulated CPU seconds used by the current event."""
        self.busy_until = 0.0
        """True time until which the process is busy."""
        self.after_event: Callable[[], None] | None = None
        """Runs the invariant checks after each event of this process."""
        self._start = start
        self._born = world.now

    def time(self) -> float:
        """Return the local monotonic time in seconds."""
        return self._start + (self.world.now - self._born) * self.rate

    def run_at(self, rate: float) -> None:
        """Change the clock rate. Existing timers keep their true deadlines."""
        self._start, self._born, self.rate = self.time(), self.world.now, rate

    def step(self, seconds: float) -> None:
        """Jump forward, as after a virtual machine was suspended."""
        assert seconds >= 0
        self._start += seconds

    def lose(self, seconds: float) -> None:
        """Take back the last ``seconds`` of true time, for which the process must have been paused."""
        self._start -= seconds * self.rate

    def call_soon(self, callback: Callable[..., object], *args: Any) -> Event:
        """Schedule a call for the next event-loop iteration, in FIFO order."""
        world = self.world
        return world.plan(world.now, self, callback, args)

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any) -> Event:
        """Schedule a call after ``delay`` seconds of local time."""
        world = self.world
        return world.plan(world.now + max(0.0, delay) / self.rate, self, callback, args)

    def pause(self) -> None:
        """Pause the process, like SIGSTOP."""
        self.paused = True

    def resume(self) -> None:
        """Resume the process, like SIGCONT, and run the deferred events in order."""
        self.paused = False
        deferred, self.deferred = self.deferred, []
        for event in deferred:
            if event.callback is not None:
                later = self.world.at(self.world.now, self._run_deferred, event, clock=self)
                assert later.when == self.world.now

    @staticmethod
    def _run_deferred(event: Event) -> None:
        callback, args = event.callback, event.args
        if callback is not None:
            event.cancel()
            callback(*args)

    def kill(self) -> None:
        """Mark the process as dead, so that none of its events run."""
        self.dead = True
        self.deferred.clear()
