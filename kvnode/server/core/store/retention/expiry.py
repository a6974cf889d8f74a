"""Chooses the values that were replaced or deleted more than ``history_keep_s`` ago.

Values expire in the order of their changes, so a pass reads only the changes that have just become old by the
cluster's count of time (RC-83). The changes before its first mark may be older by their stamps.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.purge import ExpireValues
from kvnode.server.core.store.encoding.retention import ChangeId, Expiry, read_expiry
from kvnode.server.core.store.encoding.ttls import is_confirmed_stamp
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.stored_changes import StoredChange, stored_changes, value_in

_ROWS_PER_PASS: Final = 128
_BYTES_PER_PASS: Final = 512 * 1024


class ExpiryPolicy:
    """Finds expired values in short passes, each of which continues the previous one."""

    def __init__(self, keep_s: float) -> None:
        self.keep_s = keep_s
        self._old_upto = 0
        self._dated_upto = 0
        """The changes up to this index are old, or their stamps prove nothing."""
        self._next: ChangeId = 0, b""
        """No earlier change has a value. Skipping the changes without one needs no log entry."""

    def next_pass(self, past: Past, time: ClusterTime) -> tuple[ExpireValues | None, bool]:
        """Return the command to propose, if any, and whether another pass should follow immediately."""
        state = read_expiry(past.engine.get)
        start = self._next = max(self._next, state.next_change)
        dated_upto = self._dated_upto
        self._old_upto = max(self._old_upto, time.old_upto(self.keep_s * SECOND))
        if time.marks and self._old_upto < start[0] <= time.marks[0][0]:
            self._date_by_stamps(past, state, time)
        if start[0] <= self._old_upto and (expired := self._with_values(past)):
            return ExpireValues(expired), True
        return None, self._dated_upto > dated_upto or self._next > start

    def _date_by_stamps(self, past: Past, state: Expiry, time: ClusterTime) -> None:
        """Advance ``_old_upto`` by the times that feature level 8 has stored."""
        keep, first_mark = self.keep_s * SECOND, time.marks[0][0]
        if time.age(state.marked_at, state.marked_us) >= keep:
            self._old_upto = max(self._old_upto, state.marked_at)
        start = max(self._next, (max(self._dated_upto + 1, state.finalized_at), b""))
        for index, key, revision in _one_pass(past, start) if start[0] <= first_mark else ():
            stamp = past.stamp(key, index, revision)
            if stamp is not None and (time.uptime or is_confirmed_stamp(stamp.time_us)):
                if time.age(index, stamp.time_us) < keep:
                    return
                self._old_upto = max(self._old_upto, index)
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
