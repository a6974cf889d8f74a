"""Requests to the leader, and leadership transfer."""

from typing import Final

from kvnode.errors import MembershipRefused, NotLeader, Reason, Timeout
from kvnode.server.core.raft.types import NodeId, Term
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod, Request, Response
from kvnode.server.replication.replica.node import NodeContext

TRANSFER: Final = PeerMethod("transfer", Audience.MEMBERS, NodeId | None, NodeId | None)


class Leadership:
    """Sends leader-only requests to the leader, with at most one hop, and transfers leadership."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.serve(TRANSFER, self.serve_transfer)

    def request(
        self, method: PeerMethod[Request, Response], payload: Request, done: Done[Response]
    ) -> None:
        """Send a request from a follower to the leader. Fails with ``NoLeader`` if none is known."""
        node = self._node
        leader = node.raft.leader_id
        if leader is None or leader == node.raft.id:
            node.scheduler.call_soon(done, None, node.no_leader_error())
            return
        node.peers.call(leader, method, payload, node.stall_timeout_s, done)

    def transfer(self, target: NodeId | None, done: Done[NodeId]) -> None:
        """Transfer leadership. On a follower, the request is forwarded to the leader."""
        if self._node.is_leader:
            self.transfer_here(target, done)
        else:
            self.request(TRANSFER, target or NodeId(""), done)

    def transfer_here(self, target: NodeId | None, done: Done[NodeId]) -> None:
        """Leader: transfer leadership, and call ``done`` with the new leader's id once it is known.

        Without a ``target``, the most up-to-date reachable voter is chosen.
        """
        node, raft = self._node, self._node.raft
        if not node.is_leader:
            node.scheduler.call_soon(done, None, NotLeader(raft.leader_id))
            return
        others = [n for n in sorted(raft.membership.voters & raft.reachable()) if n != raft.id]
        if target is None and others:
            target = max(others, key=raft.match_index)
        if target is None or target not in raft.membership.voters or target == raft.id:
            error = MembershipRefused(
                "there is no other voter to transfer leadership to", reason=Reason.NO_OTHER_VOTER
            )
            node.scheduler.call_soon(done, None, error)
            return
        if target not in others:  # the attempt would block writes for an election timeout (RC-80)
            error = MembershipRefused(f"cannot transfer leadership: {target} is unreachable")
            node.scheduler.call_soon(done, None, error)
            return
        raft.transfer_leadership(target)
        deadline = node.scheduler.time() + node.stall_timeout_s
        self._await_successor(raft.term, deadline, done)
        node.wake()

    def serve_transfer(self, _sender: Hello, target: NodeId | None, done: Done[NodeId]) -> None:
        """Handle a member's transfer request. An empty target means the best voter."""
        self.transfer_here(target or None, done)

    def _await_successor(self, term: Term, deadline: float, done: Done[NodeId]) -> None:
        node, raft = self._node, self._node.raft
        if raft.term > term and raft.leader_id is not None:
            done(raft.leader_id, None)
        elif node.stopped or (node.is_leader and raft.term == term and not raft.is_transferring):
            done(None, Timeout("leadership transfer timed out", took_effect="no"))
        elif node.scheduler.time() >= deadline:
            # This node may be partitioned from a successor that has already taken over.
            done(None, Timeout("timed out waiting for the new leader", took_effect="unknown"))
        else:
            pause = node.settings.tick_s
            node.scheduler.call_later(pause, self._await_successor, term, deadline, done)
