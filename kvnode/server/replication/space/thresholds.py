"""The table of all disk-space thresholds. No other module computes a value from the reserve."""

from typing import Final

_RESERVE_BYTES_MAX: Final = 256 << 20
_BYTES_PER_LOGGED_BYTE: Final = 16
"""A logged byte is stored up to four times. Checks are timed so that this uses a quarter of the headroom."""


class Thresholds:
    """Byte counts that derive from the reserve. Each of the two groups is in descending order."""

    def __init__(self, reserve: int) -> None:  # noqa: PLR0915  # one table
        """Derive all values from the number of bytes that must stay free."""
        # -- levels of free space -------------------------------------------------------------------
        self.poll_often = 4 * reserve
        """Below: checks are more frequent, because compactions and other processes also take space."""
        self.reclaim = 2 * reserve
        """Below: a sweep starts after every ``sweep_growth``."""
        self.restore_copy = 2 * reserve
        """A restore builds a second copy of the keys only if that leaves this much."""
        self.ample = reserve * 3 // 2
        """Above: a voter that was short of space soon accepts leadership again."""
        self.give_way = reserve * 5 // 4
        """Below: snapshots for non-voters give way to sweeps, and redundant old copies are deleted."""
        self.resume_writes = reserve * 5 // 4
        """Above: rejected writes resume immediately. The margin above the reserve prevents flapping."""
        self.upload = reserve * 9 // 8
        """A request body that is spooled to disk must leave this much."""
        self.long_read = reserve * 9 // 8
        """Below for two seconds: a client's long read is cancelled if it retains ``long_read_growth``."""
        self.take_over = reserve * 17 // 16
        """Below: a voter declines leadership, because it would soon have to transfer it again."""
        self.reserve = reserve
        """Below: writes that add data are rejected. The rest is for votes, deletes and compactions."""
        self.rebuild = reserve
        """A working node stops to be rebuilt only if a second copy of its state leaves this much (RC-82)."""
        self.long_read_floor = reserve * 7 // 8
        """Below: a client's long read is cancelled immediately if it retains ``long_read_growth``."""
        self.sweep_floor = reserve * 3 // 4
        """A running sweep may borrow from the reserve down to here before writes are rejected."""
        self.end_strain = reserve * 5 // 8
        """Above: a strained follower accepts entries again. A snapshot for it must leave this much."""
        self.strain = reserve // 2
        """Below: a compaction may not fit, so a follower that logs more than ``strained_log`` pauses."""
        self.keep_state = reserve // 2
        """A follower keeps its old state during a snapshot only if both states leave this much (RC-79)."""
        self.restore_move = reserve // 2
        """Below: a restore pauses moving its deferred keys."""
        self.restart = reserve // 2
        """After a write has failed on a full volume, the node waits for this much to open its data."""
        self.send_snapshot = reserve // 3
        """Below: a leader ends any snapshot stream, because the stream retains replaced files."""
        self.record_history = reserve // 4
        """Below: a leader without a successor turns the history off, because a delete's copy may not fit."""
        self.accept_snapshot = reserve // 4
        """An offered snapshot must leave this much. The leader may be using its own reserve."""
        self.receive_snapshot = reserve // 6
        """Below: an incoming snapshot is dropped."""
        self.resume_entries = reserve * 5 // 32
        """Above: a full node accepts log entries again."""
        self.full = reserve // 8
        """Below: no log entry is accepted. At most 32 MiB: the log's next segment and one write buffer."""
        self.discard_state = reserve // 32
        """Below: the state cannot be discarded, because the empty engine needs space too."""

        # -- amounts --------------------------------------------------------------------------------
        self.compaction = reserve // 2
        """The part of the reserve that is meant for compactions."""
        self.sweep_deleted = reserve // 2
        """However much is free, deleting this much starts a sweep if it is a quarter of the state."""
        self.sweep_growth = reserve // 8
        """The growth or deletion that starts a sweep below ``reclaim``."""
        self.long_read_growth = reserve // 8
        """A long read that retains less is never cancelled, because that would free too little."""
        self.short_log = reserve // 8
        """The log's size limit while writes are rejected."""
        self.write_buffer = reserve // 16
        """The largest write buffer. A compaction writes up to a dozen of them before it removes any."""
        self.restore_step = max(1, reserve // 16)
        """The deferred keys that a restore moves at a time."""
        self.restore_window = reserve // 32
        """How far a restore may run ahead of a voter. A piece is on the voter's disk up to four times, in
        logs and tables, before a check finds that its space is short.
        """
        self.strained_log = reserve // 32
        """The bytes that a follower below ``strain`` may log per minute."""
        self.unchecked_log = reserve // 64
        """Close to the reserve, the free space is checked whenever this much has been logged."""
        self.futile_sweep = reserve // 256
        """A sweep that changes the state's size by less is followed by a longer pause."""
        self.restore_pieces = max(1, reserve >> 22)
        """The number of pieces that a small restore may build inside the reserve: one per 4 MiB."""

    def unchecked_log_at(self, free: int) -> int:
        """Return the bytes that may be logged before the next check, if the latest one found ``free``."""
        return max(self.unchecked_log, (free - self.reserve) // _BYTES_PER_LOGGED_BYTE)

    def unstored_log_at(self, free: int) -> int:
        """Return the bytes that may wait to be saved or applied on a follower."""
        return max(self.unchecked_log, free // _BYTES_PER_LOGGED_BYTE)

    def unapplied_log_at(self, free: int) -> int:
        """Return the bytes that may wait to be applied on a leader.

        It is half of a follower's limit, so that a follower with the same volume rarely drops entries.
        """
        return self.unstored_log_at(free) // 2

    @staticmethod
    def of_volume(size_bytes: int) -> Thresholds:
        """Return the thresholds of a volume, whose reserve is a quarter of it and at most 256 MiB."""
        return Thresholds(min(_RESERVE_BYTES_MAX, size_bytes // 4))
