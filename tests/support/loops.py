"""A fake event loop whose iterations and clock are controlled by the test."""

from functools import partial


class Loop:
    """Queues callbacks, and runs them when the test calls ``turn``."""

    def __init__(self) -> None:
        self.due = []
        self.now = 0.0

    def time(self) -> float:
        return self.now

    def call_soon(self, callback, *args) -> None:
        self.due.append(partial(callback, *args))

    def turn(self) -> None:
        """Run one iteration. If a callback raises, the remaining ones stay queued."""
        for _ in range(len(self.due)):
            self.due.pop(0)()
