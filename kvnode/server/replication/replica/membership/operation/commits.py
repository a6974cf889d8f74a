"""Waits for membership changes to be committed."""

from collections.abc import Callable

from kvnode.errors import KvnodeError, LeadershipLost, Timeout
from kvnode.server.core.raft.types import Index, LogId
from kvnode.server.replication.replica.node import NodeContext

Committed = Callable[[KvnodeError | None], None]


class CommitWaiters:
    """Calls each waiter exactly once with the outcome of its log entry, identified by index and term."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._waiting: list[tuple[LogId, float, Committed]] = []

    def wait(self, position: LogId, timeout_s: float, done: Committed) -> None:
        """Call ``done`` when the entry at ``position`` is committed or overwritten, or after the
        timeout.
        """
        self._waiting.append((position, self._node.scheduler.time() + timeout_s, done))

    def sweep(self, now: float) -> None:
        """Complete the waiters whose entry is committed or overwritten, or whose deadline has passed."""
        if not self._waiting:
            return
        log, waiting = self._node.raft.log, self._waiting
        self._waiting = []
        for item in waiting:
            position, deadline, done = item
            term = log.term_at(position.index)
            if position.index <= log.commit_index and term in (position.term, None):
                done(None)
            elif term is not None and term != position.term:
                done(LeadershipLost("leadership lost while committing log", took_effect="no"))
            elif now >= deadline:
                done(Timeout("the change was not committed in time", took_effect="unknown"))
            else:
                self._waiting.append(item)

    def skipped_to(self, index: Index) -> None:
        """Fail the waiters up to ``index`` with an unknown outcome, because a snapshot replaced the log."""
        gone = [item for item in self._waiting if item[0].index <= index]
        self._waiting = [item for item in self._waiting if item[0].index > index]
        for _, _, done in gone:
            done(LeadershipLost("leadership lost while committing log"))

    def fail_all(self) -> None:
        """Fail all waiters, because the node is stopping."""
        waiting, self._waiting = self._waiting, []
        for _, _, done in waiting:
            done(LeadershipLost("this node stopped before the outcome of the change was known"))
