"""Applies entries and snapshots to the store, and keeps the store and the log intact and small."""

from __future__ import annotations

from collections.abc import Callable

from kvnode.ports import (
    SnapshotStore,
    Worker,
)
from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import (
    SnapshotMeta,
)
from kvnode.replica.clocks.wall_clock import WallClock
from kvnode.replica.long_reads import LongReads
from kvnode.replica.node import NodeContext
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.digest_check import DigestChecker
from kvnode.replica.state.disk_space import DiskSpace
from kvnode.replica.state.fork_check import ForkCheck
from kvnode.replica.state.history import HistoryTrimmer
from kvnode.replica.state.housekeeping import Housekeeper
from kvnode.replica.state.restore_readiness import RestoreReadiness
from kvnode.replica.state.restoring import Restorer
from kvnode.replica.state.scrubber import Scrubber
from kvnode.replica.state.snapshot_receiver import SnapshotReceiver
from kvnode.replica.state.snapshot_sender import SnapshotSender
from kvnode.replica.state.snapshot_space import SnapshotSpace
from kvnode.replica.subsystems.membership import Members
from kvnode.replica.subsystems.requests import Requests
from kvnode.replica.subsystems.watchers import Watchers
from kvnode.store.engine import EngineFactory


class Storage:
    """The components of ``kvnode.replica.state``."""

    def __init__(
        self,
        node: NodeContext,
        watchers: Watchers,
        requests: Requests,
        members: Members,
        *,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        flusher: Worker,
        awaited: SnapshotMeta | None,
        wall_clock: WallClock,
        before_membership: Callable[[], None],
        applied: Callable[[bool], None],
        step_snapshot: Callable[[InstallSnapshot], None],
    ) -> None:
        """The callbacks are those of ``Applier`` and ``SnapshotReceiver``."""
        self._node = node
        restorer = self.restorer = Restorer(node, engines)
        applier = self.applier = Applier(
            node,
            requests.pending,
            restorer,
            is_watched=watchers.is_watched,
            before_membership=before_membership,
            applied=applied,
        )
        self.digest_checker = DigestChecker(node)
        self.forks = ForkCheck(node)
        self.scrubber = Scrubber(node, members.autopilot.query)
        self.long_reads = LongReads(node)
        self.sender = SnapshotSender(node, self.long_reads)
        space = self.snapshot_space = SnapshotSpace(
            node, applier, restorer, engines, snapshots, awaited, members.upgrade.mark
        )
        self.receiver = SnapshotReceiver(
            node,
            applier,
            restorer,
            space,
            engines,
            snapshots,
            step=step_snapshot,
            loaded=watchers.wake,
        )
        self.history = HistoryTrimmer(
            node, requests.intake, wall_clock.has_passed, members.unfit_leader.may_find_successor
        )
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
            wall_clock=wall_clock.local,
            has_passed=wall_clock.has_passed,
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
        if not self._node.write_refusal or not self.sender.is_sending_to_voter:
            return True
        receivers = filter(self.sender.is_sending_to, self._node.raft.membership.voters)
        return all(voter in self.disk_space.short_members for voter in receivers)

    def tick(self) -> None:
        """Verify new peers, apply deferred entries, and trim the history."""
        self.forks.poll()
        self.applier.apply_soon()
        self.history.trim_if_needed()

    def sweep(self) -> None:
        """End the snapshot of a deposed leader."""
        self.receiver.drop_outdated_stream()

    def maintain(self, now: float) -> None:
        """Compact the log, request a missing snapshot, and compare digests."""
        self.housekeeper.run(now)
        self.snapshot_space.request_snapshot()
        self.digest_checker.run(now)
