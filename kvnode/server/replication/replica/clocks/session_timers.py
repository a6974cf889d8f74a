"""Decides when sessions expire (RC-61).

A session expires after twice its TTL without a renewal. The first TTL is promised to the client, and
the second is a margin for delays. The expiry itself is a log entry; this module only decides when to
propose it.
"""

from collections.abc import Callable
from typing import Final

from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.migration import migration_index
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.deadlines import Deadlines
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock

NODE_CHECK: Final = "serfHealth"
"""The check that ties a session to its node."""
FACTOR: Final = 2
RETRY_S: Final = 1.0
"""The delay before a failed expiry is proposed again."""
SCAN_BATCH_MAX: Final = 200
EXPIRY_BATCH_MAX: Final = 200
"""Maximum number of sessions expired per tick. ``SCAN_BATCH_MAX`` limits the sessions scanned per tick."""


class SessionTimers:
    """The deadlines of all sessions that can expire. Empty unless this node is the leader."""

    def __init__(
        self,
        store: Store,
        clock: LeaderClock,
        end: Callable[[str], None],
        is_member: Callable[[str], bool],
    ) -> None:
        """Create the timers, which are idle until ``begin``.

        Args:
            store: The store that holds the sessions.
            clock: The leader's clock.
            end: Proposes a session's expiry. The owner calls ``failed`` if the proposal fails.
            is_member: Whether a node with this name still exists.
        """
        self._store = store
        self._clock = clock
        self._end = end
        self._is_member = is_member
        self._deadlines = Deadlines[str]()
        self._walked: str | None = None
        """The last session ID that the scan has visited, or None once the scan is complete."""
        self._migration_index = 0
        """Only a renewal starts the timer of a session up to this index; see ``store.migration``."""

    def begin(self) -> None:
        """Restart the TTL of every session."""
        self._deadlines.clear()
        self._walked = ""
        self._migration_index = migration_index(self._store)

    def stop(self) -> None:
        """Clear all deadlines."""
        self._deadlines.clear()
        self._walked = None
        self._migration_index = 0

    def members_changed(self) -> None:
        """Rescan all sessions, because some may belong to a node that has left."""
        self._walked = ""

    def created(self, session: Session) -> None:
        """Start the timer of a session in the store, unless it is already running."""
        self._clock.advance()
        due = self._due(session) if session.create_index > self._migration_index else None
        if due is not None and session.session_id not in self._deadlines:
            self._deadlines.set(session.session_id, due)

    def ended(self, session_id: str) -> None:
        """Remove the timer of a session that the store has deleted."""
        self._deadlines.drop(session_id)

    def failed(self, session_id: str) -> None:
        """Schedule a retry for a session whose proposed expiry failed."""
        self._deadlines.retry(session_id, self._clock.now + RETRY_S)

    def renew(self, session_id: str) -> Session | None:
        """Restart a session's TTL. Return None if it does not exist or its expiry has been proposed.

        For a client's renewal, call this only after a quorum has confirmed this leader.
        """
        session = self._store.session(session_id)
        if session is None or self._deadlines.is_taken(session_id):
            return None
        self._clock.advance()
        due = self._due(session)
        if due is not None:
            self._deadlines.set(session_id, due)
        return session

    def run(self) -> None:
        """Propose the expiries that are due."""
        if self._migration_index and not migration_index(self._store):
            self._migration_index = 0
            self._walked = ""
        if self._walked is not None:
            self._walk(self._walked)
        for session_id in self._deadlines.take_due(self._clock.now, EXPIRY_BATCH_MAX):
            self._end(session_id)

    def _due(self, session: Session) -> float | None:
        """Return the deadline of a session that is renewed now, or None if it never expires."""
        if self.is_orphan(session):
            return self._clock.now
        return self._clock.now + FACTOR * session.ttl_ns / 1e9 if session.ttl_ns else None

    def is_orphan(self, session: Session) -> bool:
        """Whether a session depends on a node that no longer exists."""
        return NODE_CHECK in session.node_checks and not self._is_member(session.node)

    def _walk(self, after: str) -> None:
        page = self._store.sessions(after=after, limit=SCAN_BATCH_MAX)
        for session in page:
            if session.create_index <= self._migration_index:
                continue
            if session.session_id not in self._deadlines or self.is_orphan(session):
                self.renew(session.session_id)
        self._walked = page[-1].session_id if len(page) == SCAN_BATCH_MAX else None
