"""Applies the disk-space policy (``space``) to this node after each measurement (RC-70)."""

import math
from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.common.scheduling.steps import Job
from kvnode.errors import KvnodeError
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.replication.replica.membership.operation.lag import LagMonitor
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import READ_INDEX
from kvnode.server.replication.replica.state.history import HistoryTrimmer
from kvnode.server.replication.replica.state.housekeeping import Housekeeper
from kvnode.server.replication.replica.state.shortage_reports import ShortageReporter, ShortMembers
from kvnode.server.replication.replica.state.snapshot_sender import SnapshotSender
from kvnode.server.replication.replica.state.snapshot_space import SnapshotSpace
from kvnode.server.replication.space.file_merger import FileMerger
from kvnode.server.replication.space.low_space import (
    FREE_SPACE,
    SPACE_LOW,
    SPACE_LOW_MESSAGE,
    is_space_low,
)
from kvnode.server.replication.space.monitor import DiskSpaceMonitor
from kvnode.server.replication.space.quarantine_cleanup import CommittedEntry, QuarantineCleaner
from kvnode.server.replication.space.reclaimer import Reclaimer, StoreUsage

_VOLUME_FULL: Final = "the volume is full: no log entries are accepted until space is freed"

_SPACE_SHORT: Final = declare(
    "space_short",
    Severity.PROBLEM,
    meaning="The node, or a quorum of its followers, lacks disk space.",
    remedy=FREE_SPACE,
    is_public=True,
    urgency=60,
)


class DiskSpace:
    """Runs the monitor and the cleanups, and publishes the monitor's verdict."""

    def __init__(
        self,
        node: NodeContext,
        sender: SnapshotSender,
        snapshot_space: SnapshotSpace,
        lag: LagMonitor,
        housekeeper: Housekeeper,
        history: HistoryTrimmer,
        *,
        on_measured: Callable[[], None],
        is_borrowing: Callable[[], bool],
        time: Callable[[], ClusterTime],
    ) -> None:
        """``on_measured`` is called once the node has published a new measurement.

        ``is_borrowing`` returns whether a purge or a long read uses space that it will give back.
        """
        self._node = node
        self._sender = sender
        self._snapshot_space = snapshot_space
        self._lag = lag
        self._housekeeper = housekeeper
        self._on_measured = on_measured
        self._history = history
        self._reporter = ShortageReporter(node)
        self.short_members = ShortMembers(node)
        self._is_blocked = False
        """Whether this node has no space for more data, or is still loading a snapshot because of that."""
        self._is_paused = False
        self._time = time
        self._confirmed: CommittedEntry | None = None
        """An entry that the leader has reported as committed before this node caught up."""
        self._is_querying = False
        volume = node.volume
        self._reclaimer = Reclaimer(
            volume,
            node.scheduler,
            node.trace,
            usage=self._usage,
            step=lambda after: node.store.engine.reclaim(after, volume.free_bytes()),
        )
        self._merger = FileMerger(volume, node.scheduler, node.trace, self._plan_file_merge)
        self._cleaner = QuarantineCleaner(volume, node.scheduler, node.trace, self._old_upto)
        self.monitor = DiskSpaceMonitor(
            volume,
            node.scheduler,
            node.trace,
            measured=self._measured,
            is_reclaiming=lambda: self._reclaimer.is_running or is_borrowing(),
            backlog_bytes=lambda: node.store.engine.backlog_bytes(),
            is_compacting=lambda: node.store.engine.is_compacting(),
        )
        node.conditions.watch(_SPACE_SHORT, lambda: self.problem)

    @property
    def problem(self) -> str:
        """A message for the operator while space is short; otherwise empty."""
        node = self._node
        shortage = self._snapshot_space.shortage
        if node.is_volume_full:
            problems = [_VOLUME_FULL, shortage]
        elif shortage or node.rejects_new_data:
            problems = [shortage or node.space_refusal]
        else:
            return ""
        return "; ".join(filter(None, (*problems, self._history.problem, self._cleaner.advice)))

    def report_low_space(self, volume_bytes: int) -> None:
        """Register ``SPACE_LOW`` for a volume of this size. It informs the operator and restricts nothing."""

        def describe() -> str:
            is_low = is_space_low(self.monitor.free, volume_bytes, is_short=bool(self.problem))
            return f"it has {SPACE_LOW_MESSAGE}" if is_low else ""

        self._node.conditions.watch(SPACE_LOW, describe)

    def _review_pause(self, free: int) -> None:
        """Report a shortage, and drop entries under strain if no quorum needs this node."""
        node = self._node
        monitor = self.monitor
        # A restore paces itself by the voters' space, and fails if one of them drops entries.
        is_strained = monitor.strain.is_strained and node.store.staging() is None
        is_reloading = node.life.is_loading or not node.life.has_data
        self._is_blocked = is_strained or monitor.is_full or (self._is_blocked and is_reloading)
        self._reporter.poll(is_short=self._is_blocked or bool(self._snapshot_space.shortage))
        should_pause = is_strained and self._reporter.is_excused
        if should_pause and not self._is_paused:
            node.trace("replication_paused", {"free_bytes": free})
        elif self._is_paused and not should_pause:
            node.trace("replication_resumed", {"free_bytes": free})
        self._is_paused = should_pause
        self._snapshot_space.note_pause(should_pause)

    def _measured(self, free: int) -> None:
        node, monitor = self._node, self.monitor
        if not node.stopped:
            self._review_pause(free)
        node.note_space(
            free, monitor.settled, monitor.state, is_full=monitor.is_full or self._is_paused
        )
        if node.stopped:
            return
        self._on_measured()
        self.short_members.review()
        if not self._reclaimer.is_running:
            self._history.note_space(free, self._reclaimer.swept_index)
        if node.space_state.is_short and not (node.is_leader or monitor.is_full):
            # Entries keep arriving, and would use up the reserve before the next round of housekeeping.
            self._housekeeper.compact_log(node.scheduler.time())
        self._reclaimer.poll(
            free,
            may_sweep=not self._sender.retains_files,
            is_peer_short=self.short_members.has_reports,
        )
        self._merger.poll(free)
        self._sender.give_way(self._reclaimer.is_urgent)
        if node.life.is_running:
            is_short = bool(
                node.volume.policy.must_delete_old_copies(free)
                or node.space_state.is_short
                or self._snapshot_space.shortage
            )
            self._cleaner.poll(self._committed(is_short), node.store.data_index, is_short=is_short)

    def _usage(self) -> StoreUsage | None:
        node, store = self._node, self._node.store
        if node.stopped or not self._node.life.may_apply:
            return None
        if store.staging() is not None and not node.restore_lacks_space:
            return None
        return StoreUsage(store.applied_index, store.count(), store.engine.size_bytes())

    def _plan_file_merge(self, usable: int) -> Job | None:
        if self._reclaimer.is_running or self._sender.retains_files or self._usage() is None:
            return None
        return self._node.store.engine.plan_file_merge(usable)

    def _committed(self, is_short: bool) -> CommittedEntry | None:
        """Return an entry that the cluster has committed, if this node has caught up or lacks space."""
        node, log = self._node, self._node.raft.log
        if node.raft.leader_id is None:
            return None
        if self._lag.start_index and node.life.has_data:
            return CommittedEntry(
                node.cluster_id, log.term_at(log.commit_index) or 0, log.commit_index
            )
        if not is_short or node.is_leader:
            return None
        # Neither a snapshot nor the leader's log may fit beside the old copy, so do not wait to catch up.
        if self._confirmed is None and not self._is_querying:
            self._is_querying = True
            timeout_s = node.settings.read_index_timeout_s
            done = partial(self._on_read_index, node.raft.term)
            node.peers.call(node.raft.leader_id, READ_INDEX, None, timeout_s, done)
        return self._confirmed

    def _on_read_index(self, term: int, index: int | None, _error: KvnodeError | None) -> None:
        """A leader returns a read index only after it has committed an entry of its own term."""
        self._is_querying = False
        if index is not None:
            self._confirmed = CommittedEntry(self._node.cluster_id, term, index)

    def _old_upto(self) -> float:
        """Return the index up to which old copies have expired."""
        keep_s = self._node.settings.old_data_keep_s
        return self._time().old_upto(keep_s * SECOND) if keep_s else math.inf
