"""A scheduler and a worker that a test steps manually."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from kvnode.errors import KvnodeError


class Timer(NamedTuple):
    cancel: Callable[[], None]


class Loop:
    """Collects timers in ``later``, and runs jobs immediately."""

    def __init__(self) -> None:
        self.later: list[tuple[float, Callable[..., object]]] = []

    now = 100.0

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., object], *args: Any) -> object:
        raise AssertionError("not used")

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any) -> Timer:
        self.later.append((delay, callback))
        return Timer(partial(self.later.remove, (delay, callback)))

    def submit(self, job: Callable[[], Any], done: Callable[..., None]) -> None:
        try:
            done(job(), None)
        except KvnodeError as error:
            done(None, error)
