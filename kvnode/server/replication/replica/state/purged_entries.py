"""Removes the entries that wrote purged values from the log's files (RC-84).

Only whole segments can be deleted. So a round starts a new segment, lets ``housekeeping`` compact the log up
to it, and then confirms that the journal has deleted the earlier segments, which a full volume postpones.
"""

from typing import Final, NamedTuple

from kvnode.server.core.raft.types import Index, Term
from kvnode.server.replication.ports import LogBase
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.purged_rows import PAUSE_S

FOLLOWER_WAIT_S: Final = 5.0
"""How long a leader waits for followers to receive the entries, which saves them a snapshot."""


class _Boundary(NamedTuple):
    """The log's last index when a new segment was started."""

    last: Index
    term: Term
    time: float


class EntryEraser:
    """Decides how far the log is compacted because of purges.

    Attributes:
        erased_index: The last index of the latest complete round.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._is_waiting = False
        self._is_confirming = False
        self._boundary: _Boundary | None = None
        self._not_before = float("-inf")
        self.erased_index = 0

    @property
    def is_done(self) -> bool:
        """Whether the log's files hold no entry that was applied before the latest ``add``."""
        return not self._is_waiting and self._boundary is None

    def add(self) -> None:
        """Schedule the removal of all applied entries."""
        self._is_waiting = True

    def advance(self, now: float) -> int:
        """Take the next step, and return the index up to which the log must now be compacted, or 0."""
        raft = self._node.raft
        boundary = self._boundary
        if self._is_confirming:
            return 0
        if boundary is None:
            if self._is_waiting and now >= self._not_before:
                self._start_segment()
        elif raft.log.base.index >= boundary.last:
            self._confirm(boundary)
        elif boundary.term != raft.term:
            self._start_segment()  # again in a new term, whose leader may have truncated the log
        elif self._is_replicated(boundary, now):
            return boundary.last
        return 0

    def _start_segment(self) -> None:
        node = self._node
        raft = node.raft
        applied = Index(node.store.applied_index)
        # Once an entry of this term is applied, the log on disk has no tail that awaits truncation.
        if applied and raft.log.term_at(applied) == raft.term and not node.is_volume_full:
            self._is_waiting = False
            self._boundary = _Boundary(raft.log.last_index, raft.term, node.scheduler.time())
            node.journal.roll(node.journal_done)

    def _is_replicated(self, boundary: _Boundary, now: float) -> bool:
        node = self._node
        raft = node.raft
        if node.store.applied_index < boundary.last:
            return False
        if not node.is_leader or now - boundary.time >= FOLLOWER_WAIT_S:
            return True
        return all(raft.match_index(member) >= boundary.last for member in raft.reachable())

    def _confirm(self, boundary: _Boundary) -> None:
        """Repeat the latest compaction, which may have been postponed or have preceded the new segment."""
        node = self._node
        log = node.raft.log

        def compacted() -> None:
            self._is_confirming = False
            if not node.journal.is_compaction_postponed():
                self.erased_index = boundary.last
                self._boundary = None
                self._not_before = node.scheduler.time() + PAUSE_S

        self._is_confirming = True
        base = LogBase(log.base, log.membership_at(log.base.index))
        node.journal.compact(base, node.if_durable(compacted))
