"""The clock by which the leader expires sessions, checks and keys (RC-61)."""

import math
from collections import Counter
from collections.abc import Callable
from typing import Final, Protocol

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Term
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.node import NodeContext

STEP_MAX_S: Final = 1.0
"""The most that the clock advances in one step; a longer one means that the process was paused. The
clock also stops once the store has made no progress for this long.
"""

OUTAGE_MIN_S: Final = 5.0
"""A longer time in which clients cannot renew is an outage. An election takes less."""

Propose = Callable[[Command, Done[Result]], None]
"""Proposes a command if this node is the leader, and fails otherwise. An expiry must never be forwarded
to another leader, which has just restarted its timers.
"""


class LeaderTimers(Protocol):
    """A set of timers that runs on the leader's clock, and only while this node is the leader."""

    def begin(self) -> None:
        """Restart all timers, because this node has become the leader."""

    def stop(self) -> None:
        """Clear all timers, because this node is no longer the leader."""

    def run(self) -> None:
        """Propose the expiries that are due. Called on each tick once the leader has committed in its
        term.
        """


class LeaderClock:
    """Counts seconds while this node is the leader, and starts and stops the timers that use it.

    It measures durations, not points in time. It excludes most of any process pause. It also excludes
    periods in which clients cannot renew: while the volume is full, or while a long command or a
    restore blocks the store, from which renewals are served.

    Attributes:
        term: The term in which this node is the leader, or None if it is not the leader.
        inherited_index: The end of the log when that term began. The store may not have applied it yet.
        now: The seconds counted up to the last ``advance``.
        ran: The same, but including the periods in which clients could not renew.
        resumed_at: The monotonic time at which the last outage ended, as far as this node can tell. Its own
            start or pause looks the same.
    """

    def __init__(self, node: NodeContext) -> None:
        """The clock is stopped until ``follow`` finds that this node is the leader."""
        self._node = node
        self._timers: tuple[LeaderTimers, ...] = ()
        self.term: Term | None = None
        self.inherited_index = 0
        self.now = self.ran = 0.0
        self.resumed_at = -math.inf
        self._served_at = -math.inf
        """The last time at which this node knew a leader, and as the leader could serve renewals."""
        self._in_flight = Counter[LeaderTimers | None]()
        self._advanced_at = 0.0
        self._applied = 0
        """The store's applied index at the previous tick."""
        self._moved_at = 0.0
        """The last time at which the store made progress or had nothing to apply."""
        self._is_stopped = False
        """Whether the latest tick found renewals blocked. Those that are still served must not add time."""

    def drive(self, *timers: LeaderTimers) -> None:
        """Set the timers to start, stop and run, in this order."""
        self._timers = timers

    def follow(self) -> None:
        """Start or stop the timers if leadership has changed. Call this before handling any request."""
        node = self._node
        term = node.raft.term if node.is_leader else None
        if term == self.term:
            return
        self.term, self.inherited_index = term, node.raft.log.last_index
        self._advanced_at = self._moved_at = node.scheduler.time()
        self._in_flight.clear()
        self._is_stopped = False
        for timers in self._timers:
            if term is None:
                timers.stop()
            else:
                timers.begin()

    def tick(self) -> None:
        """Advance the clock and run the timers if this node is the leader."""
        self.follow()
        node, time = self._node, self._node.scheduler.time()
        if self.term is None:
            is_served = node.raft.leader_id is not None
        elif is_served := node.raft.has_term_commit:
            self._is_stopped = self._is_blocked()
            self.advance()
            is_served = not self._is_stopped
        if not is_served:
            return
        if time - self._served_at > OUTAGE_MIN_S:
            self.resumed_at = time
        self._served_at = time
        for timers in self._timers if self.term is not None else ():
            if not self._in_flight[timers]:
                timers.run()

    def _is_blocked(self) -> bool:
        """Whether renewals are blocked, by a full volume, the level floor or a stall in applying entries."""
        node, time = self._node, self._node.scheduler.time()
        before, self._applied = self._applied, node.store.applied_index
        if before != self._applied or self._applied >= node.raft.log.commit_index:
            self._moved_at = time
        return node.is_volume_full or node.is_below_floor or time - self._moved_at > STEP_MAX_S

    def advance(self) -> float:
        """Advance the clock to the present, and return ``now``.

        Call this before setting a deadline. A TTL measured from the previous reading would expire
        early.
        """
        time = self._node.scheduler.time()
        step_s = min(max(0.0, time - self._advanced_at), STEP_MAX_S)
        self.ran += step_s
        if not self._is_stopped:
            self.now += step_s
        self._advanced_at = time
        return self.now

    def in_this_term(
        self, done: Callable[[bool], None], timers: LeaderTimers | None = None
    ) -> Done[Result]:
        """Return a callback for a proposal that calls ``done`` with whether the command succeeded.

        Until then ``timers`` do not run, so a mass expiry never queues more than one tick's entries ahead of
        a client's write. ``done`` is not called if this node has lost leadership in the meantime, because
        that clears all timers.
        """
        term = self.term
        self._in_flight[timers] += 1

        def on_result(_result: Result | None, error: KvnodeError | None) -> None:
            if self.term == term:
                self._in_flight[timers] -= 1
                done(error is None)

        return on_result
