"""Builds lists and other long responses in slices, from one consistent view of the store.

A short list is built inside the read's completion callback, unless this iteration's time budget is used
up. A long list continues for a few milliseconds per event-loop iteration on a snapshot view. The
response therefore reflects one point in time, and a large list never delays heartbeats (RC-11, RC-69).
The size of a list and the number of concurrent long lists are limited, and further lists are queued
(RC-67). Equal queries on the same state share one response.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import NamedTuple, Protocol

from kvnode.common.scheduling.budget import TimeBudget, WorkQueue, deadline
from kvnode.common.scheduling.steps import Steps, completes, drain
from kvnode.errors import InvariantBroken, NotNow
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.json_stream import Body
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View
from kvnode.server.replication.ports import Scheduler

_STEPS_BYTES = 256 * 1024
"""The time budget is also checked after this many bytes, because large values make rows more expensive."""

Done = Callable[["ListResult | None", Exception | None], None]


class ListResult(NamedTuple):
    """A finished list."""

    body: bytes
    """The JSON document."""
    count: int  # type: ignore[assignment]  # a field, not tuple.count
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """The index of the read, or 0 if nothing was ever written."""
    next_after: bytes | None = None
    """For a page, the name after which the next page starts. None on the last page."""
    summary: str = ""
    """The value of ``Body.summary``."""


class ListQuery(Protocol):
    """Describes what to read and how to encode it. Equal queries on the same state have equal responses."""

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the rows that the query reads. Changes to other rows keep its response
        valid.
        """
        ...

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it. The steps return the index of the read."""
        ...

    def __hash__(self) -> int: ...


_Waiting = tuple[Callable[[], ReadableStore], ListQuery, list[Done]]
"""A queued list: a function that returns the store when the list starts, the query, and the callbacks."""


class ListBuilder:
    """Builds all lists of one server. Equal queries share one job."""

    def __init__(self, settings: HttpSettings, loop: Scheduler | None = None) -> None:
        self._settings = settings
        self._loop: Scheduler = loop or asyncio.get_running_loop()
        self._active: dict[_Job, None] = {}
        """The long lists that continue in later iterations."""
        self._waiting: dict[tuple[str, ListQuery], _Waiting] = {}
        """Long lists that are waiting for a free slot, in order, keyed by viewer and query."""
        self._budget = TimeBudget(settings.list_budget_s, self._loop)
        self._long_lists = WorkQueue(settings.list_budget_s, self._loop, is_round_robin=True)
        self._notify_budget = TimeBudget(settings.list_budget_s, self._loop)
        self._late: deque[_Waiting] = deque()
        """Lists of any length that arrived after the iteration's time budget was used up."""

    def find(self, store: ReadableStore, wanted: ListQuery) -> ListResult | None:
        """Return the cached list for the current state and the store's viewer, or None."""
        result: ListResult | None = store.cache.find(wanted.data_version(store), wanted)
        return result

    def build(
        self,
        store: ReadableStore,
        wanted: ListQuery,
        done: Done,
        find: Callable[[], ReadableStore] | None = None,
    ) -> None:
        """Build a list. ``done`` is called immediately if it is short, and later otherwise.

        A queued list reflects the state at the time it starts, which is never older than the request.
        ``find`` then returns the store as filtered by the ACLs at that time. Without ``find``,
        ``store`` is reused.
        """
        callbacks = [done]
        if self._attach(store, wanted, callbacks):
            return
        find = find or (lambda: store)
        if not self._is_any_due():
            if self._budget.has_time():
                self._begin(_Job(store, wanted, self._settings, callbacks), find)
                return
            self._loop.call_soon(self._begin_due)
        self._late.append((find, wanted, callbacks))

    def _attach(self, store: ReadableStore, wanted: ListQuery, callbacks: list[Done]) -> bool:
        """Attach the callbacks to an equal list that is cached, queued or running. Return whether one
        exists.
        """
        version = wanted.data_version(store)
        result: ListResult | None = store.cache.find(version, wanted)
        if result is not None:
            self._notify(deque(callbacks), result, None)
            return True
        waiting = self._waiting.get((store.viewer, wanted))
        if waiting is not None:
            waiting[2].extend(callbacks)
            return True
        for active in self._active:
            if active.wanted == wanted and active.at == version:
                active.callbacks += callbacks
                return True
        return False

    def _has_free_slot(self) -> bool:
        return len(self._active) < self._settings.long_lists_max

    def _is_any_due(self) -> bool:
        """Return whether a queued list is waiting only for the time budget. If so, ``_begin_due`` is
        already scheduled.
        """
        return bool(self._late or (self._waiting and self._has_free_slot()))

    def _begin_due(self) -> None:
        """Start queued lists. A free slot goes to the list that has waited longest."""
        try:
            while self._is_any_due() and self._budget.has_time():
                if self._waiting and self._has_free_slot():
                    find, query, callbacks = self._waiting.pop(next(iter(self._waiting)))
                else:
                    find, query, callbacks = self._late.popleft()
                try:
                    store = find()
                    if self._attach(store, query, callbacks):
                        continue
                    job = _Job(store, query, self._settings, callbacks)
                except Exception as error:  # noqa: BLE001  # any error becomes the response
                    self._notify(deque(callbacks), None, error)
                else:
                    self._begin(job, find)
        finally:
            if self._is_any_due():
                self._loop.call_soon(self._begin_due)

    def _begin(self, job: _Job, find: Callable[[], ReadableStore]) -> None:
        steps = job.steps()
        if completes(steps, deadline(self._settings.list_budget_s, perf_counter)):
            self._deliver(job)
        elif self._has_free_slot():
            self._active[job] = None
            self._long_lists.add(self._continuing(job, steps))
        else:
            job.close()
            self._waiting[job.view.viewer, job.wanted] = (find, job.wanted, job.callbacks)

    def _continuing(self, job: _Job, steps: Steps[None]) -> Steps[None]:
        yield from steps
        if self._waiting and not self._is_any_due():
            self._loop.call_soon(self._begin_due)
        del self._active[job]
        self._deliver(job)

    def _deliver(self, job: _Job) -> None:
        """Cache the result of a finished job, and pass it to the callbacks."""
        result, error = job.result()
        if result is not None:
            job.view.cache.keep(job.at, job.wanted, result, len(result.body))
        self._notify(deque(job.callbacks), result, error)

    def _has_time_to_notify(self) -> bool:
        return self._notify_budget.left_s() > 0

    def _notify(
        self, callbacks: deque[Done], listed: ListResult | None, error: Exception | None
    ) -> None:
        try:
            drain(callbacks, lambda done: done(listed, error), self._has_time_to_notify)
        finally:
            if callbacks:
                self._loop.call_soon(self._notify, callbacks, listed, error)


class _Job:
    """A list that is being built."""

    def __init__(
        self, store: ReadableStore, wanted: ListQuery, settings: HttpSettings, callbacks: list[Done]
    ) -> None:
        self.at = wanted.data_version(store)
        self.view: View = store.view()
        self.wanted = wanted
        self.callbacks = callbacks
        """The callbacks of the requests that are waiting for this list."""
        self._index = 0
        self._error: Exception | None = None
        try:
            self._body, steps = wanted.begin(self.view, settings.list_bytes_max)
        except BaseException:
            self.view.close()
            raise
        self._steps = _grouped_steps(steps, self._body)

    def steps(self) -> Steps[None]:
        """Build the list. An error ends the steps, and ``result`` returns it."""
        try:
            self._index = yield from self._steps
        except InvariantBroken:
            # A snapshot replaced the engine during the read.
            self._error = NotNow("the data was replaced while it was being listed")
        except Exception as error:  # noqa: BLE001  # any error becomes the response
            self._error = error
        self.close()

    def close(self) -> None:
        """Release the view and the scan.

        An abandoned scan would otherwise pin the engine's old files and buffers until garbage
        collection.
        """
        self._steps.close()
        self.view.close()

    def result(self) -> tuple[ListResult | None, Exception | None]:
        """Return the list and None, or None and the error."""
        if self._error is not None:
            return None, self._error
        body, count = self._body.finish()
        return ListResult(body, count, self._index, self._body.next_after, self._body.summary), None


def _grouped_steps(steps: Steps[int], body: Body) -> Steps[int]:
    """Combine ``body.stride`` steps into one, or fewer if their rows are large."""
    step = steps.__next__
    try:
        while True:
            enough = body.size + _STEPS_BYTES
            for _ in range(body.stride):
                step()
                if body.size > enough:
                    break
            body.gather()
            yield
    except StopIteration as end:
        index: int = end.value
        return index
