"""The clock by which a leader lets sessions, checks and keys end (RC-61)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kvnode.errors import KvnodeError
from kvnode.ports import Done
from kvnode.raft.types import Term
from kvnode.replica.node import Node
from kvnode.store.commands.base import Command
from kvnode.store.results import Result

STEP_MAX_S: Final = 1.0
"""So much of one step between two looks is counted; what is longer was a pause of this process. And only for
so long time goes on while the store stands still."""

Propose = Callable[[Command, Done[Result]], None]
"""Proposes a command if this node leads, and fails otherwise: what one leader's clock decided is never
passed on to another leader, whose clock has just begun."""


class Timers(Protocol):
    """What runs by a leader's clock, and only while this node leads."""

    def begin(self) -> None:
        """This node leads from now on: everything gets its time in full."""

    def stop(self) -> None:
        """This node does not lead."""

    def run(self) -> None:
        """End what is due. Called with every tick, once the leader knows all that was committed before."""


class LeaderClock:
    """Counts seconds while this node leads, and starts and stops the timers that depend on it.

    It never shows when something happened, only how long something has lasted. Time in which the process
    stood still is hardly in it. Nor is time in which nobody could renew anything: because the volume was
    full, or a long command was being applied, or a restore carried out. Renewals are answered from the store.

    Attributes:
        term: The term in which this node leads; None: it does not.
        now: Seconds counted up to the last ``advance``.
    """

    def __init__(self, node: Node) -> None:
        """Stand still until ``follow`` finds that this node leads."""
        self._node = node
        self._timers: tuple[Timers, ...] = ()
        self.term: Term | None = None
        self.now = 0.0
        self._looked_at = 0.0
        self._applied = 0
        """The store's index at the last tick."""
        self._moved_at = 0.0
        """When it had changed, or everything was applied."""

    def drive(self, *timers: Timers) -> None:
        """Begin, stop and run these, in this order."""
        self._timers = timers

    def follow(self) -> None:
        """Notice whether this node has begun or ceased to lead. Called before any request is handled."""
        node = self._node
        term = node.raft.term if node.is_leader else None
        if term == self.term:
            return
        self.term = term
        self._looked_at = self._moved_at = node.scheduler.time()
        for timers in self._timers:
            if term is None:
                timers.stop()
            else:
                timers.begin()

    def tick(self) -> None:
        """Run the timers if this node leads."""
        self.follow()
        if self.term is None or not self._node.raft.has_term_commit:
            return
        if self._stands_still():
            return
        self.advance()
        for timers in self._timers:
            timers.run()

    def _stands_still(self) -> bool:
        """Whether nobody could renew anything: the log takes no entries, or what is committed has waited for
        long and nothing was applied meanwhile.
        """
        node, time = self._node, self._node.scheduler.time()
        before, self._applied = self._applied, node.store.applied_index
        if before != self._applied or self._applied >= node.raft.log.commit_index:
            self._moved_at = time
        if not node.is_volume_full and time - self._moved_at <= STEP_MAX_S:
            return False
        self._looked_at = time
        return True

    def advance(self) -> float:
        """Count up to this moment, and return ``now``.

        Also before a deadline is set: a time that began at the last look would end too early.
        """
        time = self._node.scheduler.time()
        self.now += min(max(0.0, time - self._looked_at), STEP_MAX_S)
        self._looked_at = time
        return self.now

    def in_this_term(self, done: Callable[[bool], None]) -> Done[Result]:
        """Return a call-back for a proposal; it tells ``done`` whether the command was carried out.

        It tells nothing once this node has ceased to lead in the present term: all timers were cleared then.
        """
        term = self.term

        def decided(_result: Result | None, error: KvnodeError | None) -> None:
            if self.term == term:
                done(error is None)

        return decided
