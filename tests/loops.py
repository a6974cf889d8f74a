"""An event loop whose turns and clock a test moves."""

from __future__ import annotations

from functools import partial


class Loop:
    """Calls what is due when it is told to."""

    def __init__(self) -> None:
        self.due = []
        self.now = 0.0

    def time(self) -> float:
        return self.now

    def call_soon(self, callback, *args) -> None:
        self.due.append(partial(callback, *args))

    def turn(self) -> None:
        """Call what is due by now; after a call that fails, the rest is still due."""
        for _ in range(len(self.due)):
            self.due.pop(0)()
