"""Answers that may be long, such as lists, built a little at a time from one moment of the store.

A short list is answered within the read's own completion, unless others have used up that turn's share. A
long one goes on in later turns, a few milliseconds in each, on a view that stands still meanwhile: so
the answer is one moment's state, and heartbeats are never late because somebody listed everything (RC-11,
RC-69). Long lists are bounded in number, the others wait their turn, and in bytes (RC-67). Whoever asks for
the same list of the same state gets the same bytes.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable
from time import perf_counter
from typing import NamedTuple, Protocol

from kvnode.errors import InvariantBroken, NotNow
from kvnode.http.context import HttpSettings
from kvnode.http.listing.json_stream import Body
from kvnode.http.listing.response_cache import Shared
from kvnode.ports import Scheduler
from kvnode.scheduling.budget import Share, deadline
from kvnode.scheduling.steps import UNLIMITED, Steps, drain, take_share
from kvnode.store.readable import Moment, ReadableStore
from kvnode.store.view import View

_STEPS_BYTES = 256 * 1024
"""Rows that are longer together are fewer: what a row costs depends on its value."""

Done = Callable[["Listed | None", Exception | None], None]


class Listed(NamedTuple):
    """A finished list."""

    body: bytes
    """A JSON array."""
    count: int  # type: ignore[assignment]  # a field, not tuple.count
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """Of the read; 0: nothing was ever written."""
    next_after: bytes | None = None
    """Of a page: the name to go on after; None: this was the last one."""
    summary: str = ""
    """See ``Body``."""


class Question(Protocol):
    """What is to be read, and how it is written down. Equal ones have equal answers at one moment."""

    def moment(self, store: ReadableStore) -> Moment:
        """Return the moment of the rows that are read: others may change, and the answer still holds."""
        ...

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it. The steps return the index of the read."""
        ...

    def __hash__(self) -> int: ...


_Waiting = tuple[Callable[[], ReadableStore], Question, list[Done]]
"""A list that begins later: what gives the store then, what is asked, and by whom."""


class Lists:
    """All lists of one server that are being built. Whoever asks the same shares one."""

    def __init__(self, settings: HttpSettings, loop: Scheduler | None = None) -> None:
        self._settings = settings
        self._loop: Scheduler = loop or asyncio.get_running_loop()
        self._finished: defaultdict[str, Shared] = defaultdict(Shared)
        """Finished answers, by ``Moment.rows``."""
        self.shared = self._finished[""]
        """Those that any write may change; also those of other reads."""
        self._active: dict[_Job, None] = {}
        """Long lists that go on in later turns."""
        self._waiting: dict[tuple[str, Question], _Waiting] = {}
        """Long lists that have no place yet, in order, by who sees them."""
        self._share = Share(settings.list_turn_s, self._loop)
        self._handing_out = Share(settings.list_turn_s, self._loop)
        self._late: deque[_Waiting] = deque()
        """Lists, long or short, that came when the share of a turn was used up."""

    def build(
        self,
        store: ReadableStore,
        wanted: Question,
        done: Done,
        find: Callable[[], ReadableStore] | None = None,
    ) -> None:
        """Build a list of this moment; ``done`` is called now when it is short, else later.

        A list that has to wait is one of the moment at which it starts: newer, never older. ``find`` then
        gives the store by the access rules of that moment; without it they do not matter.
        """
        dones = [done]
        if self._joins(store, wanted, dones):
            return
        find = find or (lambda: store)
        if not self._is_any_due():
            if self._share.has_time():
                self._begin(_Job(store, wanted, self._settings, dones), find)
                return
            self._loop.call_soon(self._begin_due)
        self._late.append((find, wanted, dones))

    def _joins(self, store: ReadableStore, wanted: Question, dones: list[Done]) -> bool:
        """Share the same list with others, if it is finished, waits or is under way."""
        moment = wanted.moment(store)
        listed: Listed | None = self._finished[moment.rows].find(moment, wanted)
        if listed is not None:
            self._hand_out(deque(dones), listed, None)
            return True
        waiting = self._waiting.get((store.viewer, wanted))
        if waiting is not None:
            waiting[2].extend(dones)
            return True
        for active in self._active:
            if active.wanted == wanted and active.at == moment:
                active.dones += dones
                return True
        return False

    def _has_place(self) -> bool:
        return len(self._active) < self._settings.long_lists_max

    def _is_any_due(self) -> bool:
        """Whether a list waits for nothing but time; then ``_begin_due`` is on its way."""
        return bool(self._late or (self._waiting and self._has_place()))

    def _begin_due(self) -> None:
        """Begin lists that had to wait. A free place goes to who has waited longest."""
        try:
            while self._is_any_due() and self._share.has_time():
                if self._waiting and self._has_place():
                    find, wanted, dones = self._waiting.pop(next(iter(self._waiting)))
                else:
                    find, wanted, dones = self._late.popleft()
                try:
                    store = find()
                    if self._joins(store, wanted, dones):
                        continue
                    job = _Job(store, wanted, self._settings, dones)
                except Exception as error:  # noqa: BLE001  # whatever it is, it is the answer
                    self._hand_out(deque(dones), None, error)
                else:
                    self._begin(job, find)
        finally:
            if self._is_any_due():
                self._loop.call_soon(self._begin_due)

    def _begin(self, job: _Job, find: Callable[[], ReadableStore]) -> None:
        if job.advance(self._settings.list_turn_s):
            self._deliver(job)
        elif self._has_place():
            self._active[job] = None
            self._loop.call_soon(self._go_on, job, Share(self._settings.list_turn_s, self._loop))
        else:
            job.close()
            self._waiting[job.at.viewer, job.wanted] = (find, job.wanted, job.dones)

    def _go_on(self, job: _Job, share: Share) -> None:
        if not job.advance(share.left_s()):
            self._loop.call_soon(self._go_on, job, share)
            return
        if self._waiting and not self._is_any_due():
            self._loop.call_soon(self._begin_due)
        del self._active[job]
        self._deliver(job)

    def _deliver(self, job: _Job) -> None:
        """Hand over what was built, to as many as a turn has time for."""
        listed, error = job.result()
        if listed is not None:
            self._finished[job.at.rows].keep(job.at, job.wanted, listed, len(listed.body))
        self._hand_out(deque(job.dones), listed, error)

    def _can_hand_out(self) -> bool:
        return self._handing_out.left_s() > 0

    def _hand_out(self, dones: deque[Done], listed: Listed | None, error: Exception | None) -> None:
        try:
            drain(dones, lambda done: done(listed, error), self._can_hand_out)
        finally:
            if dones:
                self._loop.call_soon(self._hand_out, dones, listed, error)


class _Job:
    """One answer under way."""

    def __init__(
        self, store: ReadableStore, wanted: Question, settings: HttpSettings, dones: list[Done]
    ) -> None:
        self.at = wanted.moment(store)
        self.view: View = store.view()
        self.wanted = wanted
        self.dones = dones
        """Who waits for it."""
        self._index = 0
        self._error: Exception | None = None
        try:
            self._body, steps = wanted.begin(self.view, settings.list_bytes_max)
        except BaseException:
            self.view.close()
            raise
        self._steps = _in_strides(steps, self._body)

    def advance(self, turn_s: float) -> bool:
        """Work for about ``turn_s`` seconds; True: finished, or failed."""
        try:
            take_share(self._steps, UNLIMITED, deadline(turn_s, perf_counter), 1)
        except StopIteration as end:
            self._index = end.value
        except InvariantBroken:
            # The engine was swapped for a snapshot's while it was being read.
            self._error = NotNow("the data was replaced while it was being listed")
        except Exception as error:  # noqa: BLE001  # whatever it is, it is the answer
            self._error = error
        else:
            return False
        self.close()
        return True

    def close(self) -> None:
        """Release the view and the walk. A walk that was broken off would keep the engine's old files and
        buffers until the garbage collector finds it.
        """
        self._steps.close()
        self.view.close()

    def result(self) -> tuple[Listed | None, Exception | None]:
        """Return what was built, or why it was not."""
        if self._error is not None:
            return None, self._error
        body, count = self._body.finish()
        return Listed(body, count, self._index, self._body.next_after, self._body.summary), None


def _in_strides(steps: Steps[int], body: Body) -> Steps[int]:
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
