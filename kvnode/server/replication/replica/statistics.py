"""Counts leader changes and measures commit latency, for the metrics."""

from collections import deque
from typing import Final

from kvnode.common.process.histogram import Histogram

_BATCHES_MAX: Final = 4096
"""While nothing is committed, batches above this number are not timed."""


class RaftStatistics:
    """The driver reports to this object, and a scrape reads it."""

    def __init__(self) -> None:
        self.commit_durations: Final = Histogram()
        """For each batch that this node appended as the leader, the time until it was committed."""
        self.leader_changes = 0
        """The number of terms with a known leader, excluding the first one after startup."""
        self._leader_term = 0
        self._batches: deque[tuple[int, float]] = deque()
        """The last index and the append time of each uncommitted batch."""

    def appended(self, last_index: int, now: float) -> None:
        """Record that this leader appended entries up to ``last_index``."""
        if len(self._batches) < _BATCHES_MAX:
            self._batches.append((last_index, now))

    def committed(self, index: int, now: float) -> None:
        """Record that this leader committed the entries up to ``index``."""
        batches = self._batches
        while batches and batches[0][0] <= index:
            self.commit_durations.observe(now - batches.popleft()[1])

    def leadership_changed(self, term: int, *, has_leader: bool, is_leader: bool) -> None:
        """Record a change of the term, the leader or this node's role."""
        if not is_leader:
            self._batches.clear()
        if has_leader and term != self._leader_term:
            self.leader_changes += int(self._leader_term > 0)
            self._leader_term = term
