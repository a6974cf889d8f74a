"""The in-memory Raft log: the entries after the base, and the progress of each processing stage.

    base.index <= applied_index <= min(commit_index, stable_index) <= last_index

Entries up to ``handed_index`` have been passed to the disk, and entries up to ``stable_index`` are
synced. All retained entries are held in memory; the driver limits their size by compaction.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from kvnode.errors import CommitConflict, InvariantBroken
from kvnode.server.core.raft.types import Entry, EntryKind, Index, LogId, Membership, Term
from kvnode.server.core.wire_limits import ENTRY_OVERHEAD

_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)


def entry_bytes(entry: Entry) -> int:
    """Return the size of an entry, as counted by every size limit."""
    return len(entry.data) + ENTRY_OVERHEAD


class RaftLog:
    """The contiguous entries from ``base.index + 1`` to ``last_index``, and the memberships they
    contain.
    """

    def __init__(self, base: LogId, membership: Membership, entries: Sequence[Entry]) -> None:
        """Initialize the log with the entries loaded from disk, all of which are stable.

        Raises:
            InvariantBroken: The entries do not follow the base contiguously, or their terms decrease.
        """
        self.base = base
        self._entries = list(entries)
        self.commit_index = base.index
        self.applied_index = base.index
        self.bytes = 0
        self._memberships: list[tuple[Index, Membership]] = [(base.index, membership)]
        # For each disk write in progress, the highest index that is durable once it completes.
        self._pending_writes: list[Index] = []
        previous = base
        for entry in self._entries:
            if entry.index != previous.index + 1 or entry.term < previous.term:
                raise InvariantBroken(f"log entry {entry.id} follows {previous}")
            previous = entry.id
            self._account_for(entry)
        self.stable_index = self.handed_index = self.last_index

    # -- queries ------------------------------------------------------------------------------

    @property
    def first_index(self) -> Index:
        """Index of the first retained entry, or ``last_index + 1`` if the log is empty."""
        return Index(self.base.index + 1)

    @property
    def last_index(self) -> Index:
        """Index of the last entry, or of the base if the log is empty."""
        return Index(self.base.index + len(self._entries))

    @property
    def last(self) -> LogId:
        """Position of the last entry, or the base if the log is empty."""
        return self._entries[-1].id if self._entries else self.base

    @property
    def membership(self) -> Membership:
        """The newest membership in the log, committed or not (thesis §4.1)."""
        return self._memberships[-1][1]

    @property
    def membership_index(self) -> Index:
        """Index of the newest membership entry, or of the base if that entry was compacted."""
        return self._memberships[-1][0]

    def membership_at(self, index: Index) -> Membership:
        """Return the membership in effect at ``index``, which must not be below the base."""
        assert index >= self.base.index, "compacted"
        return next(m for at, m in reversed(self._memberships) if at <= index)

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at ``index``, or None if it is compacted or beyond the end."""
        position = index - self.base.index
        if position == 0:
            return self.base.term
        if 0 < position <= len(self._entries):
            return self._entries[position - 1].term
        return None

    def matches(self, at: LogId) -> bool:
        """Whether the log contains an entry with this index and term, or has it as its base."""
        return self.term_at(at.index) == at.term

    def is_up_to_date(self, last: LogId) -> bool:
        """Whether a log that ends in ``last`` is at least as up to date as this one (Raft §5.4.1)."""
        mine = self.last
        return (last.term, last.index) >= (mine.term, mine.index)

    def slice(self, start: Index, stop: Index, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries in ``[start, stop)`` up to ``bytes_max``. The first entry may exceed the
        limit.
        """
        assert self.first_index <= start <= stop <= self.last_index + 1, (start, stop)
        low = start - self.base.index - 1
        high = low + (stop - start)
        size = 0
        # Measure before copying, because a lagging follower fetches a long range in many small slices.
        for position in range(low, high):
            size += len(self._entries[position].data) + ENTRY_OVERHEAD
            if size > bytes_max and position > low:
                high = position
                break
        return tuple(self._entries[low:high])

    def bytes_after(self, index: Index) -> int:
        """Return the total size of the entries after ``index``."""
        low = max(0, index - self.base.index)
        return sum(entry_bytes(entry) for entry in self._entries[low:])

    def find_conflict(self, index: Index, term: Term) -> LogId:
        """Return the last position at or before ``index`` whose term is at most ``term``.

        This is the last point at which the leader's and a follower's logs can still agree (RC-26). The
        result is never below the base. Terms never decrease along a log, which permits a binary search.
        """
        high = max(0, min(index, self.last_index) - self.base.index)
        count = bisect_right(self._entries, term, 0, high, key=attrgetter("term"))
        return self._entries[count - 1].id if count else self.base

    # -- changes ------------------------------------------------------------------------------

    def append(self, entry: Entry) -> None:
        """Append an entry that directly follows the last one."""
        assert entry.index == self.last_index + 1, "entries must be appended in order"
        self._entries.append(entry)
        self._account_for(entry)

    def append_after(self, prev: LogId, entries: Sequence[Entry]) -> Index | None:
        """Append entries received from the leader (Raft §5.3).

        The log is truncated only at a real conflict, so a stale, short or duplicated request never
        removes newer matching entries (RC-23).

        Returns:
            The last index known to match the leader's log, or None if ``prev`` does not match.

        Raises:
            InvariantBroken: The conflict is at or below the commit index (RC-24).
        """
        if not self.matches(prev):
            return None
        for position, entry in enumerate(entries):
            if self.term_at(entry.index) == entry.term:
                continue
            if entry.index <= self.last_index:
                self._truncate(entry.index)
            for fresh in entries[position:]:
                self.append(fresh)
            break
        return Index(prev.index + len(entries))

    def check_committed(self, prev: LogId, entries: Sequence[Entry]) -> None:
        """Check that entries from the leader agree with the locally committed entries.

        ``prev`` is below the commit index. By the Log Matching property it is enough to compare the
        last position that both sides have.

        Raises:
            CommitConflict: The leader lacks a committed entry, or this node has a wrong one (RC-24).
        """
        overlap = min(len(entries), self.commit_index - prev.index)
        last = entries[overlap - 1].id if overlap > 0 else prev
        mine = self.term_at(last.index)
        if mine is not None and mine != last.term:
            raise CommitConflict(
                f"entry {last.index}@{mine} is committed, but the leader has {last}"
            )

    def _truncate(self, start: Index) -> None:
        """Drop every entry from ``start`` on."""
        if start <= self.commit_index:
            raise InvariantBroken(
                f"asked to replace entry {start}, but entries up to {self.commit_index} are committed"
            )
        low = start - self.base.index - 1
        self.bytes -= sum(entry_bytes(entry) for entry in self._entries[low:])
        del self._entries[low:]
        while self._memberships[-1][0] >= start:
            self._memberships.pop()
        # Writes in progress no longer count from this index on. The same index may be written again,
        # even with the same term, and the earlier write must not mark it as stable (RC-5).
        last_kept = Index(start - 1)
        self.stable_index = min(self.stable_index, last_kept)
        self.handed_index = min(self.handed_index, last_kept)
        self._pending_writes = [min(index, last_kept) for index in self._pending_writes]

    def _account_for(self, entry: Entry) -> None:
        self.bytes += len(entry.data) + ENTRY_OVERHEAD
        if entry.kind == _MEMBERSHIP:
            self._memberships.append((entry.index, Membership.decode(entry.data)))

    def commit_to(self, index: Index) -> bool:
        """Advance the commit index and return whether it changed.

        Raises:
            InvariantBroken: ``index`` is beyond the end of the log (RC-25).
        """
        if index <= self.commit_index:
            return False
        if index > self.last_index:
            raise InvariantBroken(
                f"told to commit {index} but the log ends at {self.last}: this node lost entries"
            )
        self.commit_index = index
        return True

    # -- persisting and applying --------------------------------------------------------------

    def take_unstable(self) -> tuple[Entry, ...]:
        """Start a disk write, and return the entries that have not been passed to the disk yet.

        Call ``stable_to`` when the write has completed.
        """
        entries = tuple(self._entries[self.handed_index - self.base.index :])
        self.handed_index = self.last_index
        self._pending_writes.append(self.handed_index)
        return entries

    def stable_to(self) -> None:
        """Mark the entries of the oldest write in progress as stable."""
        durable_index = self._pending_writes.pop(0)
        self.stable_index = max(self.stable_index, durable_index)

    def take_committed(self, bytes_max: int) -> tuple[Entry, ...]:
        """Take the next entries to apply: those that are both committed and locally stable."""
        ready = min(self.commit_index, self.stable_index)
        if ready <= self.applied_index:
            return ()
        entries = self.slice(Index(self.applied_index + 1), Index(ready + 1), bytes_max)
        self.applied_index = entries[-1].index
        return entries

    def compact(self, index: Index) -> LogId:
        """Discard the entries up to ``index``, which must be applied, and return the new base."""
        assert self.base.index <= index <= self.applied_index, (self.base, index)
        term = self.term_at(index)
        assert term is not None
        membership = self.membership_at(index)
        count = index - self.base.index
        self.bytes -= sum(entry_bytes(entry) for entry in self._entries[:count])
        del self._entries[:count]
        self.base = LogId(index, term)
        later = [(at, m) for at, m in self._memberships if at > index]
        self._memberships = [(index, membership), *later]
        return self.base

    def reset(self, base: LogId, membership: Membership) -> None:
        """Discard the whole log and continue after a snapshot, which is already durable (RC-37)."""
        assert base.index > self.commit_index, "the snapshot must be beyond the commit index"
        self.base = base
        self._entries = []
        self._memberships = [(base.index, membership)]
        self.bytes = 0
        self.commit_index = self.applied_index = base.index
        self.handed_index = base.index
        # Nothing is stable until the reset is on disk. Otherwise the response to a duplicated request
        # could acknowledge the snapshot too early (RC-3).
        self.stable_index = Index(0)
        self._pending_writes = [Index(0)] * len(self._pending_writes)
