"""Decides what a node may do with the free space that it has (RC-70). No I/O.

A failed write terminates the process (RC-8), and freeing space takes space: a delete is logged, and a
compaction writes its output before it removes its input. A node therefore keeps a *reserve*, a quarter of its
volume and at most 256 MiB. ``thresholds`` derives all levels from it. Other packages never read those levels;
they call the methods of ``SpacePolicy``. The earlier notice to the operator, ``low_space.SPACE_LOW``,
restricts nothing.

Invariant: as space runs out, a node first gives up optional work, then writes that add data, and last the log
entries that could free space. It votes and serves reads in every ``SpaceState``.

The table is for a volume of at least 1 GiB. A row applies below its level, together with all rows above it.
For an operation of known size, the level is the space that would remain afterwards.

====  ================  ======  ========================================================================
MiB   Level             State   Behavior
====  ================  ======  ========================================================================
1024  poll_often        NORMAL  The free space is measured more often.
512   reclaim           NORMAL  Growth starts a sweep, and long reads are unpinned.
512   restore_copy      NORMAL  A restore builds no second copy of the keys.
384   ample             NORMAL  After a shortage, a voter declines leadership for a minute.
320   give_way          NORMAL  Old copies are deleted, and snapshots for non-voters yield to sweeps.
288   upload            NORMAL  Uploads that are spooled to disk are rejected.
288   long_read         NORMAL  Costly long reads are cancelled after two seconds.
272   take_over         NORMAL  A voter declines leadership.
256   reserve           SHORT   A leader transfers leadership, or else rejects writes that add data.
256   rebuild           SHORT   A corrupt node does not rebuild itself.
224   long_read_floor   SHORT   Costly long reads are cancelled immediately, unless they can be unpinned.
192   sweep_floor       SHORT   A sweep can no longer borrow from the reserve (case 1).
128   strain            SHORT   A busy follower pauses (case 4).
128   keep_state        SHORT   A follower discards its state for a snapshot. All costly long reads end.
128   restore_move      SHORT   A restore pauses moving its deferred keys.
128   restart           SHORT   After a failed write, the node waits before it opens its data.
85    send_snapshot     SHORT   A leader ends the snapshot streams that began with the reserve free.
64    record_history    SHORT   A leader without a successor turns the history off.
64    accept_snapshot   SHORT   Offered snapshots are declined.
42    receive_snapshot  SHORT   An incoming snapshot is dropped.
32    full              FULL    No log entry is accepted, not even a delete.
8     discard_state     FULL    The state can no longer be discarded.
====  ================  ======  ========================================================================

Four cases depend on more than the latest measurement:

1. A sweep, a purge or a long read returns the space that it uses. While it *borrows* from the reserve, the
   node neither starts nor stops rejecting writes.
2. Half of the reserve is meant for compactions. The space that a running one takes within that half therefore
   counts as free, for writes and for long reads. The *backlog*, which is the space that an overdue compaction
   needs, does not count as free, but only the part beyond that half can cause ``SHORT``.
3. A state ends at a higher level than it begins, so that it does not flap. ``FULL`` ends above
   ``resume_entries``. ``SHORT`` ends above ``resume_writes``, or once the reserve has been free for a second.
4. A follower that logs more than it can compact (``strain``) acts as in ``FULL``, unless the quorum needs it.

Example: a node with 100 MiB free is ``SHORT``. As a leader, it seeks a voter with 272 MiB. If there is
none, it rejects puts, shortens the history, and still commits deletes. As a follower, it stores entries
unless they exceed 8 MiB per minute. It accepts a snapshot of 30 MiB, which leaves more than 64 MiB, but first
discards its own state if no quorum relies on it, because both together would leave less than 128 MiB.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from kvnode.server.replication.space.thresholds import Thresholds

_STORED_COPIES: Final = 3
"""During a flush, a write is in the Raft log, in RocksDB's log and in a table."""
_LASTING_COPIES: Final = 2
"""After a flush, a write takes space in a table, and in the Raft log or the history."""


class SpaceState(Enum):
    """The writes that a node has space for."""

    NORMAL = auto()
    """All writes."""
    SHORT = auto()
    """Only writes that add no data, such as deletes. A follower still stores the leader's entries."""
    FULL = auto()
    """No log entries."""

    @property
    def is_short(self) -> bool:
        """Whether a leader in this state rejects writes that add data. This includes ``FULL``."""
        return self is not SpaceState.NORMAL


class Demand(NamedTuple):
    """The bytes that an operation needs and the bytes that it may use, for an error message."""

    needed: int
    available: int

    @property
    def fits(self) -> bool:
        """Whether the operation may proceed."""
        return self.needed <= self.available


def largest_write(free: int) -> int:
    """Return the size of the largest entry that cannot fill the volume by itself."""
    return free // _STORED_COPIES


def write_demand(free: int, size: int) -> Demand:
    """Return the demand of one log entry, which may use the reserve."""
    return Demand(_STORED_COPIES * size, free)


def may_spool(free: int, size: int, floor: int) -> bool:
    """Whether a temporary file may grow by ``size``. ``floor`` is ``SpacePolicy.spool_floor``."""
    return free - size >= floor


class SpacePolicy:
    """The decisions for one volume. ``free`` is always its measured free space, and all sizes are bytes."""

    def __init__(self, thresholds: Thresholds) -> None:
        self._levels = thresholds

    # -- states ---------------------------------------------------------------------------------------

    def may_borrow(self, free: int, backlog: int) -> bool:
        """Whether the reserve is in use, but by no more than a sweep may borrow (case 1)."""
        return not backlog and self._levels.sweep_floor <= free < self._levels.reserve

    def free_after_compaction(self, free: int, before: int, logged: int) -> int:
        """Estimate the space that remains when the running compaction ends (case 2).

        ``before`` is the previous estimate, and ``logged`` is what the log has received since.
        """
        if free < self._levels.strain:
            return free
        return min(max(free, before - _LASTING_COPIES * logged), free + self._levels.compaction)

    def free_for_writes(self, free: int, backlog: int) -> int:
        """Return the space that is compared with the reserve (case 2)."""
        return free - max(0, backlog - self._levels.compaction)

    def next_state(
        self, state: SpaceState, free: int, backlog: int, *, is_borrowed: bool, is_settling: bool
    ) -> SpaceState:
        """Return the state after a measurement. ``is_settling``: the reserve was in use a moment ago."""
        levels = self._levels
        usable = free - backlog
        stays_full = state is SpaceState.FULL and usable <= levels.resume_entries
        if stays_full or self.is_full(usable):
            return SpaceState.FULL
        was_short = state.is_short
        if is_borrowed:
            is_short = was_short
        elif was_short and is_settling:
            is_short = self.free_for_writes(free, backlog) <= levels.resume_writes
        else:
            is_short = self.free_for_writes(free, backlog) < levels.reserve
        return SpaceState.SHORT if is_short else SpaceState.NORMAL

    def write_refusal(self, state: SpaceState) -> str:
        """Return the error message for writes that add data, or an empty string if they are accepted."""
        if not state.is_short:
            return ""
        text = f"the volume is nearly full, {self._levels.reserve >> 10} KiB of it must stay free"
        return f"{text}, and even deletes do not fit" if state is SpaceState.FULL else text

    def is_full(self, free: int) -> bool:
        """Whether the next log entry may not fit."""
        return free < self._levels.full

    def restart_demand(self, free: int, *, is_overdue: bool) -> Demand:
        """Return the demand of opening the data after a failed write. RocksDB flushes and may compact."""
        return Demand(self._levels.resume_entries if is_overdue else self._levels.restart, free)

    # -- leadership -----------------------------------------------------------------------------------

    def is_ample(self, free: int) -> bool:
        """Whether an earlier shortage is unlikely to return soon."""
        return free >= self._levels.ample

    def may_lead_writes(self, free: int) -> bool:
        """Whether a voter may take over from a leader that is ``SHORT``."""
        return free >= self._levels.take_over

    def may_lead_deletes(self, free: int) -> bool:
        """Whether a voter may take over from a leader that is ``FULL``."""
        return free >= self._levels.resume_entries

    # -- long reads -----------------------------------------------------------------------------------

    def may_pin(self, free: int, size: int) -> bool:
        """Whether a long read may retain the files of an engine of this size."""
        return free - size >= self._levels.reclaim

    def is_low_for_reads(self, free: int) -> bool:
        """Whether costly long reads must be cancelled if no more space becomes free."""
        return free < self._levels.long_read

    def must_cancel_read(self, free: int, *, can_unpin: bool) -> bool:
        """Whether a costly long read must be cancelled immediately."""
        return free < (self._levels.keep_state if can_unpin else self._levels.long_read_floor)

    # -- snapshots ------------------------------------------------------------------------------------

    def may_send_snapshot(self, free: int, free_at_start: int) -> bool:
        """Whether a stream may continue. A leader that was already short must be able to copy its data."""
        return free >= min(self._levels.send_snapshot, free_at_start // 3)

    def snapshot_demand(self, free: int, size: int, discardable: int, *, is_paused: bool) -> Demand:
        """Return the demand of an offered snapshot, which may replace ``discardable`` bytes of state."""
        margin = self._levels.end_strain if is_paused else self._levels.accept_snapshot
        return Demand(size + margin, free + discardable)

    def may_keep_state(self, free: int, size: int) -> bool:
        """Whether the old state fits alongside a snapshot of this size (RC-79)."""
        return free - size >= self._levels.keep_state

    def may_discard_state(self, free: int) -> bool:
        """Whether the empty engine that would replace the state fits."""
        return free >= self._levels.discard_state

    def may_receive_snapshot(self, free: int) -> bool:
        """Whether the next chunk of an incoming snapshot may be written."""
        return free >= self._levels.receive_snapshot

    # -- restores and copies --------------------------------------------------------------------------

    @property
    def spool_floor(self) -> int:
        """The space that temporary files must leave; see ``may_spool``."""
        return self._levels.upload

    def may_restore_by_copy(self, free: int, unsettled: int) -> bool:
        """Whether a restore may build a second copy of the keys. ``free`` does not show ``unsettled`` yet."""
        return free - unsettled >= self._levels.restore_copy

    def may_finish_restore(self, free: int, unsettled: int, *, is_small: bool) -> bool:
        """Whether the rows of a restore's final entry fit. A small restore may use the reserve."""
        reserve = self._levels.reserve
        return free - unsettled >= (min(reserve, free // 2) if is_small else reserve)

    def may_move_restored_keys(self, free: int) -> bool:
        """Whether a restore may move more of its deferred keys."""
        return free >= self._levels.restore_move

    def copy_demand(self, free: int, size: int) -> Demand:
        """Return the demand of copying keys, which must leave the space for compactions."""
        return Demand(size, max(0, free - self._levels.compaction))

    # -- maintenance ----------------------------------------------------------------------------------

    def rebuild_demand(self, free: int, size: int) -> Demand:
        """Return the demand of rebuilding a corrupt state of this size, whose files stay (RC-82)."""
        return Demand(size + self._levels.rebuild, free)

    def must_delete_old_copies(self, free: int) -> bool:
        """Whether redundant copies of the data must be deleted before they expire."""
        return free < self._levels.give_way

    def erasure_budget(self, free: int, *, is_short: bool) -> int:
        """Return the space that a step of a purge may use without causing a worse state."""
        return free - (self._levels.resume_entries if is_short else self._levels.sweep_floor)
