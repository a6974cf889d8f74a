"""Receives the transport's events; implements ``kvnode.server.replication.ports.TransportHandler``."""

from collections.abc import Callable, Sequence
from typing import Any

from kvnode.errors import CommitConflict, KvnodeError, MustStop
from kvnode.server.core.raft.messages import AppendEntries, InstallSnapshot, Message
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.membership.joining.rollback import RollbackDetector
from kvnode.server.replication.replica.membership.leaving.own_removal import OwnRemoval
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.service import PeerService
from kvnode.server.replication.replica.state.fork_check import ForkCheck
from kvnode.server.replication.replica.state.snapshot_receiver import SnapshotReceiver
from kvnode.server.replication.replica.unavailable import stopping_error
from kvnode.server.replication.space.window import EntryWindow


class TransportListener:
    """Routes transport events to the node's components. A stopped node processes no new input."""

    def __init__(
        self,
        node: NodeContext,
        contact: LeaderContact,
        service: PeerService,
        receiver: SnapshotReceiver,
        removal: OwnRemoval,
        rollback: RollbackDetector,
        forks: ForkCheck,
        on_stepped: Callable[[], None],
        on_hello: Sequence[Callable[[Hello], None]],
    ) -> None:
        """``on_stepped`` is called after the core has received messages. The ``on_hello`` callbacks are
        called in order for each peer handshake.
        """
        self._node = node
        self._contact = contact
        self._service = service
        self._receiver = receiver
        self._forks = forks
        self._on_stepped = on_stepped
        self._on_hello = on_hello
        self._window = EntryWindow(self._unstored_bytes)
        self.is_removed = node.is_removed
        self.is_rolled_back = rollback.is_rolled_back
        self.is_witness = rollback.is_witness
        self.on_removed = removal.removed
        self.on_rolled_back = rollback.on_rejected_as_rolled_back
        self.on_snapshot_chunk = receiver.chunk
        self.on_snapshot_end = receiver.end

    def on_messages(self, sender: Hello, messages: Sequence[Message]) -> None:
        """Pass Raft messages from a peer of this cluster to the core."""
        node = self._node
        if not self._listens_to(sender):
            return
        if not self._forks.is_verified(sender.node_id):
            messages = self._forks.screen(messages)
        # The core receives a snapshot only once it is complete and durable, never from this message.
        # Without space (RC-70) or without a state (RC-79), entries are dropped as if lost in transit.
        drops_entries = node.is_volume_full or not node.life.has_data
        ignored = (InstallSnapshot, AppendEntries) if drops_entries else InstallSnapshot
        try:
            for message in messages:
                if isinstance(message, ignored):
                    continue
                if isinstance(message, AppendEntries) and message.entries:
                    self._append(message)
                else:
                    node.raft.step(message)
        except CommitConflict as conflict:
            self._forks.stop(str(conflict))
            return
        except MustStop as error:
            node.fail(error)
            return
        if sender.node_id == node.raft.leader_id:
            self._contact.heard()
        self._on_stepped()

    def _append(self, message: AppendEntries) -> None:
        """Pass on as many entries as the free space allows (RC-70). The leader sends the rest again.

        A node that catches up could otherwise fill its volume between two checks.
        """
        node = self._node
        entries = message.entries
        limit = node.volume.thresholds.unstored_log_at(node.free_bytes)
        count = self._window.admit([len(entry.data) for entry in entries], limit)
        if count == len(entries):
            node.raft.step(message)
        elif count:
            node.raft.step(message._replace(entries=entries[:count]))

    def _unstored_bytes(self) -> int:
        """Return the size of the entries that wait to be saved or applied.

        Entries that only wait for their commit do not count, because that may depend on later ones.
        """
        log = self._node.raft.log
        unapplied = log.bytes_after(log.applied_index)
        uncommitted = log.bytes_after(log.commit_index) - log.bytes_after(log.stable_index)
        return unapplied - max(0, uncommitted)

    def _listens_to(self, sender: Hello) -> bool:
        node = self._node
        if not node.life.may_vote or not node.cluster_id:
            return False
        return sender.node_id not in self._forks.forked

    def on_request(
        self,
        sender: Hello,
        method: str,
        payload: Any,
        reply: Callable[[Any], None],
        fail: Callable[[KvnodeError], None],
    ) -> None:
        """Handle a request from a peer."""
        if self._node.stopped:
            fail(stopping_error())
        else:
            self._service.handle(sender, method, payload, reply, fail)

    def on_peer_hello(self, sender: Hello) -> None:
        """Notify the components of a peer's handshake."""
        if not self._node.stopped:
            for on_hello in self._on_hello:
                on_hello(sender)
            self._node.wake()

    def on_unreachable(self, node_id: NodeId) -> None:
        """Report to the core that the connection to a member failed."""
        if not self._node.stopped:
            self._node.raft.report_unreachable(node_id)
            self._node.wake()

    def on_snapshot_begin(self, sender: Hello, term: int, meta: SnapshotMeta) -> bool:
        """Return whether to accept a snapshot stream from a peer."""
        if not self._listens_to(sender):
            return False
        return self._receiver.begin(sender, term, meta)
