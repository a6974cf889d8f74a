"""Detects nodes that lag behind the leader and do not catch up.

A follower monitors itself, and the leader monitors every other member.

A node is *behind* if it has not synced the entries that were committed at the previous check. It is
*stuck* once its lag has not shrunk for several consecutive checks, and stays so until it has caught up.
Checks are counted in this node's ticks, so a pause or a clock jump does not count. A quorum holds every
committed entry, so a quorum is never stuck, however busy the cluster is. If no quorum stores the leader's
entries, nobody is behind, so the leader also monitors its commit index.
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import READ_INDEX

CHECK_INTERVAL_S: Final = 3.0
STUCK_CHECKS: Final = 4
"""A node is stuck after this many consecutive checks in which its lag did not shrink."""
DISK_HUNG_S: Final = 7.0
"""A node is not ready while a write to its log has been pending for this long. By default, its clients'
requests begin to time out then.
"""

_LAGGING: Final = declare(
    "lagging",
    Severity.PROBLEM,
    meaning="The node does not catch up with the leader, or its disk hangs.",
    remedy="Check its disk and its network, and read its log.",
    urgency=5,
)
_COMMITS_STALLED: Final = declare(
    "commits_stalled",
    Severity.OUTAGE,
    meaning="The node is the leader, but no quorum stores its log entries.",
    remedy="Check the voters' disks, and whether the network drops large packets (MTU). See "
    "KvnodeCommitsStalled in docs/operations/alerts.md.",
    urgency=1,
)


class Lag:
    """Tracks how far one node is behind across successive checks."""

    __slots__ = ("_goal", "checks", "entries", "is_stuck")

    def __init__(self) -> None:
        self._goal = 0
        self.entries = 0
        """Number of committed entries that the node lacked at the last check."""
        self.checks = 0
        """Consecutive checks in which the node was behind and its lag did not shrink."""
        self.is_stuck = False

    def check(self, position: int, goal: int | None) -> bool:
        """Record the node's position and the commit index, if known. Return whether ``is_stuck``
        changed.
        """
        before, entries = self.is_stuck, max(0, (goal or self._goal) - position)
        if position >= self._goal:
            self.checks, self.is_stuck = 0, False
        elif entries >= self.entries:
            self.checks += 1
            self.is_stuck = before or self.checks >= STUCK_CHECKS
        elif not before:
            self.checks = 0
        self.entries, self._goal = entries, goal or self._goal
        return self.is_stuck is not before

    @property
    def stuck_s(self) -> float:
        """How long the lag has not shrunk, in seconds, if the node is stuck; otherwise 0."""
        return self.checks * CHECK_INTERVAL_S if self.is_stuck else 0.0


class CommitProgress:
    """Tracks whether a leader's commit index advances across successive checks."""

    def __init__(self) -> None:
        self._waiting_at: int | None = None
        """The commit index at the last check, if entries were waiting behind it."""
        self.checks = 0
        """Consecutive checks in which entries waited and none was committed."""

    def check(self, commit_index: int, last_index: int) -> None:
        """Record the state of the leader's log."""
        self.checks = self.checks + 1 if commit_index == self._waiting_at else 0
        self._waiting_at = commit_index if last_index > commit_index else None

    @property
    def stalled_s(self) -> float:
        """How long nothing was committed, in seconds, after ``STUCK_CHECKS`` checks; otherwise 0."""
        return self.checks * CHECK_INTERVAL_S if self.checks >= STUCK_CHECKS else 0.0


class LagMonitor:
    """Monitors this node's lag on a follower, and the other members' lag on the leader."""

    def __init__(
        self,
        node: NodeContext,
        read: Callable[[Consistency, Done[ReadView]], None],
        is_copying_to: Callable[[NodeId], bool],
        on_caught_up: Callable[[Index], None],
    ) -> None:
        """Store the dependencies.

        Args:
            node: This node.
            read: Waits until the local store can serve a read.
            is_copying_to: Whether a snapshot is being sent to a member. The stream monitors its own
                progress.
            on_caught_up: Receives ``start_index`` once it is known.
        """
        self._node = node
        self._read = read
        self._is_copying_to = is_copying_to
        self._on_caught_up = on_caught_up
        self.start_index = Index(0)
        """The applied index when this node first caught up with a leader after startup; 0 until then."""
        self._is_querying = False
        self._own = Lag()
        self._members: dict[NodeId, Lag] = {}
        self._commits = CommitProgress()
        self._ticks = 0
        """Ticks since the last check."""
        self._stalled_s = 0.0
        node.conditions.watch(_LAGGING, lambda: self.problem)
        node.conditions.watch(_COMMITS_STALLED, self._describe_stall)

    def learn_start(self) -> None:
        """Set ``start_index`` with one consistent read after startup. Readiness depends on it."""
        if self.start_index or self._is_querying or self._node.raft.leader_id is None:
            return
        self._is_querying = True

        def on_read(view: ReadView | None, _error: KvnodeError | None) -> None:
            self._is_querying = False
            if view is not None:
                self.start_index = Index(max(1, self._node.store.applied_index))
                self._on_caught_up(self.start_index)

        self._read(Consistency.CONSISTENT, on_read)

    def tick(self, ticks: int, stalled_s: float) -> None:
        """Advance by ``ticks`` and run a check if due. ``stalled_s`` is the age of the oldest pending
        log write.
        """
        node = self._node
        self._stalled_s = stalled_s
        self._ticks += ticks
        if self._ticks * node.settings.tick_s < CHECK_INTERVAL_S:
            return
        self._ticks = 0
        if node.is_leader:
            self._own = Lag()
            self._check_members()
            self._check_commits()
            return
        self._members = {}
        self._commits = CommitProgress()
        leader = node.raft.leader_id
        if leader is not None and node.cluster_id:
            timeout_s = node.settings.read_index_timeout_s
            node.peers.call(leader, READ_INDEX, None, timeout_s, self._on_read_index)

    def _on_read_index(self, commit_index: int | None, _error: KvnodeError | None) -> None:
        node = self._node
        if not node.stopped and not node.is_leader:
            log = node.raft.log
            # The commit index alone would also advance over entries that are not synced yet.
            if self._own.check(min(log.commit_index, log.stable_index), commit_index):
                self._report(node.raft.id, self._own)

    def _check_members(self) -> None:
        raft = self._node.raft
        previous, self._members = self._members, {}
        for node_id in raft.reachable() - {raft.id}:
            lag = self._members[node_id] = previous.get(node_id) or Lag()
            if self._is_copying_to(node_id):
                continue
            if lag.check(raft.match_index(node_id), raft.log.commit_index):
                self._report(node_id, lag)

    def _check_commits(self) -> None:
        log = self._node.raft.log
        self._commits.check(log.commit_index, log.last_index)
        if self._commits.checks == STUCK_CHECKS:
            fields = {"index": log.commit_index, "seconds": self._commits.stalled_s}
            self._node.trace("commits_stalled", fields)

    @property
    def commit_stalled_s(self) -> float:
        """See ``Status.commit_stalled_s``."""
        return self._commits.stalled_s if self._node.is_leader else 0.0

    def _describe_stall(self) -> str:
        if not self.commit_stalled_s:
            return ""
        return f"no quorum has stored its log entries for {self.commit_stalled_s:.0f} s, so nothing commits"

    def _report(self, node_id: NodeId, lag: Lag) -> None:
        member = self._node.raft.membership.member(node_id)
        fields = {"member": member.name if member is not None else node_id, "behind": lag.entries}
        event = "member_stuck" if lag.is_stuck else "member_caught_up"
        self._node.trace(event, {**fields, "seconds": lag.checks * CHECK_INTERVAL_S})

    def stuck_s(self, node_id: NodeId) -> float:
        """Leader: return how long a member has been stuck, in seconds, or 0 if it is not."""
        lag = self._members.get(node_id)
        return lag.stuck_s if lag is not None else 0.0

    @property
    def own_stuck_s(self) -> float:
        """How long this node has been stuck, in seconds, or 0 if it is not."""
        return self._own.stuck_s

    @property
    def problem(self) -> str:
        """Why this node should not receive requests; empty while it keeps up."""
        if self._stalled_s >= DISK_HUNG_S:
            return f"the disk has not completed a write to the log for {self._stalled_s:.0f} s"
        own = self._own
        if not own.is_stuck:
            # A full node drops entries, so further checks could only confirm that it is stuck.
            is_blocked = own.entries and self._node.is_volume_full
            return (
                f"{own.entries} entries behind the leader, and out of space" if is_blocked else ""
            )
        return (
            f"{own.entries} entries behind the leader, and not catching up for {own.stuck_s:.0f} s"
        )
