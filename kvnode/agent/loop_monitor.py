"""Finds the turns of the event loop that take too long.

One loop does everything: while one of its turns lasts, no request, health probe or heartbeat is answered.
So work is cut into slices, and no turn should take longer than 10 ms. This module notices those that do.

A thread looks at the loop a hundred times a second, and less often at an idle one. If the loop has worked
since, the thread asks it for a sign of life and measures how long that takes. Nothing is added to the turns
themselves: the thread takes two percent of a core, whatever the number of requests. (The loop's own
``slow_callback_duration`` exists in debug mode only, sees single callbacks, and costs each of them two looks
at the clock.)

To say what a turn did, the thread interrupts one that goes on, and the handler notes where the loop's thread
is. It must not read that stack itself: in Python 3.11, ``sys._current_frames`` can make a process that is at
work crash (python/cpython#111363) or stand still (#106883). Compiled functions have no frames, so of a
release only the interpreted ones are named.
"""

from __future__ import annotations

import asyncio
import gc
import signal
import threading
import time
from _thread import interrupt_main
from bisect import bisect_left
from collections.abc import Iterator
from queue import Empty, SimpleQueue
from types import FrameType
from typing import Any, Final

import structlog
from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.http.metrics import add_histogram
from kvnode.transport.metrics import LogLimiter

_LOG = structlog.get_logger("kvnode.agent")

LONG_S: Final = 0.010
"""A turn that lasts longer is counted and logged."""
_LOOK_S: Final = 0.010
"""Between two looks at the loop. What a turn did before the look is not measured: a turn that is less than
this above ``LONG_S`` may be missed."""
_IDLE_LOOK_S: Final = 0.025
"""The same while the loop is idle: each look costs the machine 10 to 50 µs."""
_BUSY: Final = 0.25
"""Part of ``_LOOK_S``: a loop that has worked less since the last look is idle, and is not asked."""
_LOG_INTERVAL_S: Final = 60.0
"""A line about the same cause and module comes at most this often; the metric counts every turn."""
_INTERRUPT_S: Final = LONG_S / 2
"""A turn that has gone on for so long is asked where it is."""
_SIGNAL: Final = signal.SIGURG
"""Only its handler is used: nothing is sent, so no system call is interrupted."""
_NAMED: Final = 6
"""Functions in a line, from the innermost outwards."""
_WAITED_S: Final = 0.1
"""A turn that mostly waited is logged from here on: on a crowded machine there are many."""
BUCKETS_S: Final = (0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
"""Upper bounds of the histogram."""
_WORK: Final = "work"
_COLLECTION: Final = "garbage collection"
_WAITING: Final = "waiting"
"""For a processor, a disk or another thread: the turn itself worked for less than ``LONG_S``."""


class LoopMonitor(Collector):
    """Watches the event loop in which it is made."""

    def __init__(self) -> None:
        """Watch nothing yet."""
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._clock = 0
        """Processor time of the loop's thread."""
        self._is_open = threading.Lock()
        """Held until ``close``: whoever waits for it sleeps meanwhile."""
        self._is_open.acquire()
        self._thread = threading.Thread(target=self._run, name="loop monitor", daemon=True)
        self._signs: SimpleQueue[None] = SimpleQueue()
        """The loop's signs of life. A queue of C wakes a thread with fewer hand-overs than an Event."""
        self._limiter = LogLimiter(_LOG_INTERVAL_S)
        self._turns = {
            cause: [0.0] * (len(BUCKETS_S) + 2) for cause in (_WORK, _COLLECTION, _WAITING)
        }
        """Cause -> one count per bucket, one above all buckets, and the sum of seconds."""
        self._collecting_since = 0.0
        self._collected_s = 0.0
        """Time that all garbage collections have taken."""
        self._functions: list[str] = []
        """In which the present turn was found, the innermost first."""

    def start(self) -> None:
        """Begin to watch, where the system tells the processor time of one thread (macOS does not)."""
        if not hasattr(time, "pthread_getcpuclockid"):
            return
        self._clock = time.pthread_getcpuclockid(self._loop_thread)
        gc.callbacks.append(self._note_collection)
        if (
            threading.current_thread() is threading.main_thread()
        ):  # only that one can be interrupted
            signal.signal(_SIGNAL, self._note_functions)
        self._thread.start()

    def close(self) -> None:
        """End the thread, without waiting for it. Idempotent."""
        if self._is_open.locked():
            self._is_open.release()
        self._signs.put(None)
        if self._note_collection in gc.callbacks:
            gc.callbacks.remove(self._note_collection)

    def _note_collection(self, phase: str, _info: dict[str, Any]) -> None:
        now = time.monotonic()
        if phase == "start":
            self._collecting_since = now
        else:
            self._collected_s += now - self._collecting_since

    def _note_functions(self, _number: int, frame: FrameType | None) -> None:
        functions: list[str] = []
        while frame is not None and len(functions) < _NAMED:
            module = frame.f_globals.get("__name__", "")
            if module == "kvnode.agent.main":
                break  # it runs the loop
            if module.startswith("kvnode.") and module != __name__:
                functions.append(f"{module.removeprefix('kvnode.')}:{frame.f_code.co_qualname}")
            frame = frame.f_back
        self._functions = self._functions or functions

    # -- the thread ---------------------------------------------------------------------------------

    def _run(self) -> None:
        worked_s = time.clock_gettime(self._clock)
        pause_s = _LOOK_S
        collected_s, due = self._collected_s, time.monotonic() + pause_s
        while not self._is_open.acquire(timeout=pause_s):
            # Later than ``due`` if C code kept the interpreter from this thread.
            asked = time.monotonic()
            before_s, worked_s = worked_s, time.clock_gettime(self._clock)
            if worked_s - before_s < _BUSY * _LOOK_S:
                pause_s = _IDLE_LOOK_S
            else:
                # Processor time at ``due``, or a little more.
                due_s = min(worked_s, before_s + pause_s)
                pause_s = _LOOK_S
                try:
                    self._await_sign(is_late=asked - due > _INTERRUPT_S)
                except RuntimeError:
                    return  # the loop is closed
                now, worked_s = time.monotonic(), time.clock_gettime(self._clock)
                waited = worked_s - due_s < LONG_S
                lasted_s = now - (asked if waited else due)
                if lasted_s >= LONG_S and self._is_open.locked():
                    self._note(lasted_s, worked_s - due_s, self._collected_s - collected_s)
            collected_s, due = self._collected_s, time.monotonic() + pause_s

    def _await_sign(self, *, is_late: bool) -> None:
        """Wait for the end of the turn, and find out where a long one is."""
        self._functions = []
        if is_late:  # what kept the interpreter has just returned
            interrupt_main(_SIGNAL)
        self._loop.call_soon_threadsafe(self._signs.put, None)
        try:
            self._signs.get(timeout=_INTERRUPT_S)
        except Empty:
            interrupt_main(_SIGNAL)
            self._signs.get()

    def _note(self, lasted_s: float, worked_s: float, collected_s: float) -> None:
        """Count a long turn, and log it."""
        cause = _WORK
        if collected_s > lasted_s / 2:
            cause = _COLLECTION
        elif worked_s < LONG_S:
            cause = _WAITING
        row = self._turns[cause]
        row[bisect_left(BUCKETS_S, lasted_s)] += 1
        row[-1] += lasted_s
        if cause == _WAITING and lasted_s < _WAITED_S:
            return
        doing = " < ".join(self._functions)
        if self._limiter.allows(f"{cause} {doing.partition(':')[0]}", time.monotonic()):
            _LOG.info(
                "loop_turn_was_long",
                seconds=round(lasted_s, 3),
                processor_seconds=round(worked_s, 3),
                cause=cause,
                doing=doing or "unknown",
                detail="this node answered nobody meanwhile",
            )

    # -- the metric ---------------------------------------------------------------------------------

    def collect(self) -> Iterator[Metric]:
        """See ``Collector``."""
        turns = HistogramMetricFamily(
            "kvnode_loop_turn_long_seconds",
            "Turns of the event loop longer than 10 ms, by cause: nobody is answered meanwhile.",
            labels=("cause",),
        )
        for cause, row in sorted(self._turns.items()):
            add_histogram(turns, cause, BUCKETS_S, row)
        yield turns
