"""The Raft loop's interface to the store and its volume."""

from collections.abc import Sequence

from kvnode.server.core.raft.messages import InstallSnapshot
from kvnode.server.core.raft.types import (
    Entry,
)
from kvnode.server.replication.replica.requests.precomputer import Precomputer
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.snapshot_sender import SnapshotSender
from kvnode.server.replication.space.monitor import DiskSpaceMonitor


class StateMachine:
    """Applies committed entries and sends snapshots. Long work is spread over several cycles."""

    def __init__(
        self,
        applier: Applier,
        precomputer: Precomputer,
        sender: SnapshotSender,
        space: DiskSpaceMonitor,
    ) -> None:
        self._applier = applier
        self._precomputer = precomputer
        self._sender = sender
        self._space = space

    @property
    def wants_entries(self) -> bool:
        """Whether committed entries can be applied now, and should not be deferred."""
        return self._applier.wants_entries

    def apply(self, committed: Sequence[Entry]) -> None:
        """Apply entries for one time budget, and leave the rest to ``resume``."""
        self._applier.apply(committed)

    def resume(self) -> None:
        """Continue applying the entries of an earlier cycle."""
        self._applier.resume()

    def precompute(self) -> None:
        """Work on an announced large command, unless entries are being applied."""
        self._precomputer.resume()

    def send_snapshot(self, message: InstallSnapshot) -> None:
        """Stream the store to the follower that the core has named."""
        self._sender.start(message)

    def note_saved(self, entries: Sequence[Entry]) -> None:
        """Account for the disk space of newly saved entries."""
        self._space.note_logged(sum(len(entry.data) for entry in entries))
