"""Rejects writes before the volume is full (RC-70).

A full disk stops a node, because the log cannot grow and the engine cannot compact. Writes that add
data are therefore rejected while a reserve is still free for votes, log maintenance, flushes,
compactions and deletes. Writes are accepted again once there is space. A leader that rejects writes
transfers leadership to a voter with free space (``kvnode.replica.membership.step_down``).

Another process may keep filling the volume. Shortly before it is completely full, the node stops
accepting entries of any kind, because the first failed write would terminate it (RC-8). It continues to
vote and to serve reads, and catches up once there is space. ``wait_for_space`` handles a write that
fails anyway.

While writes are rejected, deletes still work, and ``reclaimer`` frees their space.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog

from kvnode.errors import KvnodeError
from kvnode.ports import Scheduler, Worker
from kvnode.space.thresholds import Thresholds

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 0.5
"""The interval between checks while there is plenty of free space."""
_LOW_SPACE_INTERVAL_S = 0.05
SETTLE_S = 1.0
"""Writes also resume once the reserve has been free for this long, because no more may ever become free."""


class DiskSpaceMonitor:
    """Polls the free space on the worker thread, because a network volume may respond slowly."""

    def __init__(
        self,
        *,
        free_bytes: Callable[[], int],
        thresholds: Thresholds,
        refuse: Callable[[str], None],
        pause: Callable[[bool], None],
        scheduler: Scheduler,
        worker: Worker,
        measured: Callable[[int], None],
        is_reclaiming: Callable[[], bool] = bool,
        backlog_bytes: Callable[[], int] = int,
    ) -> None:
        """Create the monitor. Polling begins with ``start``.

        Args:
            free_bytes: Returns the free space. It may be slow, and may raise a ``KvnodeError``.
            thresholds: The volume's thresholds.
            refuse: Called with the reason when writes must be rejected, and with "" when they may
                resume.
            pause: Called with True when the volume becomes full, and with False when it no longer is.
            scheduler: Schedules the next check.
            worker: Runs ``free_bytes``.
            measured: Called with the number of free bytes after each check.
            is_reclaiming: Returns whether space is being reclaimed, which may borrow from the reserve.
            backlog_bytes: Returns the space that an overdue compaction needs, which does not count as free.
        """
        self._free_bytes = free_bytes
        self._thresholds = thresholds
        self._refuse = refuse
        self._pause = pause
        self._scheduler = scheduler
        self._worker = worker
        self._stopped = False
        self._measured = measured
        self._is_reclaiming = is_reclaiming
        self._backlog_bytes = backlog_bytes
        self._short_at = 0.0
        """The time of the latest check that found less than the reserve."""
        self.free: int | None = None
        """The free bytes at the last poll, or None before the first."""
        self.is_rejecting = False
        self.full = False

    def start(self) -> None:
        """Check now, and from then on regularly."""
        if not self._stopped:
            self._worker.submit(self._free_bytes, self._on_free_bytes)

    def stop(self) -> None:
        """Stop checking. Idempotent."""
        self._stopped = True

    def _on_free_bytes(self, free: int | None, error: KvnodeError | None) -> None:
        if self._stopped:
            return
        if error is not None or free is None:
            # If the volume has failed, the next sync fails too and stops the node.
            self._scheduler.call_later(INTERVAL_S, self.start)
            return
        self.free, limits = free, self._thresholds
        is_low = free < limits.poll_often
        self._scheduler.call_later(_LOW_SPACE_INTERVAL_S if is_low else INTERVAL_S, self.start)
        backlog = self._backlog_bytes()
        usable = free - backlog
        full = usable <= limits.resume_entries if self.full else usable < limits.full
        if full != self.full:
            self.full = full
            log, event = (_LOG.error, "volume_full") if full else (_LOG.info, "volume_not_full")
            log(event, free_bytes=free)
            self._pause(full)
        is_borrowed = self._is_reclaiming() and limits.sweep_floor <= free < limits.reserve
        if backlog or not is_borrowed:
            self._check_reserve(free - max(0, backlog - limits.compaction))
        self._measured(free)

    def _check_reserve(self, free: int) -> None:
        now, limits = self._scheduler.time(), self._thresholds
        if free < limits.reserve:
            self._short_at = now
        is_settling = self.is_rejecting and now - self._short_at < SETTLE_S
        should_reject = free <= limits.resume_writes if is_settling else free < limits.reserve
        if should_reject and not self.is_rejecting:
            self.is_rejecting = True
            reason = f"the volume is nearly full, {limits.reserve >> 10} KiB of it must stay free"
            _LOG.error("volume_nearly_full", free_bytes=free, reserve_bytes=limits.reserve)
            self._refuse(reason)
        elif self.is_rejecting and not should_reject:
            self.is_rejecting = False
            _LOG.info("volume_has_space_again", free_bytes=free)
            self._refuse("")
