"""Limits the number of concurrent probes, each of which holds a file descriptor.

Normally every probe gets a slot immediately. Once hanging targets have taken all regular slots, two rules
keep the other checks running:

- A check that is not known to be slow runs in a reserved slot, which it may hold only for ``QUICK_S``. If
  that is not enough, it starts again in a regular slot, so the short limit never fails a check.
- While probes wait for regular slots, those that have run for ``LONG_S`` are aborted, oldest first.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from kvnode.common.scheduling.alarm import Alarm

QUICK_S: Final = 0.5
LONG_S: Final = 10.0
"""The default timeout of a check, so only checks with a longer one can be aborted."""
_RESERVED_DIVISOR: Final = 4
_POLL_S: Final = 0.05
"""The interval at which overdue probes are aborted while others wait."""


class ProbeSlots:
    """Admits probes up to a limit.

    Attributes:
        waiting: The number of probes that wait for a regular slot.
    """

    def __init__(self, count: int) -> None:
        """Allow ``count`` concurrent probes, but at least two."""
        reserved = max(1, count // _RESERVED_DIVISOR)
        self._reserved = asyncio.Semaphore(reserved)
        self._regular = asyncio.Semaphore(max(1, count - reserved))
        self._started_at: dict[asyncio.Timeout, float] = {}
        """The probes in regular slots, oldest first."""
        self._alarm = Alarm(self._abort_overdue)
        self.waiting = 0

    async def run[T](self, probe: Callable[[], Awaitable[T]], *, is_slow: bool) -> T:
        """Run a probe in a slot. ``is_slow`` means that its previous run took longer than ``QUICK_S``.

        Raises:
            TimeoutError: The probe was aborted to free its slot.
        """
        if self._regular.locked() and not is_slow:
            with suppress(TimeoutError):
                async with self._reserved, asyncio.timeout(QUICK_S):
                    return await probe()
        if self._regular.locked():
            self._alarm.request(asyncio.get_running_loop().time() + _POLL_S)
        self.waiting += 1
        try:
            await self._regular.acquire()
        finally:
            self.waiting -= 1
        limit = asyncio.timeout(None)
        self._started_at[limit] = asyncio.get_running_loop().time()
        try:
            async with limit:
                return await probe()
        finally:
            del self._started_at[limit]
            self._regular.release()

    def _abort_overdue(self) -> None:
        """Abort up to one long-running probe for each waiting one."""
        now = asyncio.get_running_loop().time()
        if self.waiting:
            self._alarm.request(now + _POLL_S)
        for limit, started_at in islice(self._started_at.items(), self.waiting):
            if now - started_at < LONG_S:
                return
            if limit.when() is None:
                limit.reschedule(now)
