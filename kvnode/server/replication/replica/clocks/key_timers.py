"""Deletes keys whose TTL has expired.

A key never expires early. Its timer starts when this leader applies the write, which is after the client
sent it. For the keys that it inherits, the leader subtracts the time that has certainly passed since the
start of their countdown (``known_time``). Where a countdown is missing or unusable, it stores its own timer.

A proposed expiry includes the index at which the TTL started, so a key that has been rewritten in the
meantime survives, whichever entry comes first.
"""

import math
from typing import Final, NamedTuple

from kvnode.server.core.store.commands.kv_expiry import KvCountdowns, KvExpire
from kvnode.server.core.store.encoding.ttls import KeyTtl
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.deadlines import Deadlines
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.server.replication.replica.known_time import ERROR_MAX_S, KnownTime
from kvnode.server.replication.replica.wall_clock import SKEW_MAX_S, WallClock

GRACE_S: Final = 30.0
"""After an outage or a restore, clients have this long to renew a key, or its TTL if that is shorter."""
RETRY_S: Final = 1.0
"""The delay before a failed expiry is proposed again."""
SCAN_BATCH_MAX: Final = 500
"""Keys scanned per tick after a leader change."""
EXPIRY_BATCH_MAX: Final = 256
"""Maximum number of keys that expire, or get a countdown, per tick."""
KEYS_PER_ENTRY: Final = 64
"""Maximum number of keys per entry, so that the entry is quick to apply."""

Timed = tuple[bytes, int]
"""A key and the index at which its TTL started."""


class _Basis(NamedTuple):
    """What the timers were computed from. When it changes, all keys are scanned again."""

    grace_until: float
    has_time: bool
    has_new_readings: bool
    is_agreed: bool
    known: KnownTime
    """Without its spans, which change all the time."""


class KeyTimers:
    """The deadlines of all keys with a TTL, about 250 bytes each. Empty unless this node is the leader."""

    def __init__(
        self, store: Store, clock: LeaderClock, wall_clock: WallClock, propose: Propose
    ) -> None:
        """The timers are idle until ``begin``."""
        self._store = store
        self._clock = clock
        self._wall_clock = wall_clock
        self._propose = propose
        self._deadlines = Deadlines[bytes]()
        self._since: dict[bytes, int] = {}
        """The index at which each key's TTL started. The store may already have a later one while it is
        still reporting the changes of a large batch.
        """
        self._unstored: dict[bytes, None] = {}
        """The keys whose timer is to replace their countdown."""
        self._scan_position: bytes | None = None
        """The last key that the current scan has visited, or None if there is no scan."""
        self._is_scan_due = False
        """A scan is never restarted, because frequent changes would then keep it from the last keys."""
        self._basis: _Basis | None = None

    @property
    def count(self) -> int:
        """The number of keys with a running timer."""
        return len(self._deadlines)

    def begin(self) -> None:
        """Start a timer for every key."""
        self.stop()
        self._wall_clock.read_now()

    def stop(self) -> None:
        """Clear all deadlines."""
        self._deadlines.clear()
        self._since.clear()
        self._unstored.clear()
        self._scan_position = self._basis = None

    def changed(self, key: bytes, ttl: KeyTtl | None) -> None:
        """Handle a TTL that started or was removed. An empty ``key`` means that any key may have changed."""
        clock = self._clock
        if clock.term is None:
            return
        if not key:
            clock.outage_ended = clock.advance()
            self.begin()
        elif ttl is None:
            self._deadlines.drop(key)
            self._since.pop(key, None)
        else:
            clock.advance()
            self._set(key, ttl.since, ttl.ttl_ns / 1e9)
            if ttl.since - self._store.meta.index_offset <= clock.inherited_index:
                self._basis = None  # the write may be old
            else:
                self._review_countdown(key, ttl, math.inf, is_extended=False)

    def _set(self, key: bytes, since: int, left_s: float) -> None:
        self._deadlines.set(key, self._clock.now + left_s)
        self._since[key] = since

    def run(self) -> None:
        """Propose the expiries that are due, and the countdowns that are missing."""
        grace_until = self._clock.outage_ended + GRACE_S
        if self._basis is not None and grace_until != self._basis.grace_until:
            self._wall_clock.read_now()
        known = self._wall_clock.known()
        basis = _Basis(
            grace_until,
            bool(known.spans),
            self._wall_clock.has_new_readings,
            self._wall_clock.is_agreed,
            known._replace(spans=()),
        )
        if basis != self._basis:
            self._basis, self._is_scan_due = basis, True
            self._unstored.clear()
        if self._scan_position is None and self._is_scan_due:
            self._scan_position, self._is_scan_due = b"", False
        if self._scan_position is not None:
            self._walk(self._scan_position, known, basis.grace_until - self._clock.now)
        awaits_grace = self._scan_position is not None and self._clock.now < grace_until
        due = [] if awaits_grace else self._deadlines.take_due(self._clock.now, EXPIRY_BATCH_MAX)
        for at in range(0, len(due), KEYS_PER_ENTRY):
            self._expire(tuple([(key, self._since[key]) for key in due[at : at + KEYS_PER_ENTRY]]))
        for _ in range(EXPIRY_BATCH_MAX // KEYS_PER_ENTRY if self._unstored else 0):
            self._store_timers()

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

    def _walk(self, after: bytes, known: KnownTime, grace_s: float) -> None:
        """Start the timers of the next keys, or adjust them to their countdowns and to the grace."""
        page = self._store.ttls(after=after, limit=SCAN_BATCH_MAX)
        now, latest_us = self._clock.now, self._wall_clock.countdown_start_us()
        for key, ttl in page:
            if self._since.get(key, ttl.since) != ttl.since or self._deadlines.is_taken(key):
                continue
            left_ns = ttl.ttl_ns if ttl.countdown is None else known.left_ns(ttl.countdown)
            ttl_s, timer_s = ttl.ttl_ns / 1e9, self._deadlines.get(key) - now
            # A short TTL counts from the end of the outage, however much later this scan is.
            left_s = max(min(timer_s, left_ns / 1e9, ttl_s), grace_s - max(0.0, GRACE_S - ttl_s))
            if left_s != timer_s:
                self._set(key, ttl.since, left_s)
            is_extended = left_s > left_ns / 1e9 + ERROR_MAX_S
            self._review_countdown(key, ttl, latest_us + SKEW_MAX_S * 1e6, is_extended=is_extended)
        self._scan_position = page[-1][0] if len(page) == SCAN_BATCH_MAX else None

    def _review_countdown(
        self, key: bytes, ttl: KeyTtl, latest_us: float, *, is_extended: bool
    ) -> None:
        """Replace a countdown that is missing, is not comparable, starts in the future, or lacks the grace.

        The next leader may not know of an outage, because it cannot tell one from its own restart.
        """
        basis, countdown = self._basis, ttl.countdown
        if basis is None or not basis.has_time:
            return
        if (
            countdown is None
            or is_extended
            or (basis.has_new_readings and not basis.known.can_read(countdown.at_us))
            or countdown.at_us > latest_us
        ):
            self._unstored[key] = None

    def _store_timers(self) -> None:
        count = min(len(self._unstored), KEYS_PER_ENTRY)
        keys = [self._unstored.popitem()[0] for _ in range(count)]
        timers = tuple(
            (key, self._since[key], min(math.ceil(max(0.0, left_s) * 1e9), INT64_MAX))
            for key in keys
            if (left_s := self._deadlines.get(key) - self._clock.now) < math.inf
        )

        def done(succeeded: bool) -> None:
            if not succeeded:
                self._basis = None

        if timers:
            command = KvCountdowns(self._wall_clock.countdown_start_us(), timers)
            self._propose(command, self._clock.in_this_term(done))
