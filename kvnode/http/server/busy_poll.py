"""Busy polling, which keeps the event loop awake for a client that sends requests back to back.

Putting a process to sleep and waking it takes longer than serving a get. So after responding to a lone
request, the loop keeps polling its sockets for ``POLL_S``. It does so only if the previous request
arrived within that time, which requires a client on the same machine or very close to it.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter
from typing import Final

POLL_S: Final = 0.0001


class BusyPoller:
    """The busy-polling state of one server."""

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], float] = perf_counter,
    ) -> None:
        """``call_soon`` is the event loop's method. The loop does not sleep while a callback is
        scheduled.
        """
        self._call_soon = call_soon
        self._clock = clock
        self._until = 0.0
        """The end of the polling window, or 0 if a request has arrived since the last response."""
        self._pays = False
        self._is_due = False

    def answered(self) -> None:
        """Note that no request is in progress any more, and start polling if that is worthwhile."""
        self._until = self._clock() + POLL_S
        if self._pays and not self._is_due:
            self._poll()

    def asked(self) -> None:
        """Note that bytes have arrived."""
        if self._until:
            self._pays = self._clock() < self._until
            self._until = 0.0

    def _poll(self) -> None:
        self._is_due = self._clock() < self._until
        if self._is_due:
            self._call_soon(self._poll)
