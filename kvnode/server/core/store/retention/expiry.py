"""Chooses the values that were replaced or deleted more than ``history_keep_s`` ago.

Values expire in the order of their changes, so a pass reads only the changes that have just become old. No
single clock decides that (RC-83). A change is old once several clocks, or a lone node's running time, show
that its stamp is.

A stamp is *unusable* if it lies in the future, if the other members' clocks did not confirm it, or if it
precedes the finalization of ``Feature.VALUE_EXPIRY``. Such a change expires with the first of these:

- the next change that is old;
- the time at which this process saw it (``Sightings``);
- the *mark*, a stored time that dates all earlier changes. The finalization sets the first one.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol

from kvnode.server.core.store.commands.purge import ExpireValues
from kvnode.server.core.store.encoding.history import INDEX_MAX, change_stop, decode_change_key
from kvnode.server.core.store.encoding.retention import ChangeId, Expiry, read_expiry
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.stored_changes import StoredChange, stored_changes, value_in

_ROWS_PER_PASS: Final = 128
_BYTES_PER_PASS: Final = 512 * 1024
_SIGHTINGS_MAX: Final = 1024


class Clock(Protocol):
    """The part of ``WallClock`` that decides the age of a change."""

    @property
    def local(self) -> Callable[[], float]:
        """Returns the Unix time of this machine's clock."""
        ...

    def has_passed(self, deadline: float, lifetime_s: float) -> bool:
        """Whether a Unix time has passed even if any one clock is wrong."""
        ...

    def trusts(self, stamp_us: int) -> bool:
        """Whether the time of a stamp can be the start of a lifetime."""
        ...

    def countdown_start_us(self) -> int:
        """Return the time of a stamp that is not too early."""
        ...


class _Sighting(NamedTuple):
    monotonic_s: float
    unix_s: float
    local_s: float
    """``unix_s`` extrapolates the other members' clocks by the monotonic one, so it cannot confirm that."""
    data_index: int

    def age_s(self, now: _Sighting) -> float:
        """Return the age by the time of day. It is negative if a clock was set back."""
        return min(now.unix_s - self.unix_s, now.local_s - self.local_s)


class Sightings:
    """The times at which one process has seen the cluster's indexes.

    Attributes:
        old_upto: The changes up to this index are old, by the monotonic clock and by the time of day.
    """

    def __init__(self, keep_s: float, clock: Clock) -> None:
        self._keep_s = keep_s
        self._clock = clock
        self.old_upto = 0
        self._recent: deque[_Sighting] = deque()
        self._unconfirmed: deque[_Sighting] = deque(maxlen=_SIGHTINGS_MAX)
        """The sightings that are old only by the monotonic clock."""

    @property
    def young_after(self) -> int:
        """The index after which changes are not old yet by the monotonic clock."""
        return self._recent[0].data_index if self._recent else INDEX_MAX

    @property
    def is_new(self) -> bool:
        """Whether the process has only just started to watch."""
        return len(self._recent) < 2 and not self._unconfirmed and not self.old_upto

    def note(self, monotonic_s: float, index: int) -> None:
        """Record the cluster's current index."""
        keep_s, recent, unconfirmed = self._keep_s, self._recent, self._unconfirmed
        now = _Sighting(
            monotonic_s, self._clock.countdown_start_us() / 1e6, self._clock.local(), index
        )
        if not recent or monotonic_s - recent[-1].monotonic_s >= keep_s / _SIGHTINGS_MAX:
            recent.append(now)
        while len(recent) > 1 and recent[0].monotonic_s <= monotonic_s - keep_s:
            unconfirmed.append(recent.popleft())
        while unconfirmed and not 0 <= unconfirmed[0].age_s(now) < keep_s:
            sighting = unconfirmed.popleft()
            if sighting.age_s(now) >= 0:
                self.old_upto = sighting.data_index


class ExpiryPolicy:
    """Finds expired values in short passes, each of which continues the previous one."""

    def __init__(self, keep_s: float, clock: Clock) -> None:
        self.keep_s = keep_s
        self.sightings = Sightings(keep_s, clock)
        self._clock = clock
        self._old_upto = 0
        self._dated_upto = 0
        """The changes up to this index are old, or have an unusable stamp."""
        self._unusable_upto = 0
        """The last of those changes that has an unusable stamp and may have a value."""
        self._next: ChangeId = 0, b""
        """No earlier change has a value. Skipping the changes without one needs no log entry."""

    def next_pass(self, past: Past) -> tuple[ExpireValues | None, bool]:
        """Return the command to propose, if any, and whether another pass should follow immediately."""
        state = read_expiry(past.engine.get)
        start = self._next = max(self._next, state.next_change)
        dated_upto = self._dated_upto
        if self.sightings.old_upto >= state.finalized_at:
            self._old_upto = max(self._old_upto, self.sightings.old_upto)
        has_mark = self._clock.trusts(state.marked_us)
        if has_mark and self._is_old(state.marked_at, state.marked_us):
            self._old_upto = max(self._old_upto, state.marked_at)
        if start[0] > self._old_upto:
            self._date_changes(past, state)
        if start[0] <= self._old_upto and (expired := self._with_values(past)):
            return ExpireValues(expired), True
        # A pending mark stays, because replacing it again and again would postpone its changes forever.
        is_pending = has_mark and state.marked_at > self._old_upto
        if not is_pending and not self.sightings.is_new and self._needs_mark(past):
            now_us = self._clock.countdown_start_us()
            if self._clock.trusts(now_us):
                return ExpireValues((), past.meta.data_index, now_us), True
        return None, self._dated_upto > dated_upto or self._next > start

    def _needs_mark(self, past: Past) -> bool:
        """Whether the oldest or the newest change is waiting for a date. Later ones date those in between."""
        if self._unusable_upto > self._old_upto:
            return True
        start = change_stop(max(self._old_upto, past.meta.history_base))
        newest = past.first_row(start, change_stop(past.meta.data_index), reverse=True)
        for index, key, revision in _one_pass(past, decode_change_key(newest[0])) if newest else ():
            stamp = past.stamp(key, index, revision)
            if revision.record and not (stamp and self._clock.trusts(stamp.time_us)):
                return True
        return False

    def _is_old(self, index: int, time_us: int) -> bool:
        deadline = time_us / 1e6 + self.keep_s
        return index <= self.sightings.young_after and self._clock.has_passed(deadline, self.keep_s)

    def _date_changes(self, past: Past, state: Expiry) -> None:
        """Advance ``_old_upto`` by the stamps."""
        start = max(self._next, (self._dated_upto + 1, b""))
        for index, key, revision in _one_pass(past, start):
            if index < state.finalized_at:
                self._dated_upto = self._unusable_upto = state.finalized_at
                return
            stamp = past.stamp(key, index, revision)
            if stamp is not None and self._clock.trusts(stamp.time_us):
                if not self._is_old(index, stamp.time_us):
                    return
                self._old_upto = index
            elif (
                revision.record or index == self._dated_upto
            ):  # the rest of an entry may be skipped
                self._unusable_upto = index
            self._dated_upto = index

    def _with_values(self, past: Past) -> tuple[ChangeId, ...]:
        expired: list[ChangeId] = []
        following = None
        for index, key, revision in _one_pass(past, self._next):
            if index > self._old_upto:
                break
            following = index, key + b"\0"
            if value_in(key, revision.record):
                expired.append((index, key))
        if not expired:  # otherwise the entry advances the position, if it is committed
            self._next = following or (self._old_upto + 1, b"")
        return tuple(expired)


def _one_pass(past: Past, start: ChangeId) -> Iterator[StoredChange]:
    size = 0
    for count, change in enumerate(stored_changes(past, start), 1):
        yield change
        size += len(change[1]) + len(change[2].record)
        if count >= _ROWS_PER_PASS or size >= _BYTES_PER_PASS:
            return
