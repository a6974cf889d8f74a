"""Limits the log entries that a node has accepted, but that have yet to take their disk space (RC-70).

A measurement of the volume does not show the entries that wait to be saved or applied. Without a limit that
follows the free space, one burst of them could exceed the whole reserve.
"""

from collections.abc import Callable, Sequence

from kvnode.server.core.wire_limits import ENTRY_OVERHEAD


class EntryWindow:
    """Flow control for the entries that a leader proposes, or that a follower receives."""

    def __init__(self, outstanding_bytes: Callable[[], int]) -> None:
        """``outstanding_bytes`` measures the entries in the window. It may walk the log, so it is called
        only when the limit has changed or may have been reached.
        """
        self._outstanding_bytes = outstanding_bytes
        self._limit = -1
        self._used = 0
        """The latest measurement, plus the entries that were admitted since."""

    def admit(self, sizes: Sequence[int], limit: int) -> int:
        """Return how many of the entries with these data sizes may be appended now.

        The last one may exceed ``limit``, because an entry that is larger than the window would otherwise
        wait forever.
        """
        used = self._used + sum(sizes) + ENTRY_OVERHEAD * len(sizes)
        if limit == self._limit and used <= limit:
            self._used = used
            return len(sizes)
        self._limit = limit
        self._used = self._outstanding_bytes()
        for count, size in enumerate(sizes):
            if self._used > limit:
                return count
            self._used += size + ENTRY_OVERHEAD
        return len(sizes)
