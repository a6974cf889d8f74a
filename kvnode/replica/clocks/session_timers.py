"""When sessions end (RC-61).

A session ends when twice its TTL has passed without a renewal: never before its TTL, since one factor is
the client's and the other is for whatever goes wrong on the way. The end is a log entry; what is decided here
is only when to propose it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.replica.clocks.deadlines import Deadlines
from kvnode.replica.clocks.leader_clock import LeaderClock
from kvnode.store.encoding.records import Session
from kvnode.store.store import Store

NODE_CHECK: Final = "serfHealth"
"""The check of a session that ties it to its node's membership."""
FACTOR: Final = 2
RETRY_S: Final = 1.0
"""Pause before the end of a session is proposed again."""
WALK_AT_ONCE: Final = 200
ENDS_AT_ONCE: Final = 200
"""Sessions looked at, and ended, in one tick."""


class SessionTimers:
    """The deadlines of all sessions that can end by themselves. Empty while this node does not lead."""

    def __init__(
        self,
        store: Store,
        clock: LeaderClock,
        end: Callable[[str], None],
        is_member: Callable[[str], bool],
    ) -> None:
        """Nothing is counted before ``begin``.

        Args:
            store: Where the sessions are.
            clock: What their time is counted by.
            end: Proposes the end of a session; ``failed`` is called when that came to nothing.
            is_member: Whether there is a member of this name.
        """
        self._store = store
        self._clock = clock
        self._end = end
        self._is_member = is_member
        self._deadlines = Deadlines[str]()
        self._walked: str | None = None
        """Up to which id the store's sessions were looked at; None: all were."""

    def begin(self) -> None:
        """Give every session its time in full."""
        self._deadlines.clear()
        self._walked = ""

    def stop(self) -> None:
        """Forget all deadlines."""
        self._deadlines.clear()
        self._walked = None

    def members_changed(self) -> None:
        """Look at all sessions again: a node that one belongs to may be gone."""
        self._walked = ""

    def created(self, session: Session) -> None:
        """The store has a session that may not be known here yet."""
        self._clock.advance()
        due = self._due(session)
        if due is not None and session.session_id not in self._deadlines:
            self._deadlines.set(session.session_id, due)

    def ended(self, session_id: str) -> None:
        """The store has it no more."""
        self._deadlines.drop(session_id)

    def failed(self, session_id: str) -> None:
        """The end that was proposed did not come about: propose it again."""
        self._deadlines.retry(session_id, self._clock.now + RETRY_S)

    def renew(self, session_id: str) -> Session | None:
        """Give a session its whole time again. None: there is none, or its end is under way.

        Only after a majority has confirmed that this node leads.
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
        """Propose the ends that are due."""
        if self._walked is not None:
            self._walk(self._walked)
        for session_id in self._deadlines.take_due(self._clock.now, ENDS_AT_ONCE):
            self._end(session_id)

    def _due(self, session: Session) -> float | None:
        """Return when a session that is alive now has to end; None: it does not have to."""
        if self._is_orphan(session):
            return self._clock.now
        return self._clock.now + FACTOR * session.ttl_ns / 1e9 if session.ttl_ns else None

    def _is_orphan(self, session: Session) -> bool:
        return NODE_CHECK in session.node_checks and not self._is_member(session.node)

    def _walk(self, after: str) -> None:
        page = self._store.sessions(after=after, limit=WALK_AT_ONCE)
        for session in page:
            if session.session_id not in self._deadlines or self._is_orphan(session):
                self.renew(session.session_id)
        self._walked = page[-1].session_id if len(page) == WALK_AT_ONCE else None
