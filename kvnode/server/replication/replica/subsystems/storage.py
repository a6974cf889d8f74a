"""Applies entries and snapshots to the store, and keeps the store and the log intact and small."""

from collections.abc import Callable

from kvnode.server.core.raft.types import (
    SnapshotMeta,
)
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.engine import EngineFactory
from kvnode.server.replication.ports import (
    SnapshotStore,
    Worker,
)
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.digest_check import DigestChecker
from kvnode.server.replication.replica.state.disk_space import DiskSpace
from kvnode.server.replication.replica.state.history import HistoryTrimmer
from kvnode.server.replication.replica.state.history_expiry import HistoryExpirer
from kvnode.server.replication.replica.state.housekeeping import Housekeeper
from kvnode.server.replication.replica.state.restore_readiness import RestoreReadiness
from kvnode.server.replication.replica.state.scrubber import Scrubber
from kvnode.server.replication.replica.state.snapshot_receiver import SnapshotReceiver
from kvnode.server.replication.replica.state.snapshot_space import SnapshotSpace
from kvnode.server.replication.replica.subsystems.foundation import Foundation
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.replica.subsystems.requests import Requests
from kvnode.server.replication.replica.subsystems.watchers import Watchers


class Storage:
    """The components of ``kvnode.server.replication.replica.state``."""

    def __init__(
        self,
        node: NodeContext,
        watchers: Watchers,
        foundation: Foundation,
        requests: Requests,
        members: Members,
        *,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        flusher: Worker,
        awaited: SnapshotMeta | None,
        time: Callable[[], ClusterTime],
    ) -> None:
        self._node = node
        restorer = self.restorer = foundation.restorer
        applier = self.applier = foundation.applier
        self.digest_checker = DigestChecker(node)
        self.forks = foundation.forks
        self.scrubber = Scrubber(node, members.autopilot.query, members.admission.open_port_refusal)
        self.long_reads = foundation.long_reads
        self.sender = foundation.sender
        space = self.snapshot_space = SnapshotSpace(
            node, applier, restorer, engines, snapshots, awaited, members.upgrade.mark
        )
        self.receiver = SnapshotReceiver(
            node, applier, restorer, space, engines, snapshots, loaded=watchers.wake
        )
        self.history = HistoryTrimmer(
            node, requests.intake, time, members.unfit_leader.may_find_successor
        )
        self.history_expirer = HistoryExpirer(node, requests.intake, time)
        self.housekeeper = Housekeeper(node, requests.intake, applier, self.sender, flusher)
        self.restore_readiness = RestoreReadiness(node, requests.intake, restorer, self.housekeeper)
        self.disk_space = DiskSpace(
            node,
            self.sender,
            space,
            members.lag,
            self.housekeeper,
            self.history,
            on_measured=members.unfit_leader.note_space,
            is_borrowing=self._is_borrowing_space,
            time=time,
        )
        # Measure before ``start``, because peers may send entries as soon as the transport listens.
        self.disk_space.monitor.start()

    def _is_borrowing_space(self) -> bool:
        return self.housekeeper.purges.rows.is_running or self.long_reads.is_borrowing

    def start(self) -> None:
        """Finish the installation of a snapshot that a crash has interrupted."""
        if self._node.life.is_loading:
            self.receiver.discard_loaded()

    @property
    def may_step_down(self) -> bool:
        """False while a voter's snapshot may cause a shortage of space: a new leader would restart it.

        A voter that has fallen behind for lack of space is not worth rejecting writes for.
        """
        if not self._node.space_state.is_short or not self.sender.is_sending_to_voter:
            return True
        receivers = filter(self.sender.is_sending_to, self._node.raft.membership.voters)
        return all(voter in self.disk_space.short_members for voter in receivers)

    def abandon_work(self, _snapshot: SnapshotMeta) -> None:
        """Stop applying entries and preparing a restore, because a snapshot replaces their result."""
        self.applier.abandon()
        self.restorer.discard()

    def tick(self) -> None:
        """Verify new peers, apply deferred entries, and trim the history."""
        self.forks.poll()
        self.applier.apply_soon()
        self.history.trim_if_needed()

    def sweep(self) -> None:
        """End the snapshot of a deposed leader."""
        self.receiver.drop_outdated_stream()

    def maintain(self, now: float) -> None:
        """Compact the log, expire old values, request a missing snapshot, and compare digests."""
        self.housekeeper.run(now)
        self.history_expirer.run()
        self.snapshot_space.request_snapshot()
        self.digest_checker.run(now)
