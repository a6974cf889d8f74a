"""Builds the components that several subsystems use, and that need none of them but the watchers."""

from collections.abc import Callable

from kvnode.server.core.store.engine import EngineFactory
from kvnode.server.replication.replica.long_reads import LongReads
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import PendingRequests
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.fork_check import ForkCheck
from kvnode.server.replication.replica.state.restoring import Restorer
from kvnode.server.replication.replica.state.snapshot_sender import SnapshotSender
from kvnode.server.replication.replica.subsystems.watchers import Watchers
from kvnode.server.replication.replica.wall_clock import WallClock


class Foundation:
    """Built first, so that no subsystem has to refer to a later one."""

    def __init__(
        self,
        node: NodeContext,
        watchers: Watchers,
        book: AddressBook,
        engines: EngineFactory,
        local_time: Callable[[], float],
    ) -> None:
        """``local_time`` returns the machine's Unix time."""
        settings = node.settings
        self.book = book
        self.wall_clock = WallClock(node, local_time)
        self.forks = ForkCheck(node)
        self.pending = PendingRequests(
            settings.waiting_requests_max,
            settings.waiting_bytes_max,
            long_bytes=settings.long_write_bytes,
            callback_failed=lambda error: node.trace("completion_failed", {"error": repr(error)}),
        )
        self.restorer = Restorer(node, engines)
        self.applier = Applier(node, self.pending, self.restorer, is_watched=watchers.is_watched)
        self.long_reads = LongReads(node)
        self.sender = SnapshotSender(node, self.long_reads)
