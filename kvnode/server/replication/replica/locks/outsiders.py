"""Tracks the sessions that contend for a lock without a place in its queue, as Consul's clients do.

They learn of a release later than the waiter that the leader wakes, so they would lose every race. The leader
therefore gives them a head start.
"""

from collections.abc import Callable
from typing import Final

HEAD_START_S: Final = 0.05
HEAD_STARTS: Final = 200
"""The head starts after one attempt. They outlast the 5 s for which Consul's client may pause."""
KEYS_MAX: Final = 1024


class Outsiders:
    """The latest outsider of each contended key."""

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        """``is_alive`` returns whether a session exists."""
        self._is_alive = is_alive
        self._latest: dict[bytes, tuple[str, int]] = {}
        """The session and its remaining head starts, with the oldest attempt first."""

    def add(self, key: bytes, session: str) -> None:
        """Record an attempt to acquire a key."""
        self._latest.pop(key, None)
        self._latest[key] = session, HEAD_STARTS
        if len(self._latest) > KEYS_MAX:
            del self._latest[next(iter(self._latest))]

    def discard(self, key: bytes, session: str) -> None:
        """Forget a session that has acquired the key or joined its queue."""
        if key in self._latest and self._latest[key][0] == session:
            del self._latest[key]

    def take_head_start(self, key: bytes) -> bool:
        """Return whether an outsider may still be waiting for the key, and count the head start."""
        session, remaining = self._latest.get(key, ("", 0))
        if not remaining or not self._is_alive(session):
            return False
        self._latest[key] = session, remaining - 1
        return True
