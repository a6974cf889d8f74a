"""Removes members after their StatefulSet was scaled down (RC-48).

Most such members request their own removal during shutdown (``graceful_shutdown``). The leader handles those
that died first. It removes a member that has been unreachable for a grace period *and* whose ordinal is
outside the StatefulSet according to a fresh query. Removals happen one at a time under the Raft core's
safety checks, so a majority of live voters always remains. No member is removed if the API server
fails, or if the StatefulSet is missing or has 0 replicas.
"""

import math
from typing import Any, Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Member
from kvnode.server.replication.ports import Done, Scale, ScaleSource
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from kvnode.server.replication.replica.node import NodeContext

_SCALE_UNKNOWN: Final = declare(
    "scale_unknown",
    Severity.PROBLEM,
    meaning="The node cannot read the size of its StatefulSet.",
    remedy="Restore its access to the Kubernetes API server before you scale down.",
    is_public=True,
    urgency=30,
    stores_writes=True,
)


class Scaling:
    """Tracks the StatefulSet's size. It runs on every node, but only the leader removes members."""

    def __init__(
        self, node: NodeContext, manager: MembershipManager, source: ScaleSource | None
    ) -> None:
        """Store the dependencies. ``source`` is None if the StatefulSet is unknown, which disables
        scaling.
        """
        self._node = node
        self._manager = manager
        self._source = source
        self._queried_at = -math.inf
        self._is_querying = False
        self.has_succeeded = False
        """Whether this process has ever read the size."""
        self.problem = ""
        """Why the size is unknown, as a message for operators; empty if it is known."""
        node.conditions.watch(_SCALE_UNKNOWN, lambda: self.problem)

    @property
    def is_on(self) -> bool:
        """Whether this node can query its StatefulSet."""
        return self._source is not None

    def query(self, done: Done[Scale]) -> None:
        """Fetch the StatefulSet's desired size. Requires ``is_on``."""
        assert self._source is not None, "scaling is disabled"
        self._source(lambda scale, error: self._on_scale(scale, error, done))

    def _on_scale(self, scale: Scale | None, error: KvnodeError | None, done: Done[Scale]) -> None:
        problem = str(error) if error is not None else ""
        self.has_succeeded |= error is None
        if problem != self.problem:
            self.problem = problem
            if error is not None:
                self._node.trace("scale_unknown", {"reason": problem})
            else:
                assert scale is not None
                self._node.trace("scale_known", {"replicas": scale.replicas})
        if not self._node.stopped:
            done(scale, error)

    # -- the leader ---------------------------------------------------------------------------------

    def run(self, now: float) -> None:
        """Fetch the size if it is due, and remove dead members that were scaled away. Runs about once a
        second.
        """
        if self._source is None or self._is_querying:
            return
        settings = self._node.settings
        busy = bool(self._unreachable_members() or self.problem)
        if now - self._queried_at >= (
            settings.scale_interval_s if busy else settings.scale_check_s
        ):
            self._queried_at = now
            self._is_querying = True
            self.query(self._remove_surplus)

    def _unreachable_members(self) -> list[Member]:
        """Return the members that have been unreachable for the grace period; empty on a non-leader."""
        node = self._node
        settings, raft = node.settings, node.raft
        if not node.is_leader or not raft.has_term_commit:
            return []
        ticks = settings.scaled_away_grace_s / settings.tick_s
        members = raft.membership.members
        return [m for m in members if raft.ticks_since_heard(m.node_id) >= ticks]

    def _remove_surplus(self, scale: Scale | None, _error: KvnodeError | None) -> None:
        """Remove one unreachable member that is outside the freshly fetched ``scale``."""
        self._is_querying = False
        if scale is None:
            return
        surplus = [m for m in self._unreachable_members() if scale.is_surplus(m.name)]
        if not surplus:
            return
        voters = self._node.raft.membership.voters
        # Learners go first, because they do not affect quorum. Then highest ordinal first, like a
        # StatefulSet.
        first = min(surplus, key=lambda m: (m.node_id in voters, -(scale.ordinal(m.name) or 0)))
        fields = {"name": first.name, "replicas": scale.replicas}
        self._manager.remove_lost(
            "scaled_away_member_removed", first.node_id, fields, self._removed
        )

    def _removed(self, _value: Any, error: KvnodeError | None) -> None:
        if error is None:
            self._queried_at = -math.inf  # check for another one in the next run
