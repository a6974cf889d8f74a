"""Connects session timers and lock-delays to the store and the membership.

Sessions are created and destroyed by ordinary commands. In addition, the leader expires a session that
is not renewed, or whose node has left both the cluster and the catalog.
"""

from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.sessions import ReapLockDelays, SessionDestroy
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.migration import migration_index
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.server.replication.replica.clocks.lock_delays import LockDelays
from kvnode.server.replication.replica.clocks.session_timers import SessionTimers
from kvnode.server.replication.replica.node import NodeContext

REAP_AT_MOST: Final = 1000
"""Maximum number of lock-delays removed per entry, so that the entry is quick to apply."""
FOREIGN_S: Final = 60.0
"""How long sessions of unknown nodes survive after the store has been replaced."""

_MIGRATION_UNFINISHED: Final = declare(
    "migration_unfinished",
    Severity.WARNING,
    meaning="Sessions that were restored from Consul may keep their locks after their holders have died.",
    remedy="When all clients have switched to this cluster, run `kvnode migrate finish`.",
    is_public=True,
)


class SessionManager:
    """One node's session timers and lock-delays."""

    def __init__(self, node: NodeContext, clock: LeaderClock, propose: Propose) -> None:
        """Lock-delays are tracked from now on; the timers are idle until ``begin``."""
        self._node = node
        self._clock = clock
        self._propose = propose
        self.timers = SessionTimers(node.store, clock, self._end, self._is_member)
        self.delays = LockDelays(node.store, node.scheduler.time)
        self.expiring: dict[str, str] = {}
        """The reason of each expiry whose proposal is pending, by session ID."""
        self._foreign_until = 0.0
        self._names: frozenset[str] = frozenset()
        """The names of the committed members."""
        node.conditions.watch(_MIGRATION_UNFINISHED, self._migration_warning)

    def _migration_warning(self) -> str:
        if self._clock.term is None or not migration_index(self._node.store):
            return ""
        return "a migration from Consul is unfinished, so its sessions may not expire"

    def changed(self, index: int, session_id: str, session: Session | None) -> None:
        """Handle a created or destroyed (None) session. An empty ID means that the store was replaced."""
        if not session_id:
            self.delays.restart()
            self._state_replaced()
        elif session is None:
            self.delays.ended(index)
            self.timers.ended(session_id)
        elif self._clock.term is not None:
            self.timers.created(session)

    def _state_replaced(self) -> None:
        """Restart all timers, because any session may have changed.

        An archive from another cluster contains sessions of nodes that are not members here. They
        survive for as long as Consul would take to notice, so that the operator can inspect the
        restored state.
        """
        scheduler = self._node.scheduler
        self._foreign_until = scheduler.time() + FOREIGN_S
        scheduler.call_later(FOREIGN_S + 1, self._end_unknown_node_grace)
        if self._clock.term is not None:
            self.timers.begin()

    def _end_unknown_node_grace(self) -> None:
        if self._clock.term is not None and not self._node.stopped:
            self.timers.members_changed()

    def begin(self) -> None:
        """Start the timers, because this node has become the leader."""
        self._load_member_names()
        self.timers.begin()

    def stop(self) -> None:
        """Stop the timers, because this node is no longer the leader."""
        self.timers.stop()

    def run(self) -> None:
        """Propose the expiries that are due."""
        self.timers.run()

    def members_changed(self) -> None:
        """Rescan the sessions after a membership change, because some may belong to a node that has
        left.
        """
        if self._clock.term is not None:
            self._load_member_names()
            self.timers.members_changed()

    def _load_member_names(self) -> None:
        log = self._node.raft.log
        # Use the committed membership, because an uncommitted removal may still be rolled back.
        membership = log.membership_at(log.commit_index)
        self._names = frozenset(member.name for member in membership.members)

    def _is_member(self, name: str) -> bool:
        node = self._node
        return (
            name in self._names
            or node.store.catalog().node(name) is not None
            or node.scheduler.time() < self._foreign_until
        )

    def _end(self, session_id: str) -> None:
        node = self._node
        node.trace("session_expired", {"term": node.raft.term, "session": session_id})

        if (session := node.store.session(session_id)) is not None:
            self.expiring[session_id] = (
                "the session's node no longer exists"
                if self.timers.is_orphan(session)
                else f"the session was not renewed within its TTL of {session.ttl}"
            )

        def retry_if_failed(succeeded: bool) -> None:
            if not succeeded:
                self.timers.failed(session_id)

        ended = self._clock.in_this_term(retry_if_failed, self)

        def done(result: Result | None, error: KvnodeError | None) -> None:
            self.expiring.pop(session_id, None)
            ended(result, error)

        self._propose(SessionDestroy(session_id), done)

    def reap(self) -> None:
        """On the leader, propose the removal of elapsed lock-delays. Called about once a second."""
        if not self._node.is_leader:
            return
        bound = self._node.store.delays_bound(self.delays.elapsed_up_to(), REAP_AT_MOST)
        if bound:
            self._propose(ReapLockDelays(bound), lambda _result, _error: None)
