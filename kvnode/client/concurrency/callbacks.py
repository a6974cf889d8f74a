"""The thread in which a ``SyncKvnodeClient`` calls ``on_change``."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress

from kvnode.client.concurrency import background, runtime

_Call = Callable[[asyncio.AbstractEventLoop], object]


class CallbackThread:
    """Calls functions in order, and between them runs one lasting event loop.

    No loop is running during a function, which can therefore use ``asyncio.run`` or Django's ORM.
    """

    def __init__(self) -> None:
        self._queues: dict[int, _Queue] = {}
        """The queue of each process whose thread has started."""

    def submit(self, function: _Call) -> None:
        """Queue a call with the loop as its argument. Raise ``RuntimeError`` if no thread can start."""
        new = _Queue()
        if (queue := self._queues.setdefault(os.getpid(), new)) is new:
            try:
                background.start_thread(queue.serve)
            except RuntimeError:
                del self._queues[os.getpid()]
                raise
        queue.put(function)

    def close(self) -> None:
        """End the thread after the queued calls, and cancel the tasks of its loop."""
        if (queue := self._queues.pop(os.getpid(), None)) is not None:
            queue.put(None)


class _Queue(deque[_Call | None]):
    _arrived: Future[None] | None = None

    def put(self, function: _Call | None) -> None:
        self.append(function)
        if (arrived := self._arrived) is not None:
            with suppress(InvalidStateError):
                arrived.set_result(None)

    def serve(self) -> None:
        with asyncio.Runner(loop_factory=runtime.ThreadLoop) as runner:
            while True:
                self._arrived = runtime.running_future()
                while self:
                    if (function := self.popleft()) is None:
                        return
                    function(runner.get_loop())
                with suppress(asyncio.CancelledError, SystemExit):  # caused by a callback's task
                    runner.run(runtime.result(self._arrived))
