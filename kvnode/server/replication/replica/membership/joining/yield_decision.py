"""Takes a node out of service for good, because another cluster has precedence over its own (RC-76).

The decision is stored in the node's identity, so it also holds after a restart while the other cluster is
unreachable. A server keeps its data, which may be the only copy of some writes. If the operator replaced its
cluster by a recovery, it exits. Otherwise it keeps running without a leader, so that it can report the
conflict and serve stale reads. A read replica quarantines its data and joins the other cluster.
``kvnode operator reinstate`` clears the decision.
"""

from typing import Annotated, Final

from kvnode.common.conditions import Severity, declare
from kvnode.common.net.cluster_ids import are_different, is_successor
from kvnode.errors import ClusterReplaced
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

_ClusterId = Annotated[str, lambda text: len(text) <= 512]
SUPERSEDED: Final = PeerMethod("superseded", Audience.MEMBERS, _ClusterId | None, bool)

_CLUSTER_YIELDED: Final = declare(
    "cluster_yielded",
    Severity.PROBLEM,
    meaning="The node has stopped serving in favor of a second cluster.",
    remedy="Delete no data yet. See Two clusters in docs/operations/disaster-recovery.md.",
    is_public=True,
    urgency=100,
)


class YieldDecision:
    """Records and enforces that this node's cluster has yielded to another one."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.problem = ""
        """A message for the operator once this node has yielded; otherwise empty."""
        self._is_replaced = False
        node.serve(SUPERSEDED, self.serve_superseded)
        node.conditions.watch(_CLUSTER_YIELDED, lambda: "" if self._is_replaced else self.problem)

    def start(self) -> None:
        """Enforce the decision of an earlier process."""
        record = self._node.identity.record
        if record.superseded_by:
            self.yield_to(record.superseded_by, record.superseded_at)

    def yield_to(self, winner: str, address: str = "") -> None:
        """Stop serving in favor of the cluster with the ID ``winner``. A leader notifies its members.

        ``address`` is where that cluster responded. ``kvnode operator reinstate`` looks for it there.
        """
        node = self._node
        if not node.life.may_vote:
            return
        if node.is_leader:
            self._notify_members(winner)
        self._is_replaced = is_successor(winner, node.cluster_id)
        if self._is_replaced:
            self.problem = f"kvnode operator recover has replaced this node's cluster with {winner}"
            node.trace("cluster_replaced", {"successor": winner})
        else:
            self.problem = f"this node has stopped serving in favor of a second cluster, {winner}"
            node.trace("cluster_superseded", {"cluster": winner})
        if node.is_read_replica:
            node.rejoin(self.problem)
            return

        def stored() -> None:
            if self._is_replaced:
                node.fail(ClusterReplaced(self.problem))

        node.suspend(self.problem)
        node.identity.supersede(winner, address, node.if_durable(stored))

    def _notify_members(self, winner: str) -> None:
        """Members that miss the message lack a quorum, or elect a leader that decides again."""
        node = self._node
        for member in node.raft.membership.nodes():
            if member != node.raft.id:
                timeout = node.settings.leader_wait_s
                node.peers.call(member, SUPERSEDED, winner, timeout, lambda *_: None)

    def serve_superseded(self, sender: Hello, winner: str | None, done: Done[bool]) -> None:
        """Handle ``superseded``: follow the decision of the current leader."""
        node = self._node
        is_from_leader = sender.node_id == node.raft.leader_id
        if winner and is_from_leader and are_different(winner, node.cluster_id):
            self.yield_to(winner)
        done(True, None)
