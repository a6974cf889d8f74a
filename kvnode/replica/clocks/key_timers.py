"""When keys with a time to live are deleted.

A key is never deleted before its time is over, counted from when this leader applied the write that began it:
the client sent that earlier. A proposed deletion names the index at which the key's time began, so that a key
which was written anew meanwhile is left alone, whichever entry comes first.
"""

from __future__ import annotations

from typing import Final

from kvnode.replica.clocks.deadlines import Deadlines
from kvnode.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.store.commands.kv_extra import KvExpire
from kvnode.store.store import Store

RETRY_S: Final = 1.0
"""Pause before a deletion is proposed again."""
WALK_AT_ONCE: Final = 500
"""Keys looked at in one tick, after a change of leader."""
EXPIRE_AT_ONCE: Final = 256
"""Keys whose deletion is proposed in one tick."""
KEYS_PER_ENTRY: Final = 64
"""So that applying an entry stays short."""

Timed = tuple[bytes, int]
"""A key, and the index at which its time began."""


class KeyTimers:
    """The deadlines of all keys that expire, about 250 bytes each. Empty while this node does not lead."""

    def __init__(self, store: Store, clock: LeaderClock, propose: Propose) -> None:
        """Nothing is counted before ``begin``."""
        self._store = store
        self._clock = clock
        self._propose = propose
        self._deadlines = Deadlines[bytes]()
        self._since: dict[bytes, int] = {}
        """The index at which the time of each of them began. The store may know of a later one already,
        while it still tells what a large batch has changed."""
        self._walked: bytes | None = None
        """Up to which key the store's keys were looked at; None: all were."""

    @property
    def count(self) -> int:
        """Keys whose time is being counted."""
        return len(self._deadlines)

    def begin(self) -> None:
        """Give every key its time in full."""
        self.stop()
        self._walked = b""

    def stop(self) -> None:
        """Forget all deadlines."""
        self._deadlines.clear()
        self._since.clear()
        self._walked = None

    def changed(self, key: bytes, since: int, ttl_ns: int) -> None:
        """The store tells when a key's time began; 0: it does not expire. No key: any may have changed."""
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
        """Propose the deletions that are due."""
        if self._walked is not None:
            self._walk(self._walked)
        due = self._deadlines.take_due(self._clock.now, EXPIRE_AT_ONCE)
        for at in range(0, len(due), KEYS_PER_ENTRY):
            self._expire(tuple([(key, self._since[key]) for key in due[at : at + KEYS_PER_ENTRY]]))

    def _expire(self, keys: tuple[Timed, ...]) -> None:
        def done(carried_out: bool) -> None:
            if not carried_out:
                self.failed(keys)

        self._propose(KvExpire(keys), self._clock.in_this_term(done))

    def failed(self, keys: tuple[Timed, ...]) -> None:
        """The deletions that were proposed may not come about: propose them again."""
        for key, since in keys:
            if self._since.get(key) == since:
                self._deadlines.retry(key, self._clock.now + RETRY_S)

    def _walk(self, after: bytes) -> None:
        page = self._store.ttls(after=after, limit=WALK_AT_ONCE)
        for key, since, ttl_ns in page:
            if key not in self._deadlines:
                self._set(key, since, ttl_ns)
        self._walked = page[-1][0] if len(page) == WALK_AT_ONCE else None
