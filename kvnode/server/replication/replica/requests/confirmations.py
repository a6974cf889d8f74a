"""Both ends of a request to confirm the leader, which linearizable reads and renewals need (RC-33, RC-61).

A follower sends its term with the request. With three voters, the leader and that follower are a quorum, so
the leader responds without a read round.
"""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Index, LogId, NodeId, Term
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod, tuple_of
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import READ_INDEX

READ_INDEX_IN_TERM: Final = PeerMethod(
    "read_index_in_term", Audience.MEMBERS, Term, tuple_of(Index, Term)
)


class Confirmations:
    """Requests confirmations while this node is a follower, and gives them while it is the leader."""

    def __init__(
        self,
        node: NodeContext,
        start_round: Callable[[Done[Index]], None],
        is_verified: Callable[[NodeId], bool],
    ) -> None:
        """Register the peer method.

        Args:
            node: This node.
            start_round: Calls back with the commit index once a read round has confirmed this leader.
            is_verified: Whether a peer is known to continue this node's history (RC-77).
        """
        self._node = node
        self._start_round = start_round
        self._is_verified = is_verified
        node.serve(READ_INDEX_IN_TERM, self.serve_read_index)

    def term_for(self, leader: NodeId) -> Term | None:
        """Return the term to send with a request, or None if the request must not have one.

        Another history may reuse this node's term, so an unverified leader gets none.
        """
        return self._node.raft.term if self._is_verified(leader) else None

    def request_read_index(self, leader: NodeId, done: Done[Index]) -> None:
        """Request a read index for the reads that have arrived so far."""
        node, term = self._node, self.term_for(leader)
        timeout_s = node.settings.read_index_timeout_s
        if term is None:
            node.peers.call(leader, READ_INDEX, None, timeout_s, done)
            return

        def on_response(entry: tuple[Index, Term] | None, error: KvnodeError | None) -> None:
            if entry is None:
                done(None, error)
                return
            node.raft.report_committed(LogId(entry[0], entry[1]))
            done(entry[0], None)

        node.peers.call(leader, READ_INDEX_IN_TERM, term, timeout_s, on_response)

    def serve_read_index(self, sender: Hello, term: Term, done: Done[tuple[Index, Term]]) -> None:
        """Respond with a read index and the term of its entry.

        The follower can then commit that entry without waiting for a heartbeat.
        """

        def confirmed(index: Index | None, error: KvnodeError | None) -> None:
            done(
                None if index is None else (index, self._node.raft.log.term_at(index) or Term(0)),
                error,
            )

        self.confirm(sender.node_id, term, confirmed)

    def confirm(self, requester: NodeId, term: Term | None, done: Done[Index]) -> None:
        """Call ``done`` with the commit index once a quorum has confirmed this leader, possibly immediately.

        ``term`` is the term that the request carried, if any.
        """
        raft = self._node.raft
        if term is not None and self._node.life.may_serve and raft.is_confirmed_by(requester, term):
            done(raft.log.commit_index, None)
        else:
            self._start_round(done)
