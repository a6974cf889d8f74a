"""Stops a node that was removed from its cluster (RC-47)."""

from functools import partial

from kvnode.errors import Removed
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.membership.joining.formation import Formation
from kvnode.server.replication.replica.membership.operation.lag import LagMonitor
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.space.quarantine_cleanup import CommittedEntry, write_receipt


class OwnRemoval:
    """Records that this node id is retired, so that the next start joins with a new one."""

    def __init__(
        self,
        node: NodeContext,
        formation: Formation,
        lag: LagMonitor,
    ) -> None:
        """Store the dependencies.

        ``formation`` decides whether an empty node may start over, and ``lag`` knows whether this node
        has ever been ready.
        """
        self._node = node
        self._formation = formation
        self._lag = lag
        self._leaves = 0

    def count_leave(self, change: int) -> None:
        """Add to the number of requests to leave that wait for the removal."""
        self._leaves += change

    def removed(self, cluster_id: str) -> None:
        """Handle a report that ``cluster_id`` has removed this node: persist the removal, then stop."""
        node = self._node
        if node.stopped or node.life.is_removed:
            return
        if not node.cluster_id and not self._formation.may_start_over(cluster_id):
            return
        log = node.raft.log
        committed = CommittedEntry(
            node.cluster_id or cluster_id, log.term_at(log.commit_index) or 0, log.commit_index
        )
        # If this fails, the copy is only kept for longer. The same worker writes the identity afterwards.
        receipt = partial(write_receipt, node.volume, node.raft.id, committed)
        node.worker.submit(receipt, lambda _value, _error: None)
        if node.life.name == "stopping" or self._leaves:
            node.life.handle(Trigger.BEGIN_LEAVE)
            node.identity.set_aside(node.if_durable(self._leave))
            return
        served = bool(self._lag.start_index)
        node.life.handle(Trigger.REMOVE, "the cluster removed this node")
        node.trace("removed_from_cluster", {"term": node.raft.term})
        node.identity.set_aside(node.if_durable(lambda: self._end(served)))

    def _leave(self) -> None:
        """Record a removal that this node has requested. The requester then continues."""
        node = self._node
        node.life.handle(Trigger.END_LEAVE, "this node left the cluster")
        node.trace("left_cluster", {"term": node.raft.term})

    def _end(self, served: bool) -> None:
        node = self._node
        node.life.handle(Trigger.DRAIN)
        node.fail_requests()
        text = "the cluster removed this node; its data is quarantined at the next start"
        node.fail(Removed(text, served=served))
