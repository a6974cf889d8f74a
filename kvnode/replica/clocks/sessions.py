"""The life of sessions on one node: when they end, and which of them belong to a node that is gone.

Creating and destroying a session are commands like all others. What a leader adds is time: it ends a session
that nobody renews, or whose node has left the cluster and the catalog.
"""

from __future__ import annotations

from typing import Final

from kvnode.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.replica.clocks.lock_delays import LockDelays
from kvnode.replica.clocks.session_timers import SessionTimers
from kvnode.replica.node import Node
from kvnode.store.commands.sessions import ReapLockDelays, SessionDestroy
from kvnode.store.encoding.records import Session

REAP_AT_MOST: Final = 1000
"""Lock-delays forgotten by one entry, so that applying it stays short."""
FOREIGN_S: Final = 60.0
"""After everything was replaced: for how long a session may belong to a node that is no member."""


class Sessions:
    """One node's part in the life of sessions."""

    def __init__(self, node: Node, clock: LeaderClock, propose: Propose) -> None:
        """Note when sessions end from now on."""
        self._node = node
        self._clock = clock
        self._propose = propose
        self.timers = SessionTimers(node.store, clock, self._end, self._is_member)
        self.delays = LockDelays(node.store, node.scheduler.time)
        self._foreign_until = 0.0
        self._names: frozenset[str] = frozenset()
        """Of the members."""

    def changed(self, index: int, session_id: str, session: Session | None) -> None:
        """The store applied the beginning or the end of a session, or was replaced (no id)."""
        if not session_id:
            self.delays.restart()
            self._state_replaced()
        elif session is None:
            self.delays.ended(index)
            self.timers.ended(session_id)
        elif self._clock.term is not None:
            self.timers.created(session)

    def _state_replaced(self) -> None:
        """All sessions may be others: they get their time in full.

        An archive of another cluster brings sessions of nodes that are no members here. They are left alone
        for as long as Consul would take to notice, so that whoever restores can look at what there is.
        """
        scheduler = self._node.scheduler
        self._foreign_until = scheduler.time() + FOREIGN_S
        scheduler.call_later(FOREIGN_S + 1, self._end_foreign)
        if self._clock.term is not None:
            self.timers.begin()

    def _end_foreign(self) -> None:
        if self._clock.term is not None and not self._node.stopped:
            self.timers.members_changed()

    def begin(self) -> None:
        """This node leads from now on."""
        self._learn_names()
        self.timers.begin()

    def stop(self) -> None:
        """This node does not lead."""
        self.timers.stop()

    def run(self) -> None:
        """Propose to end the sessions that are due."""
        self.timers.run()

    def members_changed(self) -> None:
        """A membership was committed: a node that sessions belong to may be gone."""
        if self._clock.term is not None:
            self._learn_names()
            self.timers.members_changed()

    def _learn_names(self) -> None:
        log = self._node.raft.log
        # A removal that is not committed may still be rolled back.
        membership = log.membership_at(log.commit_index)
        self._names = frozenset(member.name for member in membership.members)

    def _is_member(self, name: str) -> bool:
        node = self._node
        return (
            name in self._names
            or node.store.registry().node(name) is not None
            or node.scheduler.time() < self._foreign_until
        )

    def _end(self, session_id: str) -> None:
        node = self._node
        node.trace("session_expired", {"term": node.raft.term, "session": session_id})

        def done(carried_out: bool) -> None:
            if not carried_out:
                self.timers.failed(session_id)

        self._propose(SessionDestroy(session_id), self._clock.in_this_term(done))

    def reap(self) -> None:
        """About once a second: propose to forget lock-delays that are over, if this node leads."""
        if not self._node.is_leader:
            return
        bound = self._node.store.delays_bound(self.delays.over_upto(), REAP_AT_MOST)
        if bound:
            self._propose(ReapLockDelays(bound), lambda _result, _error: None)
