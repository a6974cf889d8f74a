"""The events that a node's components announce without knowing who listens.

Listeners run synchronously, in the order of their list. ``Replica._subscribe`` fills the lists, so the order
of effects can be read in one place. Only ``Replica.watch_members`` appends to them.
"""

from collections.abc import Callable

from kvnode.server.core.raft.messages import InstallSnapshot
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.core.store.admin_log import AdminChange
from kvnode.server.core.store.commands.base import Command


class NodeEvents:
    """The listeners of each event."""

    def __init__(self) -> None:
        self.cycle_due: list[Callable[[], None]] = []
        """The event loop has reached the cycle that ``NodeContext.wake`` scheduled."""
        self.leader_changed: list[Callable[[NodeId | None], None]] = []
        """A cycle has changed the leader, the term or this node's role. The argument is the leader."""
        self.membership_changed: list[Callable[[], None]] = []
        """The log's latest membership has changed, also by truncation. It may be uncommitted."""
        self.peer_changed: list[Callable[[], None]] = []
        """The address book has recorded a ``Hello`` that differs from that peer's previous one."""
        self.snapshot_received: list[Callable[[InstallSnapshot], None]] = []
        """A snapshot is complete and durable. The core accepts or ignores it during this event."""
        self.snapshot_accepted: list[Callable[[SnapshotMeta], None]] = []
        """The core has replaced its log with a snapshot. The store still has the old state."""
        self.check_update_appended: list[Callable[[Command, int], None]] = []
        """This leader has appended a command, given without its wrappers, that may change a health check.
        The second argument is its log index.
        """
        self.member_removal_appended: list[Callable[[AdminChange], None]] = []
        """This leader has appended a membership that lacks a member."""
        self.applying_membership: list[Callable[[], None]] = []
        """A batch that contains a membership entry is about to be applied."""
        self.applied: list[Callable[[bool], None]] = []
        """A batch has been applied. The argument is whether it contained a membership entry."""
        self.service_ended: list[Callable[[], None]] = []
        """The node has stopped or was removed, so pending requests must fail. This may happen twice."""
