"""Removes this node from its cluster at an operator's request (RC-80).

The node keeps serving until its removal is committed, and only then shuts down. A voter that stopped
without being removed would still count towards every quorum.
"""

from typing import Any, Final

from kvnode.errors import KvnodeError, MembershipRefused, NotNow, Timeout
from kvnode.server.core.raft.quorum import has_majority
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.membership.leaving.own_removal import OwnRemoval
from kvnode.server.replication.replica.membership.leaving.quorum_check import QuorumCheck
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from kvnode.server.replication.replica.node import NodeContext

RETRY_S: Final = 0.25


class LeaveRequest:
    """One request to leave. It is retried for a while, to outlast an election or another node's leave."""

    def __init__(
        self,
        node: NodeContext,
        manager: MembershipManager,
        quorum: QuorumCheck,
        removal: OwnRemoval,
        done: Done[bool],
    ) -> None:
        """``done`` receives whether the node was removed, and the caller must then shut it down.

        After an error the node keeps running. ``MembershipRefused`` means that nothing has changed,
        and ``Timeout`` that the removal may still be committed.
        """
        self._node = node
        self._manager = manager
        self._quorum = quorum
        self._removal = removal
        self._done = done
        wait_s = min(node.settings.leader_wait_s, node.settings.removal_timeout_s)
        self._deadline = node.scheduler.time() + wait_s
        self._obstacle = ""
        self._may_be_removed = False

    def start(self) -> None:
        """Begin to leave. ``done`` is called in a later event-loop iteration."""
        self._removal.count_leave(1)
        self._node.scheduler.call_soon(self._advance)

    def _advance(self) -> None:
        node = self._node
        if node.life.has_left or not node.cluster_id or self._is_last_voter():
            self._finish(None)
        elif node.stopped:
            self._finish(NotNow("this node has stopped", took_effect="unknown"))
        elif node.life.is_removed:
            node.scheduler.call_later(node.settings.tick_s, self._advance)
        elif self._obstacle and node.scheduler.time() >= self._deadline:
            self._give_up()
        elif missing := self._missing_voters():
            self._retry(f"the remaining voters have no majority without {', '.join(missing)}")
        else:
            self._manager.remove(node.raft.id, self._on_response)

    def _is_last_voter(self) -> bool:
        raft = self._node.raft
        committed = raft.log.membership_at(raft.log.commit_index)
        return raft.membership.voters == committed.voters == {raft.id}

    def _missing_voters(self) -> list[str]:
        """Return the names of the voters that are down or stopping, if the others need them.

        The leader's check is the authoritative one, but it counts a voter that is about to stop.
        """
        raft, staying = self._node.raft, self._quorum.staying()
        voters = raft.membership.voters
        others = voters - {raft.id}
        if raft.id not in voters or has_majority(others, staying):
            return []
        return sorted(m.name for m in raft.membership.members if m.node_id in others - staying)

    def _on_response(self, _leader: Any, error: KvnodeError | None) -> None:
        if error is None:
            self._removal.removed(self._node.cluster_id)
            self._advance()
        else:
            self._may_be_removed |= isinstance(error, NotNow) and error.took_effect != "no"
            self._retry(str(error))

    def _retry(self, obstacle: str) -> None:
        self._obstacle = obstacle
        self._node.scheduler.call_later(RETRY_S, self._advance)

    def _give_up(self) -> None:
        node = self._node
        node.trace("removal_not_reached", {"reason": self._obstacle})
        if node.raft.id in node.raft.membership.read_replicas:
            self._finish(None)  # no quorum needs it, and a leader removes it after its grace period
        elif self._may_be_removed:
            text = f"this node keeps running, but stops if its removal commits: {self._obstacle}"
            self._finish(Timeout(text, took_effect="unknown"))
        else:
            text = (
                f"this node cannot leave and keeps running: {self._obstacle}; "
                "start or remove the failed voters first"
            )
            self._finish(MembershipRefused(text))

    def _finish(self, error: KvnodeError | None) -> None:
        self._removal.count_leave(-1)
        self._done(self._node.life.has_left if error is None else None, error)
