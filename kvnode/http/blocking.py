"""Blocking queries: reads that wait until what they read has changed (RC-65).

A query looks at the store inside a read's completion; when there is nothing new it is parked in the
same call, so that no change can fall between. A parked query is a small object: no task, no thread, one
timer.

Thousands may wake at one change. They stand in a queue, and a turn of the loop answers those in front for a
few milliseconds, so that heartbeats, probes and other requests go between (RC-69). Whoever is answered in
one turn shares one read of the replica: leadership is confirmed again before every evaluation without a
round for each, and an answer is as new as its own turn, however many changes came since the first one.

No change wakes a query on an isolated node (``replica.isolation``), so isolation itself does. A linearizable
query then repeats its read, which fails unless a leader is back in time, as in Consul. A stale query returns
the current state, with headers that show its age.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from functools import partial

from kvnode.auth.revocation import Revocations
from kvnode.errors import KvnodeError, Overloaded
from kvnode.http.admission import Gate
from kvnode.http.listing.list_builder import Listed, Lists
from kvnode.http.operations import Listing, Watch
from kvnode.http.query_options import Options
from kvnode.ports import Done, Scheduler, Timer
from kvnode.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.replica.watches import Watcher
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import Share
from kvnode.scheduling.steps import drain

_LATER_S = 0.00005
"""What an answer costs after its turn, in the full shell's tasks: its turn is so much shorter."""
JITTER = 16
"""Waits are lengthened by up to this fraction, so that parked clients do not return together."""


class Parked:
    """One blocking query, from its first look to its answer."""

    __slots__ = (
        "deadline",
        "done",
        "due",
        "final",
        "options",
        "secret",
        "settled",
        "watch",
        "watcher",
    )

    def __init__(self, options: Options, watch: Watch, done: Done[ReadView], secret: str) -> None:
        """Not parked yet."""
        self.options = options
        self.watch = watch
        self.done = done
        self.secret = secret
        self.watcher: Watcher | None = None
        self.deadline: Timer | None = None
        self.due = False
        """It stands in the queue for its next look."""
        self.final = False
        """The next look answers, news or not."""
        self.settled = False
        """Answered, or given up by its client."""

    def settle(self) -> Done[ReadView]:
        """Let go of ``done``, and return it: that knows this query, and a cycle would keep the answer."""
        self.settled = True
        done, self.done = self.done, _nobody
        return done


def _nobody(_view: ReadView | None, _error: KvnodeError | None) -> None:
    """A query is answered once."""


class Blocking:
    """All blocking queries of one server."""

    def __init__(
        self,
        replica: ReplicaFacade,
        gate: Gate,
        lists: Lists,
        loop: Scheduler | None = None,
        rng: random.Random | None = None,
        turn_s: float = budget_table.HTTP_S,
        revocations: Revocations | None = None,
    ) -> None:
        """Nobody is waiting. Time and chance: the running loop's and the process's own, or as given."""
        self._replica = replica
        self._gate = gate
        self._lists = lists
        self._loop: Scheduler = loop or asyncio.get_running_loop()
        self._rng = rng or random.Random()
        self._parked: dict[Parked, None] = {}
        self._due: dict[Consistency, deque[Parked]] = {}
        """Who waits for a read that is under way, in order."""
        self._share = Share(turn_s, self._loop)
        self._closing = False
        self._revocations = revocations
        """None if ACLs are disabled."""
        replica.isolation.subscribe(self._isolated)

    def start(
        self, options: Options, watch: Watch, done: Done[ReadView], secret: str = ""
    ) -> Parked:
        """Look for news, and wait for it.

        Args:
            options: How to read, which index the client knows, and how long it waits.
            watch: What it waits for.
            done: Called once, when the store may be read, or with an error.
            secret: The token of the request. The query stops waiting when the rights of that token change.

        Returns:
            What to give to ``cancel`` when the client hangs up.
        """
        parked = Parked(options, watch, done, secret)
        self._replica.read(options.consistency, partial(self._begin, parked))
        return parked

    def cancel(self, parked: Parked) -> None:
        """The client is gone: forget its query. Idempotent."""
        if not parked.settled:
            parked.settle()
            self._unpark(parked)

    def close(self) -> None:
        """The server stops: everybody gets the current state."""
        self._closing = True
        for parked in list(self._parked):
            self._expire(parked)

    # -- looking ----------------------------------------------------------------------------------

    def _has_time(self) -> bool:
        return self._share.has_time(_LATER_S)

    def _begin(self, parked: Parked, view: ReadView | None, error: KvnodeError | None) -> None:
        """Its own first read is done. Whoever stands in the queue comes before it."""
        is_behind = parked.options.consistency in self._due
        if error is None and (is_behind or not self._has_time()):
            self._look_later(parked)
        else:
            self._look(parked, view, error)

    def _look(self, parked: Parked, view: ReadView | None, error: KvnodeError | None) -> None:
        """The store may be read: is there anything new?"""
        parked.due = False
        if parked.settled:
            return
        try:
            if not (error or parked.final or self._closing) and self._waits(parked):
                return
        except KvnodeError as problem:
            view, error = None, problem
        self._answer(parked, view, error)

    def _waits(self, parked: Parked) -> bool:
        """Park it unless there is news. Where that takes long to find out, it waits meanwhile."""
        store = self._replica.store
        news = parked.watch.has_news(store, self._replica.watches.changed_since)
        if news and not isinstance(news, Listing):
            return False
        self._park(parked)
        if isinstance(news, Listing):
            self._lists.build(news.store or store, news.wanted, partial(self._found_out, parked))
        return True

    def _found_out(self, parked: Parked, listed: Listed | None, _error: Exception | None) -> None:
        if not parked.settled and (listed is None or listed.index > parked.options.index):
            self._expire(parked)

    def _answer(self, parked: Parked, view: ReadView | None, error: KvnodeError | None) -> None:
        self._unpark(parked)
        parked.settle()(view, error)

    def _park(self, parked: Parked) -> None:
        """Wait for a change, or for the time-out.

        Raises:
            Overloaded: Too many queries are parked.
        """
        watch = parked.watch
        parked.watcher = watch.watches(self._replica).watch(
            watch.key, is_prefix=watch.is_prefix, callback=partial(self._changed, parked)
        )
        if parked.deadline is None:
            wait_s = parked.options.wait_s
            wait_s += self._rng.uniform(0, wait_s / JITTER)
            parked.deadline = self._loop.call_later(wait_s, self._expire, parked)
        if parked not in self._parked:
            self._parked[parked] = None
            self._gate.park()
            if self._revocations is not None:
                self._revocations.subscribe(parked.secret, parked, partial(self._expire, parked))

    def _unpark(self, parked: Parked) -> None:
        if parked.deadline is not None:
            parked.deadline.cancel()
        self._unwatch(parked)
        if parked in self._parked:
            del self._parked[parked]
            self._gate.unpark()
            if self._revocations is not None:
                self._revocations.unsubscribe(parked.secret, parked)

    def _unwatch(self, parked: Parked) -> None:
        if parked.watcher is not None:
            parked.watch.watches(self._replica).cancel(parked.watcher)
            parked.watcher = None

    # -- waking -----------------------------------------------------------------------------------

    def _changed(self, parked: Parked, index: int) -> None:
        """What it watches has changed; the watcher is spent."""
        parked.watcher = None
        if parked.watch.patient or index > parked.options.index:
            parked.final = not parked.watch.patient
            self._look_later(parked)
            return
        try:
            self._park(parked)  # the client is ahead of us: it waits on, until its time-out
        except Overloaded as error:
            self._answer(parked, None, error)

    def _isolated(self) -> None:
        """Evaluate every parked query again, so that its client learns of the outage."""
        for parked in list(self._parked):
            parked.final |= parked.options.consistency is Consistency.STALE
            self._unwatch(parked)
            self._look_later(parked)

    def _expire(self, parked: Parked) -> None:
        """Its time is over: answer with what there is."""
        self._unpark(parked)
        parked.final = True
        self._look_later(parked)

    def _look_later(self, parked: Parked) -> None:
        """Stand in the queue. Whoever does before a read completes shares it."""
        if parked.due:
            return
        parked.due = True
        consistency = parked.options.consistency
        due = self._due.get(consistency)
        if due is not None:
            due.append(parked)
            return
        self._due[consistency] = deque([parked])
        self._read(consistency)

    def _read(self, consistency: Consistency) -> None:
        self._replica.read(consistency, partial(self._woken, consistency))

    def _woken(
        self, consistency: Consistency, view: ReadView | None, error: KvnodeError | None
    ) -> None:
        """Look at those in front; the others get a read of their own, or the same error."""
        due = self._due[consistency]
        try:
            if self._has_time():
                drain(due, lambda parked: self._look(parked, view, error), self._has_time)
        finally:
            if not due:
                del self._due[consistency]
            elif error is None:
                self._read(consistency)
            else:
                self._loop.call_soon(self._woken, consistency, None, error)
