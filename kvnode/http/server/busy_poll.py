"""The loop stays awake for a client that asks again at once.

To put a process to sleep and wake it takes longer than to answer a get. So after answering a lone request the
loop keeps looking at its sockets for a moment, but only while that pays: the request before came as soon,
which takes a client on the same machine or very near. For all others the loop sleeps as ever.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter
from typing import Final

POLL_S: Final = 0.0001


class Polling:
    """Of one server."""

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], float] = perf_counter,
    ) -> None:
        """Take the loop's ``call_soon``: while something is due, it does not sleep."""
        self._call_soon = call_soon
        self._clock = clock
        self._until = 0.0
        """A request before this moment comes at once; 0: one has come."""
        self._pays = False
        self._is_due = False

    def answered(self) -> None:
        """No request is in progress any more."""
        self._until = self._clock() + POLL_S
        if self._pays and not self._is_due:
            self._poll()

    def asked(self) -> None:
        """Bytes have come."""
        if self._until:
            self._pays = self._clock() < self._until
            self._until = 0.0

    def _poll(self) -> None:
        self._is_due = self._clock() < self._until
        if self._is_due:
            self._call_soon(self._poll)
