"""Deletes keys whose TTL has expired.

A key never expires early. Its timer starts when this leader applies the write, which is after the client
sent it. A new leader, and one that has counted an outage, sets the timers by ``store.cluster_time``.

A proposed expiry includes the index at which the TTL started, so a key that has been rewritten in the
meantime survives, whichever entry comes first.
"""

import math
from collections import OrderedDict
from itertools import batched
from typing import Final

from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.kv_expiry import KvDeadlines, KvExpire
from kvnode.server.core.store.encoding.records import TTLS, find
from kvnode.server.core.store.encoding.ttls import KeyTtl, decode_ttl
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.deadlines import Deadlines
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.server.replication.replica.clocks.timekeeper import Timekeeper

GRACE_S: Final = 30.0
"""After an outage or a restore, clients have this long to renew a key, or its TTL if that is shorter."""
RETRY_S: Final = 1.0
"""The delay before a failed expiry is proposed again."""
SCAN_BATCH_MAX: Final = 500
"""Keys scanned per tick after a leader change."""
EXPIRY_BATCH_MAX: Final = 256
"""Maximum number of keys that expire per tick."""
KEYS_PER_ENTRY: Final = 64
"""Maximum number of keys per entry, so that the entry is quick to apply."""
LONG_TTL_S: Final = 200
STORE_AFTER_S: Final = 60
"""A long TTL outlasts its exact mark, so its deadline is stored once it has run for this long."""

Timed = tuple[bytes, int]
"""A key and the index at which its TTL started."""


class KeyTimers:
    """The deadlines of all keys with a TTL, about 250 bytes each. Empty unless this node is the leader."""

    def __init__(
        self, store: Store, clock: LeaderClock, timekeeper: Timekeeper, propose: Propose
    ) -> None:
        """The timers are idle until ``begin``."""
        self._store = store
        self._clock = clock
        self._timekeeper = timekeeper
        self._propose = propose
        self._deadlines = Deadlines[bytes]()
        self._since: dict[bytes, int] = {}
        """The index at which each key's TTL started. The store may already have a later one while it is
        still reporting the changes of a large batch.
        """
        self._unstored = OrderedDict[bytes, None]()
        """The keys with a long TTL and without a stored deadline, in the order in which they were seen."""
        self._scan_position: bytes | None = None
        """The last key that the current scan has visited, or None if there is no scan."""
        self._scanned_for: int | None = None
        """The ``ClusterTime.resumed`` at the start of the last scan."""

    def stop(self) -> None:
        """Clear all deadlines. The next ``run`` starts a timer for every key."""
        self._deadlines.clear()
        self._since.clear()
        self._unstored.clear()
        self._scan_position = self._scanned_for = None

    begin = stop

    def changed(self, key: bytes, ttl: KeyTtl | None) -> None:
        """Handle a TTL that started or was removed. An empty ``key`` means that any key may have changed."""
        if self._clock.term is None:
            return
        self._unstored.pop(key, None)
        if not key:
            self.stop()
        elif ttl is None:
            self._deadlines.drop(key)
            self._since.pop(key, None)
        else:
            self._set(key, ttl, self._clock.advance() + ttl.ttl_ns / 1e9)

    def _set(self, key: bytes, ttl: KeyTtl, at: float) -> None:
        self._deadlines.set(key, at)
        self._since[key] = ttl.since
        if ttl.ttl_ns > GRACE_S * 1e9:  # after an outage, a shorter one starts again anyway
            self._timekeeper.wanted_upto = max(self._timekeeper.wanted_upto, ttl.since)
        if ttl.ttl_ns > LONG_TTL_S * 1e9 and not ttl.deadline:
            self._unstored[key] = None

    def run(self) -> None:
        """Propose the expiries that are due, and the deadlines that are to be stored."""
        self._timekeeper.due_in_s = (
            self._deadlines.earliest - self._clock.now if self._since else math.inf
        )
        if not self._timekeeper.is_current:
            return
        time, now = self._timekeeper.time(), self._clock.now
        # A scan is never restarted, because frequent outages would then keep it from the last keys.
        if self._scan_position is None and self._scanned_for != time.resumed:
            self._scan_position, self._scanned_for = b"", time.resumed
        if self._scan_position is not None:
            self._walk(self._scan_position, time)
        due, resumed_s = [], (time.now - time.resumed) / SECOND
        for key in self._deadlines.take_due(now, EXPIRY_BATCH_MAX):
            if resumed_s < GRACE_S and (grace_s := self._grace_s(key) - resumed_s) > 0:
                self._deadlines.set(key, now + grace_s)
            else:
                due.append((key, self._since[key]))
        for keys in batched(due, KEYS_PER_ENTRY, strict=False):
            self._expire(keys)
        if self._unstored and self._store.level() >= Feature.CLUSTER_TIME.level:
            self._store_deadlines(min(time.settled, time.old_upto(STORE_AFTER_S * SECOND)))

    def _walk(self, after: bytes, time: ClusterTime) -> None:
        """Start the timers of the next keys, or shorten them by the time that the cluster has counted."""
        page = self._store.ttls(after=after, limit=SCAN_BATCH_MAX)
        for key, ttl in page:
            if self._since.get(key, ttl.since) == ttl.since and not self._deadlines.is_taken(key):
                at = self._clock.now + (time.deadline(ttl) - time.now) / SECOND
                self._set(key, ttl, min(at, self._deadlines.get(key)))
        self._scan_position = page[-1][0] if len(page) == SCAN_BATCH_MAX else None

    def _grace_s(self, key: bytes) -> float:
        ttl = find(self._store.engine.get, TTLS + key, decode_ttl)
        return 0.0 if ttl is None else min(GRACE_S, ttl.ttl_ns / 1e9)

    def _expire(self, keys: tuple[Timed, ...]) -> None:
        def done(succeeded: bool) -> None:
            for key, since in () if succeeded else keys:
                if self._since.get(key) == since:
                    self._deadlines.retry(key, self._clock.now + RETRY_S)

        self._propose(KvExpire(keys), self._clock.in_this_term(done, self))

    def _store_deadlines(self, upto: int) -> None:
        keys: list[bytes] = []
        while self._unstored and len(keys) < EXPIRY_BATCH_MAX:
            if self._since[next(iter(self._unstored))] > upto:
                break
            keys.append(self._unstored.popitem(last=False)[0])

        def done(succeeded: bool) -> None:
            if not succeeded:
                self._scanned_for = None

        if keys:
            self._propose(KvDeadlines(tuple(keys)), self._clock.in_this_term(done, self))
