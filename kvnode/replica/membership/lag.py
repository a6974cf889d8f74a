"""Detects nodes that lag behind the leader and do not catch up: this one, and on a leader each member.

A node is behind if it has not synced the entries that were committed at the previous check, and it gains if
fewer are missing than then. It is *stuck* after several consecutive checks without a gain, until it has
caught up. Checks are counted in this node's ticks, so a pause or a clock jump does not count. A quorum holds
every committed entry, so a quorum is never stuck, however busy the cluster is.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvnode.errors import KvnodeError
from kvnode.ports import Done
from kvnode.raft.types import Index, NodeId
from kvnode.replica.facade import Consistency, ReadView
from kvnode.replica.node import Node

LOOK_S: Final = 3.0
LOOKS: Final = 4
"""So many without a gain."""
DISK_HUNG_S: Final = LOOKS * LOOK_S
"""A node is not ready while a write to its log has been pending for this long."""


class Lag:
    """How far one node is behind, from look to look."""

    __slots__ = ("_goal", "entries", "is_stuck", "looks")

    def __init__(self) -> None:
        """Not looked at yet."""
        self._goal = 0
        self.entries = 0
        """Between the node and what was committed at the last look."""
        self.looks = 0
        """In a row in which it was behind and did not gain."""
        self.is_stuck = False

    def look(self, position: int, goal: int | None) -> bool:
        """Note how far the node is and what is committed by now (None: not known). Returns news."""
        before, entries = self.is_stuck, max(0, (goal or self._goal) - position)
        if position >= self._goal:
            self.looks, self.is_stuck = 0, False
        elif entries >= self.entries:
            self.looks += 1
            self.is_stuck = before or self.looks >= LOOKS
        elif not before:
            self.looks = 0
        self.entries, self._goal = entries, goal or self._goal
        return self.is_stuck is not before

    @property
    def stuck_s(self) -> float:
        """For how long it has not gained, once that is too long; else 0."""
        return self.looks * LOOK_S if self.is_stuck else 0.0


class LagMonitor:
    """Looks at this node while it follows, and at the others while it leads."""

    def __init__(
        self,
        node: Node,
        read: Callable[[Consistency, Done[ReadView]], None],
        is_copying_to: Callable[[NodeId], bool],
    ) -> None:
        """Nothing is known yet.

        Args:
            node: This node.
            read: Waits until its store may be read.
            is_copying_to: Whether it sends a member a snapshot; the stream itself watches how that goes on.
        """
        self._node = node
        self._read = read
        self._is_copying_to = is_copying_to
        self.start_index = Index(0)
        """What was committed when the first leader since the start was heard; 0 before."""
        self._asking = False
        self._own = Lag()
        self._members: dict[NodeId, Lag] = {}
        self._ticks = 0
        """Since the last look."""
        self._stalled_s = 0.0

    def learn_start(self) -> None:
        """Once, after the start: how far is the cluster? Ready means that we got there."""
        if self.start_index or self._asking or self._node.raft.leader_id is None:
            return
        self._asking = True

        def known(view: ReadView | None, _error: KvnodeError | None) -> None:
            self._asking = False
            if view is not None:
                self.start_index = Index(max(1, self._node.store.applied_index))

        self._read(Consistency.CONSISTENT, known)

    def tick(self, ticks: int, stalled_s: float) -> None:
        """Advance by ``ticks`` and check if due. ``stalled_s`` is the oldest pending log write's age."""
        node = self._node
        self._stalled_s = stalled_s
        self._ticks += ticks
        if self._ticks * node.settings.tick_s < LOOK_S:
            return
        self._ticks = 0
        if node.is_leader:
            self._own = Lag()
            self._look_at_members()
            return
        self._members = {}
        leader = node.raft.leader_id
        if leader is not None and node.cluster_id:
            timeout_s = node.settings.read_index_timeout_s
            node.transport.request(leader, "read_index", None, timeout_s, self._answered)

    def _answered(self, index: Any, _error: KvnodeError | None) -> None:
        node = self._node
        if not node.stopped and not node.is_leader:
            known = index if type(index) is int else None
            log = node.raft.log
            # The commit index alone also advances over entries that the disk has not taken.
            if self._own.look(min(log.commit_index, log.stable_index), known):
                self._tell(node.raft.id, self._own)

    def _look_at_members(self) -> None:
        raft = self._node.raft
        known, self._members = self._members, {}
        for node_id in raft.reachable() - {raft.id}:
            lag = self._members[node_id] = known.get(node_id) or Lag()
            if self._is_copying_to(node_id):
                continue
            if lag.look(raft.match_index(node_id), raft.log.commit_index):
                self._tell(node_id, lag)

    def _tell(self, node_id: NodeId, lag: Lag) -> None:
        member = self._node.raft.membership.member(node_id)
        fields = {"member": member.name if member is not None else node_id, "behind": lag.entries}
        event = "member_stuck" if lag.is_stuck else "member_caught_up"
        self._node.trace(event, {**fields, "seconds": lag.looks * LOOK_S})

    def stuck_s(self, node_id: NodeId) -> float:
        """Leader: for how long a member has been behind without a gain; 0: it is not stuck."""
        lag = self._members.get(node_id)
        return lag.stuck_s if lag is not None else 0.0

    @property
    def own_stuck_s(self) -> float:
        """For how long this node has been behind without a gain; 0 unless it is stuck."""
        return self._own.stuck_s

    @property
    def problem(self) -> str:
        """Why this node should not receive requests; empty while it keeps up."""
        if self._stalled_s >= DISK_HUNG_S:
            return f"the disk has not completed a write to the log for {self._stalled_s:.0f} s"
        own = self._own
        if not own.is_stuck:
            return ""
        return f"{own.entries} entries behind the leader, and no nearer for {own.stuck_s:.0f} s"
