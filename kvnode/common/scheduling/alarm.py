"""One timer for many deadlines, which lets periodic work sleep until it is due."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Any, Final

_RESOLUTION_S: Final = 0.001
"""uvloop rounds delays to milliseconds, and a call that came too early would find nothing due."""


class Alarm:
    """Calls a function once, at the earliest time that has been requested since its previous call."""

    def __init__(self, callback: Callable[[], None]) -> None:
        """``callback`` must request its next call itself, because later requests are not retained."""
        self._callback = callback
        self._timer: Any = None  # compiled code would reject uvloop's handle as a TimerHandle
        self._due = inf

    def request(self, due: float) -> None:
        """Make the call at ``due`` on the running loop's clock, or earlier. Infinity requests nothing."""
        if due >= self._due:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._due = due
        self._timer = asyncio.get_running_loop().call_at(due + _RESOLUTION_S, self._ring)

    def close(self) -> None:
        """Cancel the pending call, and ignore all further requests. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
        self._due = -inf

    def _ring(self) -> None:
        self._timer = None
        self._due = inf
        self._callback()
