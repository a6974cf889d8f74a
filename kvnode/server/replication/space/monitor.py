"""Rejects writes before the volume is full (RC-70).

A full disk stops a node, because the log cannot grow and the engine cannot compact. Writes that add
data are therefore rejected while a reserve is still free for votes, log maintenance, flushes,
compactions and deletes. Writes are accepted again once there is space. A leader that rejects writes
transfers leadership to a voter with free space (``replica.membership.operation.unfit_leader``).

Another process may keep filling the volume. Shortly before it is completely full, the node stops
accepting entries of any kind, because the first failed write would terminate it (RC-8). It continues to
vote and to serve reads, and catches up once there is space. ``agent.startup.wait_for_space`` handles a
write that fails anyway.

While writes are rejected, deletes still work, and ``reclaimer`` frees their space.
"""

import math
from collections.abc import Callable

from kvnode.errors import KvnodeError
from kvnode.server.replication.ports import Scheduler, Timer
from kvnode.server.replication.space.policy import SpaceState
from kvnode.server.replication.space.reclaimer import RELEASE_S
from kvnode.server.replication.space.strain import Strain
from kvnode.server.replication.space.volume import Trace, Volume

INTERVAL_S = 0.5
"""The interval between checks while there is plenty of free space."""
_LOW_SPACE_INTERVAL_S = 0.05
SETTLE_S = 1.0
"""Writes also resume once the reserve has been free for this long, because no more may ever become free."""


class DiskSpaceMonitor:
    """Polls the free space, sooner if much is written, and tracks the ``SpaceState``."""

    def __init__(
        self,
        volume: Volume,
        scheduler: Scheduler,
        trace: Trace,
        *,
        measured: Callable[[int], None],
        is_reclaiming: Callable[[], bool],
        backlog_bytes: Callable[[], int],
        is_compacting: Callable[[], bool],
    ) -> None:
        """Create the monitor. Polling begins with ``start``.

        Args:
            volume: The volume to measure.
            scheduler: Schedules the next check.
            trace: Logs each change of the verdict.
            measured: Called with the number of free bytes after each check.
            is_reclaiming: Returns whether space is being reclaimed, which may borrow from the reserve.
            backlog_bytes: Returns the space that an overdue compaction needs, which does not count as free.
            is_compacting: Returns whether a compaction is running, whose temporary space counts as free.
        """
        self._volume = volume
        self._scheduler = scheduler
        self._trace = trace
        self._stopped = False
        self._measured = measured
        self._is_reclaiming = is_reclaiming
        self._backlog_bytes = backlog_bytes
        self._is_compacting = is_compacting
        self._compacting_until = -math.inf
        self.settled = 0
        """The bytes that will be free once the running compaction has removed its input."""
        self._timer: Timer | None = None
        """The next check, or None while one is running."""
        self._logged = 0
        """The bytes that were logged since the latest check began."""
        self._unmeasured = 0
        """The bytes that were logged since the latest check ended."""
        self.strain = Strain(volume.thresholds)
        self._logged_max = volume.thresholds.unchecked_log
        self._short_at = 0.0
        """The time of the latest check that found less than the reserve."""
        self.free: int | None = None
        """The free bytes at the last poll, or None before the first."""
        self._policy = volume.policy
        self.state = SpaceState.NORMAL

    @property
    def is_full(self) -> bool:
        """Whether the volume is too full for any log entry."""
        return self.state is SpaceState.FULL

    def start(self) -> None:
        """Check now, and from then on regularly."""
        self._timer, self._logged = None, 0
        if not self._stopped:
            self._volume.poller.submit(self._volume.free_bytes, self._on_free_bytes)

    def note_logged(self, size: int) -> None:
        """Count bytes added to the log. Fast writes could exhaust the reserve within an interval."""
        self._logged += size
        self._unmeasured += size
        if self._logged > self._logged_max and self._timer is not None:
            self._timer.cancel()
            self.start()

    def stop(self) -> None:
        """Stop checking. Idempotent."""
        self._stopped = True

    def _on_free_bytes(self, free: int | None, error: KvnodeError | None) -> None:
        if self._stopped:
            return
        if error is not None or free is None:
            # If the volume has failed, the next sync fails too and stops the node.
            self._timer = self._scheduler.call_later(INTERVAL_S, self.start)
            return
        self.free, limits = free, self._volume.thresholds
        interval_s = _LOW_SPACE_INTERVAL_S if free < limits.poll_often else INTERVAL_S
        self._timer = self._scheduler.call_later(interval_s, self.start)
        backlog = self._backlog_bytes()
        usable = free - backlog
        self._logged_max = limits.unchecked_log_at(usable)
        self.strain.update(self._scheduler.time(), usable, self._unmeasured)
        self.settled = self._settled(free, backlog)
        self._unmeasured = 0
        self._update_state(self.settled, backlog)
        self._measured(free)

    def _settled(self, free: int, backlog: int) -> int:
        now = self._scheduler.time()
        if self._is_compacting():
            self._compacting_until = now + RELEASE_S
        if backlog or now > self._compacting_until:
            return free
        return self._policy.free_after_compaction(free, self.settled, self._unmeasured)

    def _update_state(self, free: int, backlog: int) -> None:
        now = self._scheduler.time()
        reserve = self._volume.thresholds.reserve
        is_borrowed = self._is_reclaiming() and self._policy.may_borrow(free, backlog)
        for_writes = self._policy.free_for_writes(free, backlog)
        if for_writes < reserve and not is_borrowed:
            self._short_at = now
        previous = self.state
        self.state = self._policy.next_state(
            previous,
            free,
            backlog,
            is_borrowed=is_borrowed,
            is_settling=now - self._short_at < SETTLE_S,
        )
        if self.state is previous:
            return
        if self.state is SpaceState.FULL:
            self._trace("volume_full", {"free_bytes": free})
        elif previous is SpaceState.FULL:
            self._trace("volume_not_full", {"free_bytes": free})
        if previous is SpaceState.NORMAL:
            self._trace("volume_nearly_full", {"free_bytes": for_writes, "reserve_bytes": reserve})
        elif self.state is SpaceState.NORMAL:
            self._trace("volume_has_space_again", {"free_bytes": for_writes})
