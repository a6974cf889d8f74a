"""Tracks the last contact with the leader, for stale reads and status reports."""

from kvnode.server.replication.ports import Scheduler


class LeaderContact:
    """The time of the last contact with a leader, by this node's monotonic clock."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Until the first contact, ages are measured from startup (RC-35)."""
        self._scheduler = scheduler
        self._heard_at = scheduler.time()
        self._lost_at: float | None = self._heard_at
        self.stalled_ms = 0
        """For how long this follower has failed to store the leader's entries; 0 while it keeps up."""

    def heard(self) -> None:
        """Record a message from the current leader."""
        self._heard_at = self._scheduler.time()

    def stalled_for(self, seconds: float) -> None:
        """Set ``stalled_ms``."""
        self.stalled_ms = int(seconds * 1000)

    def leader_known(self, known: bool) -> None:
        """Record whether a leader is currently known."""
        if known:
            self._lost_at = None
            self.heard()
        elif self._lost_at is None:
            self._lost_at = self._scheduler.time()

    def age_ms(self, is_leader: bool) -> int:
        """Return the milliseconds since the last contact with the leader, or 0 on the leader itself."""
        return 0 if is_leader else max(0, int((self._scheduler.time() - self._heard_at) * 1000))

    def lost_ms(self) -> int:
        """Return the milliseconds since a leader was last known, or 0 while one is."""
        if self._lost_at is None:
            return 0
        return max(1, int((self._scheduler.time() - self._lost_at) * 1000))
