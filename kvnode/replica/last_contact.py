"""When a leader was last heard, for stale reads and for operators."""

from __future__ import annotations

from kvnode.ports import Scheduler


class LeaderContact:
    """When a leader was last heard, in the node's own monotonic time."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Never heard anybody: counts from now (RC-35)."""
        self._scheduler = scheduler
        self._heard_at = scheduler.time()
        self._lost_at: float | None = self._heard_at
        self.stalled_ms = 0
        """For how long this follower has failed to store the leader's entries; 0 while it keeps up."""

    def heard(self) -> None:
        """The current leader spoke."""
        self._heard_at = self._scheduler.time()

    def leader_known(self, known: bool) -> None:
        """Whether a leader is known, as of now."""
        if known:
            self._lost_at = None
            self.heard()
        elif self._lost_at is None:
            self._lost_at = self._scheduler.time()

    def age_ms(self, is_leader: bool) -> int:
        """Milliseconds since the leader was heard; 0 on the leader itself."""
        return 0 if is_leader else max(0, int((self._scheduler.time() - self._heard_at) * 1000))

    def lost_ms(self) -> int:
        """For how long no leader has been known; 0 while one is."""
        if self._lost_at is None:
            return 0
        return max(1, int((self._scheduler.time() - self._lost_at) * 1000))
