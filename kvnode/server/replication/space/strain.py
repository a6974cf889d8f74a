"""Detects a follower that receives data faster than its remaining space can absorb (RC-70).

A leader with more space keeps accepting writes. Once a compaction no longer fits on the follower, each
attempt fills its volume for a moment, and a write in that moment stops the process. Low space alone is not
a strain, because a trickle of small entries causes hardly any compactions.
"""

from typing import Final

from kvnode.server.replication.space.thresholds import Thresholds

REFILL_S: Final = 60.0
"""A node with little space may log ``Thresholds.strained_log`` bytes in this period."""
RETRY_S: Final = 60.0
_RETRY_S_MAX: Final = 3600.0
"""A strain ends after ``RETRY_S`` even without more space, because the writes may have ended. That period
doubles up to this limit, because each new attempt may cost the leader a snapshot.
"""


class Strain:
    """A token bucket for the bytes that are logged while space is low."""

    def __init__(self, thresholds: Thresholds) -> None:
        self._thresholds = thresholds
        self.is_strained = False
        self._spent = 0.0
        self._updated_at = 0.0
        self._retry_s = RETRY_S
        self._retry_at = 0.0

    def update(self, now: float, usable: int, logged: int) -> None:
        """Record a measurement of the usable space, and the bytes logged since the previous one."""
        limits = self._thresholds
        refill = limits.strained_log * (now - self._updated_at) / REFILL_S
        self._updated_at = now
        self._spent = max(0.0, self._spent - refill)
        if now > self._retry_at + _RETRY_S_MAX:
            self._retry_s = RETRY_S
        if usable >= limits.end_strain:
            self.is_strained = False
            self._spent = 0.0
        elif self.is_strained:
            if now >= self._retry_at:
                self.is_strained = False
                self._retry_s = min(2 * self._retry_s, _RETRY_S_MAX)
        elif usable < limits.strain:
            self._spent += logged
            if self._spent > limits.strained_log:
                self.is_strained = True
                self._retry_at = now + self._retry_s
                self._spent = 0.0
