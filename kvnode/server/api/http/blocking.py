"""Blocking queries: reads that wait until their result has changed (RC-65).

Invariant: a query responds only after a replica read that began after the query arrived, and after it
woke or timed out. The response is therefore as fresh as that of a plain read, and so is its authorization.

Waiting reveals nothing, so it needs no such read. A query that finds no change in the local store is parked
in the same call. If that store lags, the missing entries wake the query when they are applied, so no change
can be missed. Every other outcome on arrival (a change, a denial, or a node that may not receive entries) is
decided only after a read. A parked query is a small object with one timer, and has no task or thread.

One change can wake thousands of queries. Those that wake in the same event-loop iteration share one read, so
confirming the leadership costs one round trip. They are then queued, and each iteration evaluates them for a
few milliseconds, so that heartbeats, probes and other requests run in between (RC-69). Each response reflects
the state of its own iteration, which is never older than the confirmed one.

No change wakes a query on an isolated node (``replica.isolation``), so isolation itself does. A
linearizable query then repeats its read, which fails unless a leader is back in time, as in Consul. A
stale query returns the current state, with headers that show its age.
"""

import asyncio
import random
from collections import defaultdict, deque
from functools import partial

from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import TimeBudget
from kvnode.errors import KvnodeError, Overloaded
from kvnode.server.api.auth.revocation import Revocations
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.listing.list_builder import ListBuilder, ListResult
from kvnode.server.api.http.messages import Respond, Response
from kvnode.server.api.http.operations import Listing, WatchCondition
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.usage import Shares
from kvnode.server.replication.ports import Done, Scheduler, Timer
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.server.replication.replica.watches import Watcher

_DEFERRED_COST_S = 0.00005
"""The estimated CPU time that a response uses in later iterations, in the aiohttp server's tasks. It is
charged to the current time budget.
"""
JITTER = 16
"""Each wait is extended by up to 1/JITTER of its length, so that clients do not all return together."""


class Cancellable:
    """The callback for a response that may follow long after its query has woken, such as a long list."""

    __slots__ = ("respond",)

    def __init__(self, respond: Respond) -> None:
        self.respond: Respond | None = respond

    def send(self, response: Response) -> None:
        """Pass on the response, unless the client has disconnected."""
        respond, self.respond = self.respond, None
        if respond is not None:
            respond(response)


class BlockingQuery:
    """The state of one blocking query, from its first evaluation to its response."""

    __slots__ = (
        "client",
        "deadline",
        "done",
        "due",
        "final",
        "options",
        "response",
        "secret",
        "settled",
        "wait_s",
        "watch",
        "watcher",
    )

    def __init__(
        self,
        options: QueryOptions,
        watch: WatchCondition,
        done: Done[ReadView],
        secret: str,
        client: str,
    ) -> None:
        """Create a query that is not parked yet."""
        self.options = options
        self.wait_s = options.wait_s
        self.watch = watch
        self.done = done
        self.secret = secret
        self.client = client
        self.response: Cancellable | None = None
        self.watcher: Watcher | None = None
        self.deadline: Timer | None = None
        self.due = False
        """Whether it is waiting for a read, or for its evaluation after that read."""
        self.final = False
        """Whether the next evaluation responds even if nothing has changed."""
        self.settled = False
        """Whether it has been completed, or cancelled by its client."""

    def settle(self) -> Done[ReadView]:
        """Mark the query as completed, and return its callback.

        The callback refers to this query, so keeping it would create a cycle that retains the response.
        """
        self.settled = True
        done, self.done = self.done, _ignore
        return done


def _ignore(_view: ReadView | None, _error: KvnodeError | None) -> None:
    """Do nothing. This replaces the callback of a completed query."""


class BlockingQueryManager:
    """All blocking queries of one server."""

    def __init__(
        self,
        replica: ReplicaFacade,
        admission_control: AdmissionControl,
        lists: ListBuilder,
        loop: Scheduler | None = None,
        rng: random.Random | None = None,
        budget_s: float = budget_table.HTTP_S,
        revocations: Revocations | None = None,
    ) -> None:
        """``loop`` defaults to the running loop and ``rng`` to a new generator. The simulator passes
        its own.
        """
        self._replica = replica
        self._admission_control = admission_control
        self._lists = lists
        self._loop: Scheduler = loop or asyncio.get_running_loop()
        self._rng = rng or random.Random()
        self._parked: dict[BlockingQuery, None] = {}
        self._shares: defaultdict[object, Shares] = defaultdict(Shares)
        """The parked queries of each kind of watch, which has its own limit."""
        self._woken: dict[Consistency, deque[BlockingQuery]] = {}
        """The queries whose read has not begun, in order, by consistency mode."""
        self._confirmed: dict[Consistency, deque[BlockingQuery]] = {}
        """The queries whose read has succeeded, and that are waiting for a time budget."""
        self._budget = TimeBudget(budget_s, self._loop)
        self._closing = False
        self._revocations = revocations
        """None if ACLs are disabled."""
        replica.isolation.subscribe(self._isolated)

    def start(
        self,
        options: QueryOptions,
        watch: WatchCondition,
        done: Done[ReadView],
        secret: str = "",
        client: str = "",
        wait_max_s: float | None = None,
    ) -> BlockingQuery:
        """Evaluate a query, and park it until there is a change.

        Args:
            options: The consistency mode, the index that the client has seen, and the wait time.
            watch: The change to wait for.
            done: Called once, either when the store may be read or with an error.
            secret: The request's token. The query stops waiting when that token's permissions change.
            client: The token or address. At the limit on watchers, the largest client's queries fail first.
            wait_max_s: Shortens the client's wait time.

        Returns:
            A handle to pass to ``cancel`` if the client disconnects.
        """
        query = BlockingQuery(options, watch, done, secret, client)
        if wait_max_s is not None:
            query.wait_s = min(query.wait_s, wait_max_s)
        if self._park_on_arrival(query):
            return query
        if options.consistency in self._woken:
            self._enqueue(query)  # it must not overtake them, and their read has not begun
        else:
            self._read(options.consistency, deque([query]))
        return query

    def cancel(self, parked: BlockingQuery) -> None:
        """Drop a query whose client has disconnected. Idempotent."""
        if parked.response is not None:
            parked.response.respond = None
        if not parked.settled:
            parked.settle()
            self._unpark(parked)

    def close(self) -> None:
        """Respond to all parked queries with the current state, because the server is stopping."""
        self._closing = True
        for query in list(self._parked):
            self._expire(query)

    # -- evaluation -------------------------------------------------------------------------------

    def _has_time(self) -> bool:
        return self._budget.has_time(_DEFERRED_COST_S)

    def _park_on_arrival(self, query: BlockingQuery) -> bool:
        """Park a query without a read if the local store has nothing to report. Return whether it did."""
        replica = self._replica
        # Isolation is announced only when it begins, so a query that parks later would never learn of it.
        if self._closing or replica.isolation.is_isolated or not replica.is_in_sync():
            return False
        try:
            return self._park_if_unchanged(query)
        except KvnodeError:
            return False  # for example, this node may not know the token yet

    def _look(
        self, parked: BlockingQuery, view: ReadView | None, error: KvnodeError | None
    ) -> None:
        """Evaluate a query after a read has completed: respond, or park it again."""
        parked.due = False
        if parked.settled:
            return
        try:
            if not (error or parked.final or self._closing) and self._park_if_unchanged(parked):
                return
        except KvnodeError as failure:
            view, error = None, failure
        self._complete(parked, view, error)

    def _park_if_unchanged(self, parked: BlockingQuery) -> bool:
        """Park the query and return True, unless its result has changed.

        If checking that requires a scan, the query is parked while the scan runs.
        """
        store = self._replica.store
        changed = parked.watch.has_changed(store, self._replica.watches.changed_since)
        if changed and not isinstance(changed, Listing):
            return False
        self._park(parked)
        if isinstance(changed, Listing):
            self._lists.build(
                changed.store or store, changed.wanted, partial(self._on_scan_done, parked)
            )
        return True

    def _on_scan_done(
        self, parked: BlockingQuery, listed: ListResult | None, _error: Exception | None
    ) -> None:
        if not parked.settled and (listed is None or listed.index > parked.options.index):
            self._expire(parked)

    def _complete(
        self, parked: BlockingQuery, view: ReadView | None, error: KvnodeError | None
    ) -> None:
        self._unpark(parked)
        parked.settle()(view, error)

    def _park(self, parked: BlockingQuery) -> None:
        """Wait for a change or for the timeout.

        Raises:
            Overloaded: Too many queries are parked.
        """
        watch, shares = parked.watch, self._shares[parked.watch.watches]
        if watch.watches(self._replica).is_full:
            shares.shed_for(parked.client)
        parked.watcher = watch.watches(self._replica).watch(
            watch.key, is_prefix=watch.is_prefix, callback=partial(self._changed, parked)
        )
        if parked.deadline is None:
            wait_s = parked.wait_s
            wait_s += self._rng.uniform(0, wait_s / JITTER)
            parked.deadline = self._loop.call_later(wait_s, self._expire, parked)
        if parked not in self._parked:
            self._parked[parked] = None
            self._admission_control.park()
            shares.add(parked.client, parked, partial(self._shed, parked))
            if self._revocations is not None:
                self._revocations.subscribe(parked.secret, parked, partial(self._expire, parked))

    def _shed(self, parked: BlockingQuery) -> bool:
        if parked.watcher is None:
            return False
        self._unpark(parked)
        error = Overloaded("this client has the most blocking queries on a full node")
        self._loop.call_soon(self._look, parked, None, error)
        return True

    def _unpark(self, parked: BlockingQuery) -> None:
        if parked.deadline is not None:
            parked.deadline.cancel()
        self._unwatch(parked)
        if parked in self._parked:
            del self._parked[parked]
            self._admission_control.unpark()
            self._shares[parked.watch.watches].remove(parked.client, parked)
            if self._revocations is not None:
                self._revocations.unsubscribe(parked.secret, parked)

    def _unwatch(self, parked: BlockingQuery) -> None:
        if parked.watcher is not None:
            parked.watch.watches(self._replica).cancel(parked.watcher)
            parked.watcher = None

    # -- waking -----------------------------------------------------------------------------------

    def _changed(self, parked: BlockingQuery, index: int) -> None:
        """Handle a change to the watched data. A watcher fires only once."""
        parked.watcher = None
        if parked.watch.recheck or index > parked.options.index:
            parked.final = not parked.watch.recheck
            self._enqueue(parked)
            return
        try:
            self._park(parked)  # the client's index is ahead of this node, so keep waiting
        except Overloaded as error:
            self._complete(parked, None, error)

    def _isolated(self) -> None:
        """Evaluate every parked query again, so that its client learns of the outage."""
        for query in list(self._parked):
            query.final |= query.options.consistency is Consistency.STALE
            self._unwatch(query)
            self._enqueue(query)

    def _expire(self, parked: BlockingQuery) -> None:
        """Stop waiting, and respond with the current state."""
        self._unpark(parked)
        parked.final = True
        self._enqueue(parked)

    def _enqueue(self, parked: BlockingQuery) -> None:
        """Queue a woken query for the read that begins in the next iteration.

        It must not join a read in progress, whose read index may be older than the query.
        """
        if parked.due:
            return
        parked.due = True
        consistency = parked.options.consistency
        if consistency not in self._woken:
            self._woken[consistency] = deque()
            self._loop.call_soon(self._read_for_woken, consistency)
        self._woken[consistency].append(parked)

    # -- reading ----------------------------------------------------------------------------------

    def _read_for_woken(self, consistency: Consistency) -> None:
        self._read(consistency, self._woken.pop(consistency))

    def _read(self, consistency: Consistency, queries: deque[BlockingQuery]) -> None:
        self._replica.read(consistency, partial(self._on_read, consistency, queries))

    def _on_read(
        self,
        consistency: Consistency,
        queries: deque[BlockingQuery],
        view: ReadView | None,
        error: KvnodeError | None,
    ) -> None:
        """Evaluate the queries for which a read was begun, after those that are already queued."""
        if error is not None:
            self._fail(queries, error)
        elif consistency in self._confirmed:
            self._confirmed[consistency].extend(queries)
        else:
            self._confirmed[consistency] = queries
            self._run_slice(consistency, view, None)

    def _fail(self, queries: deque[BlockingQuery], error: KvnodeError) -> None:
        """Fail at least one query, and more while the time budget lasts. Schedule the rest."""
        try:
            self._look(queries.popleft(), None, error)
            while queries and self._has_time():
                self._look(queries.popleft(), None, error)
        finally:
            if queries:
                self._loop.call_soon(self._fail, queries, error)

    def _run_slice(
        self, consistency: Consistency, view: ReadView | None, error: KvnodeError | None
    ) -> None:
        """Evaluate confirmed queries for one time budget, and schedule the rest."""
        if error is not None:
            self._fail(self._confirmed.pop(consistency), error)
            return
        queries = self._confirmed[consistency]
        try:
            while queries and self._has_time():
                self._look(queries.popleft(), view, None)
        finally:
            if not queries:
                del self._confirmed[consistency]
            elif consistency is Consistency.STALE:
                # A stale read reports the age of the data, so each slice needs a new one.
                self._replica.read(consistency, partial(self._run_slice, consistency))
            else:
                self._loop.call_soon(self._continue, consistency, view)

    def _continue(self, consistency: Consistency, view: ReadView | None) -> None:
        """Run the next slice under the same confirmation, unless the node has lost its leader or its data."""
        if self._replica.isolation.is_isolated or self._replica.store.is_discarded:
            self._replica.read(consistency, partial(self._run_slice, consistency))
        else:
            self._run_slice(consistency, view, None)
