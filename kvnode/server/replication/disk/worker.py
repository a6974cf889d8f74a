"""Runs slow jobs one at a time on a dedicated thread."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from kvnode.errors import InvariantBroken, KvnodeError, MustStop, Overloaded
from kvnode.server.replication.ports import Done

JOBS_MAX = 10_000
"""The maximum queue length. Jobs are snapshot chunks and flushes, which are submitted one after another."""


class ThreadWorker:
    """Implements ``kvnode.server.replication.ports.Worker`` on a dedicated thread.

    Call its methods only on the event loop's thread. Jobs run in order, and their callbacks run on the
    loop in the same order.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, jobs_max: int = JOBS_MAX) -> None:
        """Start the thread."""
        self._loop = loop
        self._jobs_max = jobs_max
        self._wake = threading.Condition()
        self._jobs: deque[tuple[Callable[[], Any], Done[Any]]] = deque()
        self._closing = False
        self._thread = threading.Thread(target=self._work, name="kvnode-worker", daemon=True)
        self._thread.start()

    def submit[T](self, job: Callable[[], T], done: Done[T]) -> None:
        """Queue a job. If the queue is full or closed, ``done`` gets ``Overloaded`` and the job does
        not run.
        """
        with self._wake:
            if not self._closing and len(self._jobs) < self._jobs_max:
                self._jobs.append((job, done))
                self._wake.notify()
                return
        why = "the worker was closed" if self._closing else f"{self._jobs_max} jobs are queued"
        self._loop.call_soon(done, None, Overloaded(why))

    def close(self) -> None:
        """Block until the queued jobs have finished, and stop the thread. Idempotent."""
        with self._wake:
            self._closing = True
            self._wake.notify()
        self._thread.join()

    def _work(self) -> None:
        while True:
            with self._wake:
                while not self._jobs and not self._closing:
                    self._wake.wait()
                if not self._jobs:
                    return
                job, done = self._jobs.popleft()
            value, error = _run(job)
            try:
                self._loop.call_soon_threadsafe(complete, done, value, error)
            except RuntimeError:
                return  # the loop was closed, so no callback can run


def complete(done: Callable[..., None], *outcome: object) -> None:
    """Call the completion callback of a disk operation.

    Raises:
        MustStop: The callback raised an exception. The work that it should have started would never be
            started, so the node must stop (RC-75).
    """
    try:
        done(*outcome)
    except MustStop, AssertionError:
        raise
    except Exception as error:
        raise InvariantBroken(f"a completion callback failed: {error!r}") from error


def _run[T](job: Callable[[], T]) -> tuple[T | None, KvnodeError | None]:
    try:
        return job(), None
    except KvnodeError as error:
        return None, error
    except Exception as error:  # noqa: BLE001  # a job's bug must stop the node, not this thread
        broken = InvariantBroken(f"unexpected error in a worker job: {error!r}")
        broken.__cause__ = error
        return None, broken
