"""Decides when requests wait, so that more of them share one Raft round."""

from typing import Final

from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import PendingRequests

FEW: Final = 3
"""Up to this many requests are dispatched without waiting for more."""
_GATHERING_CYCLES_MAX: Final = 4
_DELAY_PARTS: Final = 2
"""The commit delay may end after each of this many parts. Clients send their reads in waves, so a shorter
part would often mistake the pause between two waves for the end of the backlog.
"""


class Arrivals:
    """Delays a batch while more requests keep arriving.

    A batch of twenty requests costs about as much as a batch of one, and many clients send at about the
    same time. The batch therefore waits as long as each event-loop iteration adds requests, which takes
    microseconds.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._seen = 0
        self._cycles = 0

    def should_wait(self, waiting: int) -> bool:
        """Whether to delay the ``waiting`` requests. If so, another cycle has been scheduled."""
        if waiting > max(self._seen, FEW) and self._cycles < _GATHERING_CYCLES_MAX:
            self._seen = waiting
            self._cycles += 1
            self._node.wake()
            return True
        self._seen = self._cycles = 0
        return False


class CommitDelay:
    """Spaces out batches of short writes while reads keep the event loop busy.

    A batch of writes costs the cluster as much CPU time as twenty reads. Among many reads, each write would
    otherwise get a batch of its own. As with PostgreSQL's ``commit_delay``, writes wait only if they have
    been concurrent, because a single writer gains nothing. They also wait only while reads have a
    backlog and outnumber them, so that the node has other work in the meantime.
    """

    def __init__(self, node: NodeContext, pending: PendingRequests) -> None:
        self._node = node
        self._pending = pending
        self._delay_s = node.settings.commit_delay_ms / 1000
        self._reads_seen = 0
        self._had_backlog = False
        self._is_active = False

    @property
    def holds_writes(self) -> bool:
        """Whether the queued writes wait. If so, a cycle is scheduled when the delay ends."""
        return self._is_active and not self._pending.long_writes

    def count_reads(self) -> None:
        """Note the reads of one cycle. Several of them arrive together only if the loop has a backlog."""
        pending = self._pending
        arrived, self._reads_seen = (
            pending.reads_admitted - self._reads_seen,
            pending.reads_admitted,
        )
        self._had_backlog |= arrived > max(FEW, len(pending.writes))

    def dispatched(self) -> None:
        """Note that a batch of writes was proposed or forwarded, and possibly delay the next one."""
        if self._delay_s and not self._is_active and self._pending.write_count > 1:
            self._wait(_DELAY_PARTS)

    def _wait(self, parts: int) -> None:
        """Begin the next part of the delay, if there has been a backlog since the previous one began."""
        self._is_active = self._had_backlog and parts > 0
        if self._is_active:
            self._had_backlog = False
            self._node.scheduler.call_later(self._delay_s / _DELAY_PARTS, self._waited, parts - 1)

    def _waited(self, parts: int) -> None:
        self._wait(parts)
        if not self._is_active and self._pending.writes:
            self._node.wake()
