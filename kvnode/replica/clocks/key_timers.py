"""Deletes keys whose TTL has expired.

A key never expires early: its TTL is measured from when this leader applied the write, which is after
the client sent it. A proposed expiry includes the index at which the TTL started, so a key that has
been rewritten in the meantime survives, whichever entry comes first.
"""

from __future__ import annotations

from typing import Final

from kvnode.replica.clocks.deadlines import Deadlines
from kvnode.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.store.commands.kv_expiry import KvExpire
from kvnode.store.store import Store

RETRY_S: Final = 1.0
"""The delay before a failed expiry is proposed again."""
SCAN_BATCH_MAX: Final = 500
"""Keys scanned per tick after a leader change."""
EXPIRY_BATCH_MAX: Final = 256
"""Maximum number of keys expired per tick."""
KEYS_PER_ENTRY: Final = 64
"""Maximum number of keys per expiry entry, so that the entry is quick to apply."""

Timed = tuple[bytes, int]
"""A key and the index at which its TTL started."""


class KeyTimers:
    """The deadlines of all keys with a TTL, about 250 bytes each. Empty unless this node is the leader."""

    def __init__(self, store: Store, clock: LeaderClock, propose: Propose) -> None:
        """The timers are idle until ``begin``."""
        self._store = store
        self._clock = clock
        self._propose = propose
        self._deadlines = Deadlines[bytes]()
        self._since: dict[bytes, int] = {}
        """The index at which each key's TTL started. The store may already have a later one while it is
        still reporting the changes of a large batch.
        """
        self._walked: bytes | None = None
        """The last key that the initial scan has visited, or None once the scan is complete."""

    @property
    def count(self) -> int:
        """The number of keys with a running timer."""
        return len(self._deadlines)

    def begin(self) -> None:
        """Restart the TTL of every key."""
        self.stop()
        self._walked = b""

    def stop(self) -> None:
        """Clear all deadlines."""
        self._deadlines.clear()
        self._since.clear()
        self._walked = None

    def changed(self, key: bytes, since: int, ttl_ns: int) -> None:
        """Handle a TTL that started at index ``since``, or was removed if ``since`` is 0.

        An empty ``key`` means that any key may have changed.
        """
        if self._clock.term is None:
            return
        if not key:
            self.begin()
        elif since:
            self._clock.advance()
            self._set(key, since, ttl_ns)
        else:
            self._deadlines.drop(key)
            self._since.pop(key, None)

    def _set(self, key: bytes, since: int, ttl_ns: int) -> None:
        self._deadlines.set(key, self._clock.now + ttl_ns / 1e9)
        self._since[key] = since

    def run(self) -> None:
        """Propose the expiries that are due."""
        if self._walked is not None:
            self._walk(self._walked)
        due = self._deadlines.take_due(self._clock.now, EXPIRY_BATCH_MAX)
        for at in range(0, len(due), KEYS_PER_ENTRY):
            self._expire(tuple([(key, self._since[key]) for key in due[at : at + KEYS_PER_ENTRY]]))

    def _expire(self, keys: tuple[Timed, ...]) -> None:
        def done(succeeded: bool) -> None:
            if not succeeded:
                self.failed(keys)

        self._propose(KvExpire(keys), self._clock.in_this_term(done))

    def failed(self, keys: tuple[Timed, ...]) -> None:
        """Schedule a retry for keys whose proposed expiry may have failed."""
        for key, since in keys:
            if self._since.get(key) == since:
                self._deadlines.retry(key, self._clock.now + RETRY_S)

    def _walk(self, after: bytes) -> None:
        page = self._store.ttls(after=after, limit=SCAN_BATCH_MAX)
        for key, since, ttl_ns in page:
            if key not in self._deadlines:
                self._set(key, since, ttl_ns)
        self._walked = page[-1][0] if len(page) == SCAN_BATCH_MAX else None
