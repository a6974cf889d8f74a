"""Virtual time for a running asyncio event loop, whose sockets stay real."""

import asyncio
import threading
import time
from typing import Any, Final

import pytest

from kvnode.client.concurrency import background

_SPEED: Final = 50
"""Virtual seconds per real second of idling. The kernel needs some real time, as for a delayed ACK."""
_IDLE_MAX_S: Final = 1.0
"""The longest real wait for one timer, however far away it is."""
_POLL_S: Final = 0.001
"""The shortest real wait that a selector supports."""
_READING_S: Final = 5e-6
"""The cost of reading the clock, so that time budgets run out and a busy loop reaches its timers."""


class VirtualTime:
    """Replaces ``time.monotonic`` in the loop's thread with a clock that skips ahead while the loop idles.

    CPU time and pauses of the machine do not count, so neither expires a timeout. The clock stands
    almost still while the loop's executor works. It does not wait for other threads or processes.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        loop: Any = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._real_time, self._real_select = time.monotonic, loop._selector.select
        self._real_submit = loop.run_in_executor
        self._now = time.monotonic()
        self._owed_s = 0.0
        self._jobs: set[asyncio.Future[Any]] = set()
        patch.setattr(time, "monotonic", self._time)
        patch.setattr(loop._selector, "select", self._select)
        patch.setattr(loop, "run_in_executor", self._submit)
        patch.setattr(background, "start_isolated", background.TaskJob)  # renewals need this clock

    def _time(self) -> float:
        if threading.get_ident() != self._thread:
            return self._real_time()
        self._now += _READING_S
        return self._now

    def _submit(self, *arguments: Any) -> asyncio.Future[Any]:
        job = self._real_submit(*arguments)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)
        return job

    def _select(self, timeout_s: float | None) -> list[Any]:
        if not timeout_s:
            return self._real_select(timeout_s)
        # A job may itself wait for one of the loop's timers, so the clock cannot stop entirely.
        self._owed_s += timeout_s * 4 if self._jobs else min(timeout_s / _SPEED, _IDLE_MAX_S)
        wait_s = self._owed_s if self._owed_s >= _POLL_S else 0.0
        self._owed_s -= wait_s
        events = self._real_select(wait_s)
        if not events:
            self._now += timeout_s
        return events
