"""Decides when to free the disk space of overwritten and deleted data (RC-70)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import structlog

from kvnode.errors import KvnodeError
from kvnode.ports import Scheduler, Worker
from kvnode.space.thresholds import Thresholds

_LOG = structlog.get_logger("kvnode.agent")

PAUSE_S: Final = 1.0
"""The minimum interval between sweeps, and before a step that lacked space is retried."""
_FUTILE_PAUSE_FACTOR: Final = 10
_PAUSE_S_MAX: Final = 30.0
"""A sweep that freed little is followed by a pause of a multiple of its duration, up to this limit."""


class Usage(NamedTuple):
    """The measurements of the store that indicate reclaimable space."""

    applied_index: int
    keys: int
    size_bytes: int


class Reclaimer:
    """Runs sweeps (``kvnode.disk.rocks.reclaim``) when space is short or many keys were deleted."""

    def __init__(
        self,
        *,
        usage: Callable[[], Usage | None],
        step: Callable[[bytes], bytes | None],
        thresholds: Thresholds,
        scheduler: Scheduler,
        worker: Worker,
    ) -> None:
        """Create an idle reclaimer.

        Args:
            usage: Measures the store. It returns None while a snapshot or a restore needs the free space.
            step: Runs ``RocksEngine.reclaim`` from a position.
            thresholds: The volume's thresholds.
            scheduler: Provides the time.
            worker: Runs the steps. They can take seconds, so it must have no other jobs.
        """
        self._usage = usage
        self._step = step
        self._thresholds = thresholds
        self._scheduler = scheduler
        self._worker = worker
        self._position: bytes | None = None
        """None between sweeps."""
        self.is_running = False
        """Whether a step is using temporary space. The free space is measured between any two steps."""
        self._not_before = self._began_at = 0.0
        self._swept = Usage(0, 0, 0)
        """The usage at the start of the latest sweep."""
        self._keys_max = self._size_min = 0
        """The extremes since then."""

    def poll(self, free: int) -> None:
        """Start or resume a sweep if one is due. Call this after each measurement of the free space."""
        usage, now = self._usage(), self._scheduler.time()
        if usage is None:
            return
        self._keys_max = max(self._keys_max, usage.keys)
        self._size_min = min(self._size_min, usage.size_bytes)
        if self.is_running or now < self._not_before:
            return
        if self._position is None and self._is_due(usage, free):
            self._position, self._swept, self._began_at = b"", usage, now
            self._keys_max, self._size_min = usage.keys, usage.size_bytes
        if self._position is not None:
            self.is_running = True
            self._worker.submit(partial(self._step, self._position), self._stepped)

    def _is_due(self, usage: Usage, free: int) -> bool:
        limits = self._thresholds
        if free < limits.reserve:
            return usage.applied_index != self._swept.applied_index
        deleted = self._keys_max - usage.keys
        deleted_bytes = usage.size_bytes * deleted // max(1, self._keys_max)
        if free < limits.reclaim:
            return max(deleted_bytes, usage.size_bytes - self._size_min) >= limits.sweep_growth
        return deleted_bytes >= max(limits.sweep_deleted, usage.size_bytes // 4)

    def _stepped(self, position: bytes | None, error: KvnodeError | None) -> None:
        now, usage = self._scheduler.time(), self._usage()
        if error is not None:  # if the disk has failed, the next sync stops the node
            _LOG.warning("space_not_reclaimed", error=str(error))
        if position is None:
            pause_s = 0.0
            # Without new data, only a trickle of other entries has caused the sweep.
            change = 0 if usage is None else abs(usage.size_bytes - self._swept.size_bytes)
            if change < self._thresholds.futile_sweep:
                pause_s = min(_FUTILE_PAUSE_FACTOR * (now - self._began_at), _PAUSE_S_MAX)
            self._not_before = now + max(PAUSE_S, pause_s)
        elif position == self._position:
            # Begin again, because only the first step sees the deletes in the write buffer.
            position, self._not_before = b"", now + PAUSE_S
        self._position, self.is_running = position, False
