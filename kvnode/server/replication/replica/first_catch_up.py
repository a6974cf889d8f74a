"""Tracks whether a node has ever held the cluster's data (RC-35).

The store of a new node is empty, and then passes through states that the cluster left long ago. A client
would take either for the cluster's data, so stale reads and DNS must not see them. The first catch-up ends
when a linearizable read completes.

The identity file records the index of that moment. A flag would not be enough, because a power failure can
take the store back to an earlier index.
"""

from kvnode.errors import NoLeader, Reason, cannot_serve
from kvnode.server.replication.ports import NEVER_CAUGHT_UP
from kvnode.server.replication.replica.node import NodeContext


def no_data_error() -> NoLeader:
    """Return the error for a stale read on a node that has never caught up."""
    message = cannot_serve("this node has not received the cluster's data yet")
    return NoLeader(message, reason=Reason.AWAITING_DATA)


class FirstCatchUp:
    """Whether the store must still be hidden from stale reads."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        index = node.identity.record.first_catch_up_index
        self.is_pending = index == NEVER_CAUGHT_UP or node.store.applied_index < max(1, index)

    def finish(self, index: int) -> None:
        """Record that the store was current at ``index``."""
        node = self._node
        self.is_pending = False
        if node.identity.record.first_catch_up_index == NEVER_CAUGHT_UP:
            node.identity.record_first_catch_up(index, node.journal_done)
