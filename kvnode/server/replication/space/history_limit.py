"""Decides how much of the history a cluster gives up while no voter has free space (RC-70).

The history shrinks by the number of bytes that the reserve lacks. It also stops growing, because a delete
would otherwise only move its values into the history.

A trim frees no space until a sweep has compacted its rows. The limit is therefore lowered again only after
such a sweep. Otherwise the same shortfall would be subtracted at every check, until nothing is left.
"""

import math

from kvnode.server.replication.space.thresholds import Thresholds


class HistoryLimit:
    """The temporary size limit of the history on a leader."""

    def __init__(self, thresholds: Thresholds) -> None:
        self._thresholds = thresholds
        self.bytes_max: int | None = None
        """None while the configured limit applies."""
        self._reached_index = math.inf
        """The applied index at which the history first fitted into ``bytes_max``."""

    def lift(self) -> None:
        """Restore the configured limit."""
        self.bytes_max = None

    def update(
        self, *, free: int, history_bytes: int, applied_index: int, swept_index: int
    ) -> None:
        """Set or lower the limit during a shortage.

        Args:
            free: The free bytes, measured while no sweep was using temporary space.
            history_bytes: The size of the window and the retained changes.
            applied_index: The store's applied index.
            swept_index: The applied index up to which ``free`` includes the space of deleted rows.
        """
        shortfall = max(0, self._thresholds.reserve - free)
        if self.bytes_max is None:
            self._lower(history_bytes - shortfall)
        elif free < self._thresholds.record_history:
            self._lower(0)
        elif history_bytes <= self.bytes_max and self._reached_index == math.inf:
            self._reached_index = applied_index
        elif shortfall and swept_index >= self._reached_index:
            self._lower(min(history_bytes, self.bytes_max) - shortfall)

    def _lower(self, bytes_max: int) -> None:
        self.bytes_max = max(0, bytes_max)
        self._reached_index = math.inf
