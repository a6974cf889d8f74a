"""Decides when a learner may become a voter (RC-44, thesis §4.2.1).

Its log must keep up, and its store must have applied that log. A learner acknowledges entries and snapshots
before it applies them, and if it then fails, for example on a full volume, it must not count toward a quorum.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.methods import POD, NodeSummary
from kvnode.server.replication.replica.node import NodeContext

_QUERY_TIMEOUT_S: Final = 2.0


@dataclass
class _Learner:
    """A learner whose log has kept up continuously."""

    since: float
    goal_index: int
    """The commit index at that time."""
    has_applied: bool = False
    is_queried: bool = False


class LearnerProgress:
    """Tracks the learners on the leader."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._states: dict[NodeId, _Learner] = {}

    def clear(self) -> None:
        """Forget all progress, because this node is not the leader."""
        self._states.clear()

    def poll(self, now: float) -> None:
        """Check the learners' logs, and query the applied index of those that keep up."""
        raft = self._node.raft
        self._states = {
            learner: self._states.get(learner) or _Learner(now, raft.log.commit_index)
            for learner in sorted(raft.membership.learners - raft.membership.read_replicas)
            if self._keeps_up(learner)
        }
        for learner, state in self._states.items():
            if not state.has_applied and not state.is_queried:
                state.is_queried = True
                on_status = partial(_on_status, state)
                self._node.peers.call(learner, POD, None, _QUERY_TIMEOUT_S, on_status)

    def promotable(self, now: float, stable_s: float) -> list[NodeId]:
        """Return the learners that have applied the log, and have kept up for ``stable_s``."""
        return [
            learner
            for learner, state in self._states.items()
            if state.has_applied and now - state.since >= stable_s
        ]

    def _keeps_up(self, learner: NodeId) -> bool:
        raft, settings = self._node.raft, self._node.settings
        lag = raft.log.last_index - raft.match_index(learner)
        near = lag <= settings.promote_lag_entries and raft.progress_state(learner) == "replicate"
        return near and raft.is_reachable(learner)


def _on_status(state: _Learner, status: NodeSummary | None, _error: KvnodeError | None) -> None:
    state.is_queried = False
    if status is not None:  # otherwise the next poll repeats the query
        state.has_applied = status.applied_index >= state.goal_index
