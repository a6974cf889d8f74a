"""Decides when to free the disk space of overwritten and deleted data (RC-70)."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.replication.ports import Scheduler
from kvnode.server.replication.space.volume import Trace, Volume

PAUSE_S: Final = 1.0
"""The minimum interval between sweeps, and before a step that lacked space is retried."""
_FUTILE_PAUSE_FACTOR: Final = 10
_PAUSE_S_MAX: Final = 30.0
"""A sweep that freed little is followed by a pause of a multiple of its duration, up to this limit."""
RELEASE_S: Final = 0.5
"""The engine deletes replaced files in the background, so their space appears shortly after a sweep."""
_FOR_PEER_PAUSE_S: Final = 5.0
"""The minimum pause before a sweep that only another member needs."""


class StoreUsage(NamedTuple):
    """The measurements of the store that indicate reclaimable space."""

    applied_index: int
    keys: int
    size_bytes: int


class Reclaimer:
    """Runs sweeps (``disk.rocks.reclaim``) when space is short or many keys were deleted."""

    def __init__(
        self,
        volume: Volume,
        scheduler: Scheduler,
        trace: Trace,
        *,
        usage: Callable[[], StoreUsage | None],
        step: Callable[[bytes], bytes | None],
    ) -> None:
        """Create an idle reclaimer.

        Args:
            volume: Its ``sweeper`` runs the steps.
            scheduler: Provides the time.
            trace: Logs a failed step.
            usage: Measures the store. It returns None while a sweep could disturb a snapshot or a restore.
            step: Runs ``Engine.reclaim`` from a position.
        """
        self._usage = usage
        self._step = step
        self._thresholds = volume.thresholds
        self._scheduler = scheduler
        self._worker = volume.sweeper
        self._trace = trace
        self.is_urgent = False
        """Whether writes depend on a sweep, so that work that can wait must not prevent it."""
        self._position: bytes | None = None
        """None between sweeps."""
        self.is_running = False
        """Whether a step is using temporary space. The free space is measured between any two steps."""
        self._not_before = self._began_at = 0.0
        self._swept = StoreUsage(0, 0, 0)
        """The usage at the start of the latest sweep."""
        self._keys_max = self._size_min = 0
        """The extremes since then."""
        self._ended_at = 0.0
        self.swept_index = 0
        """The applied index up to which the measured free space includes that of deleted rows."""

    def poll(self, free: int, *, may_sweep: bool, is_peer_short: bool = False) -> None:
        """Start or resume a sweep if one is due. Call this after each measurement of the free space.

        ``may_sweep`` is false while a reader retains replaced files, because a sweep would only use space.
        With ``is_peer_short``, any change starts a sweep, because a snapshot is offered with the size of
        this node's files, and the peer declines it until they have shrunk.
        """
        usage, now = self._usage(), self._scheduler.time()
        self.is_urgent = False
        if usage is None:
            return
        self._keys_max = max(self._keys_max, usage.keys)
        self._size_min = min(self._size_min, usage.size_bytes)
        self.is_urgent = self._is_urgent(usage, free)
        if self._position is None and now >= self._ended_at + RELEASE_S:
            self.swept_index = self._swept.applied_index
        if self.is_running or now < self._not_before or not may_sweep:
            return
        is_due = self._is_due(usage, free) or (is_peer_short and self._is_due_for_peer(usage, now))
        if self._position is None and (self.is_urgent or is_due):
            self._position, self._swept, self._began_at = b"", usage, now
            self._keys_max, self._size_min = usage.keys, usage.size_bytes
        if self._position is not None:
            self.is_running = True
            self._worker.submit(partial(self._step, self._position), self._stepped)

    def _deleted_bytes(self, usage: StoreUsage) -> int:
        return usage.size_bytes * (self._keys_max - usage.keys) // max(1, self._keys_max)

    def _reclaimable_bytes(self, usage: StoreUsage) -> int:
        """Estimate what a sweep could free. Growth counts, because it may come from overwriting."""
        return max(self._deleted_bytes(usage), usage.size_bytes - self._size_min)

    def _is_urgent(self, usage: StoreUsage, free: int) -> bool:
        limits = self._thresholds
        if free >= limits.give_way:
            return False
        headroom = free - limits.reserve
        if self.is_running or self._position or (headroom < 0 and usage.keys < self._keys_max):
            return True
        # Half of the space above the reserve has been used since the latest sweep.
        return self._reclaimable_bytes(usage) > max(headroom, limits.futile_sweep)

    def _is_due(self, usage: StoreUsage, free: int) -> bool:
        limits = self._thresholds
        if free < limits.reserve:
            return usage.applied_index != self._swept.applied_index
        if free < limits.reclaim:
            return self._reclaimable_bytes(usage) >= limits.sweep_growth
        return self._deleted_bytes(usage) >= max(limits.sweep_deleted, usage.size_bytes // 4)

    def _is_due_for_peer(self, usage: StoreUsage, now: float) -> bool:
        """The peer may stay short for good, so these sweeps take at most a tenth of the time."""
        pause_s = max(_FOR_PEER_PAUSE_S, _FUTILE_PAUSE_FACTOR * (self._ended_at - self._began_at))
        has_changed = usage.applied_index != self._swept.applied_index
        return has_changed and now >= self._ended_at + pause_s

    def _stepped(self, position: bytes | None, error: KvnodeError | None) -> None:
        now, usage = self._scheduler.time(), self._usage()
        if error is not None:  # if the disk has failed, the next sync stops the node
            self._trace("space_not_reclaimed", {"error": str(error)})
        if position is None:
            self._ended_at = now
            pause_s = 0.0
            # Without new data, only a trickle of other entries has caused the sweep.
            change = 0 if usage is None else abs(usage.size_bytes - self._swept.size_bytes)
            if change < self._thresholds.futile_sweep:
                pause_s = min(_FUTILE_PAUSE_FACTOR * (now - self._began_at), _PAUSE_S_MAX)
            self._not_before = now + max(PAUSE_S, pause_s)
        elif position == self._position:
            # Begin again, because only the first step sees the deletes in the write buffer.
            position, self._not_before = b"", now + PAUSE_S
            if usage is not None:  # a sweep that cannot proceed is not urgent
                self._keys_max, self._size_min = usage.keys, usage.size_bytes
        self._position, self.is_running = position, False
