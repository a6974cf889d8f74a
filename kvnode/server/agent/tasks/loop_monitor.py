"""Detects event-loop stalls.

One loop does all the work, so no request, health probe or heartbeat is served during a long iteration.
Work is therefore sliced, and no iteration should take longer than 10 ms. This module counts and logs
those that do.

While the loop is busy, a thread schedules a callback on it a hundred times per second, and measures the
delay. This adds nothing to the iterations themselves, and costs at most 2 % of a core. Otherwise the thread
sleeps on the loop's CPU clock, so an idle node rarely wakes it. (asyncio's ``slow_callback_duration`` works
only in debug mode, sees single callbacks, and reads the clock twice for each.)

To find out what a stalled loop is doing, the thread triggers a signal handler that records the stack.
It must not read that stack itself, because ``sys._current_frames`` has crashed
(python/cpython#111363) and deadlocked (#106883) busy processes. Compiled functions have no frames, so
only interpreted ones are named. After C code that held the GIL, the sample can come too late if another
thread takes the GIL first. The stall is then counted, but its functions are unknown.
"""

import asyncio
import ctypes
import gc
import signal
import threading
import time
from _thread import interrupt_main
from collections.abc import Iterator
from contextlib import suppress
from queue import Empty, SimpleQueue
from types import FrameType
from typing import Any, Final

import structlog
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from kvnode.common.process.histogram import Histogram
from kvnode.server.api.http.metrics import histogram_family
from kvnode.server.replication.transport.metrics import LogLimiter

_LOG = structlog.get_logger("kvnode.agent")

LONG_S: Final = 0.010
"""An iteration that lasts longer than this is a stall."""
_POLL_S: Final = 0.010
"""The polling interval. The time before a poll is not measured, so a stall that exceeds ``LONG_S`` by
less than this may be missed.
"""
_KERNEL_TICK_S: Final = 0.010
"""The kernel ends a sleep on a CPU clock only at its next tick, which is at most this much later."""
_BUSY: Final = 0.25
"""The loop counts as idle if it used less than this fraction of the polling interval."""
_LOG_INTERVAL_S: Final = 60.0
"""The minimum interval between log lines with the same cause and module. The metric counts every stall."""
_INTERRUPT_S: Final = LONG_S / 2
"""The stack is sampled once an iteration has lasted this long."""
_SIGNAL: Final = signal.SIGURG
"""Only this signal's handler is invoked. No signal is sent, so no system call is interrupted."""
_STACK_DEPTH: Final = 6
"""The number of functions in a log line, starting with the innermost."""
_NOTICEABLE_S: Final = 0.1
"""A shorter stall is logged at level debug, or not at all if it was mostly waiting. Healthy nodes have them,
for example at startup.
"""
BUCKETS_S: Final = (0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
"""Upper bounds of the histogram."""
_WORK: Final = "work"
_COLLECTION: Final = "garbage collection"
_WAITING: Final = "waiting"
"""The loop waited for the CPU, the disk or another thread, and itself worked for less than ``LONG_S``."""


class LoopMonitor(Collector):
    """Monitors the event loop that is running when the monitor is created."""

    def __init__(self) -> None:
        """Create the monitor. Polling begins with ``start``."""
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._clock = 0
        """The ID of the loop thread's CPU clock."""
        self._is_open = threading.Lock()
        """Held until ``close``. The monitor thread sleeps by waiting for it with a timeout."""
        self._is_open.acquire()
        self._thread = threading.Thread(target=self._run, name="loop monitor", daemon=True)
        self._replies: SimpleQueue[None] = SimpleQueue()
        """The loop's replies. ``SimpleQueue`` wakes a thread with fewer GIL switches than an ``Event``."""
        self._limiter = LogLimiter(_LOG_INTERVAL_S)
        self._histograms = {cause: Histogram(BUCKETS_S) for cause in (_WORK, _COLLECTION, _WAITING)}
        self._collecting_since = 0.0
        self._collected_s = 0.0
        """The total duration of all garbage collections."""
        self._functions: list[str] = []
        """The sampled stack of the current iteration, innermost function first."""

    def start(self) -> None:
        """Start monitoring, if the platform has per-thread CPU clocks. macOS does not."""
        if not hasattr(time, "pthread_getcpuclockid"):
            return
        self._clock = time.pthread_getcpuclockid(self._loop_thread)
        gc.callbacks.append(self._note_collection)
        # Only the main thread runs signal handlers.
        if threading.current_thread() is threading.main_thread():
            signal.signal(_SIGNAL, self._note_functions)
        self._thread.start()

    def close(self) -> None:
        """Tell the thread to exit, without waiting for it. Idempotent."""
        if self._is_open.locked():
            self._is_open.release()
        self._replies.put(None)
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
        while frame is not None and len(functions) < _STACK_DEPTH:
            module = frame.f_globals.get("__name__", "")
            if module == "kvnode.server.agent.main":
                break  # it runs the loop
            if module.startswith("kvnode.") and module != __name__:
                functions.append(f"{module.removeprefix('kvnode.')}:{frame.f_code.co_qualname}")
            frame = frame.f_back
        self._functions = self._functions or functions

    # -- the thread ---------------------------------------------------------------------------------

    def _run(self) -> None:
        libc = ctypes.CDLL(None)
        with suppress(RuntimeError):  # the loop is closed
            while self._is_open.locked():
                if not self._poll():
                    self._sleep_until_loop_works(libc)

    def _poll(self) -> bool:
        """Wait for one interval, and measure the loop's delay if it was busy. Return whether it was."""
        collected_s = self._collected_s
        before_s = time.clock_gettime(self._clock)
        due = time.monotonic() + _POLL_S
        if self._is_open.acquire(timeout=_POLL_S):
            self._is_open.release()
            return True
        worked_s = time.clock_gettime(self._clock) - before_s
        is_busy = worked_s >= _BUSY * _POLL_S
        if is_busy:
            self._measure(due, before_s + min(worked_s, _POLL_S), collected_s)
        return is_busy

    def _sleep_until_loop_works(self, libc: ctypes.CDLL) -> None:
        """Sleep until the loop has used ``_POLL_S`` of CPU time.

        If the system rejects such a sleep, this returns immediately, and the monitor keeps polling.
        """
        collected_s = self._collected_s
        due_s = time.clock_gettime(self._clock) + _POLL_S + _KERNEL_TICK_S
        duration = (ctypes.c_long * 2)(0, round(_POLL_S * 1e9))
        libc.clock_nanosleep(self._clock, 0, duration, None)
        overdue_s = time.clock_gettime(self._clock) - due_s
        if overdue_s > 0:
            self._measure(time.monotonic() - overdue_s, due_s, collected_s)

    def _measure(self, due: float, due_s: float, collected_s: float) -> None:
        """Wait for the end of the current iteration, and record it if it was a stall.

        Args:
            due: When this thread should have woken. It wakes later if C code holds the GIL.
            due_s: An upper estimate of the loop's CPU time at ``due``.
            collected_s: The total duration of garbage collections when this thread began to sleep.
        """
        woke_at = time.monotonic()
        self._await_reply(is_late=woke_at - due > _INTERRUPT_S)
        worked_s = time.clock_gettime(self._clock) - due_s
        lasted_s = time.monotonic() - (woke_at if worked_s < LONG_S else due)
        if lasted_s >= LONG_S and self._is_open.locked():
            self._record_stall(lasted_s, worked_s, self._collected_s - collected_s)

    def _await_reply(self, *, is_late: bool) -> None:
        """Wait until the current iteration ends, and sample the stack if it lasts long."""
        self._functions = []
        if is_late:  # the code that held the GIL has just returned
            interrupt_main(_SIGNAL)
        self._loop.call_soon_threadsafe(self._replies.put, None)
        try:
            self._replies.get(timeout=_INTERRUPT_S)
        except Empty:
            interrupt_main(_SIGNAL)
            self._replies.get()

    def _record_stall(self, lasted_s: float, worked_s: float, collected_s: float) -> None:
        """Count and log a stall."""
        cause = _WORK
        if collected_s > lasted_s / 2:
            cause = _COLLECTION
        elif worked_s < LONG_S:
            cause = _WAITING
        self._histograms[cause].observe(lasted_s)
        is_noticeable = lasted_s >= _NOTICEABLE_S
        if cause == _WAITING and not is_noticeable:
            return
        stack = " < ".join(self._functions)
        key = f"{is_noticeable} {cause} {stack.partition(':')[0]}"
        if self._limiter.allows(key, time.monotonic()):
            log = _LOG.info if is_noticeable else _LOG.debug
            log(
                "loop_turn_was_long",
                seconds=round(lasted_s, 3),
                processor_seconds=round(worked_s, 3),
                cause=cause,
                doing=stack or "unknown",
                detail="the event loop was blocked, which delayed requests",
            )

    # -- the metric ---------------------------------------------------------------------------------

    def collect(self) -> Iterator[Metric]:
        """Yield the histogram of stalls."""
        yield histogram_family(
            "kvnode_loop_turn_long_seconds",
            "Event-loop stalls of more than 10 ms, by cause.",
            self._histograms,
            "cause",
        )
