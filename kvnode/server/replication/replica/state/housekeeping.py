"""Periodic cleanup: log compaction, old tombstones and idempotency keys, and abandoned restores."""

from collections import deque
from collections.abc import Callable

from kvnode.errors import KvnodeError, MustStop
from kvnode.server.core.raft.types import Index, Role
from kvnode.server.core.store.commands.idempotency import ReapIdempotencyKeys
from kvnode.server.core.store.commands.kv import ReapTombstones
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreRecord
from kvnode.server.replication.ports import LogBase, Worker
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.purges import PurgeCleaner
from kvnode.server.replication.replica.state.snapshot_sender import SnapshotSender

REAP_AT_MOST = 1000
"""Maximum number of tombstones or idempotency keys reaped per entry, so that it is quick to apply."""

HOLD_FACTOR = 4
"""A snapshot stream delays compaction only until the log reaches this multiple of its limits, because
the retained log is kept in memory (RC-39, RC-67).
"""
ENTRY_OVERHEAD = 160
"""The bytes of memory that an entry of the log uses in addition to its data."""
_SHORT_LOG_DIVISOR = 4
"""While a restore waits for disk space, the log's size limit is divided by this. The log holds a second copy
of the latest pieces, and would not be compacted before more of them arrive.
"""


class _Reaper:
    """Decides when rows of one type are old enough to be reaped, by this leader's clock."""

    def __init__(
        self,
        age_s: float,
        interval_s: float,
        command: type[ReapTombstones | ReapIdempotencyKeys],
    ) -> None:
        """About every ``interval_s``, produce a ``command`` that reaps rows older than ``age_s``."""
        self._age_s = age_s
        self._interval_s = interval_s
        self._command = command
        self._marks: deque[tuple[float, int]] = deque()
        """Samples of (time, applied index), oldest first."""

    def clear(self) -> None:
        """Discard the samples, so that all rows count as new."""
        self._marks.clear()

    def due(
        self, now: float, applied: int, find_bound: Callable[[int, int], int]
    ) -> ReapTombstones | ReapIdempotencyKeys | None:
        """Return the command to propose, or None if no row is old enough.

        ``find_bound(index, count)`` returns an index, up to ``index``, that covers at most ``count``
        rows.
        """
        marks = self._marks
        if not marks or now - marks[-1][0] >= self._interval_s:
            marks.append((now, applied))
        old = 0
        while marks and now - marks[0][0] >= self._age_s:
            old = marks.popleft()[1]
        bound = find_bound(old, REAP_AT_MOST) if old else 0
        if 0 < bound < old:
            marks.appendleft((now - self._age_s, old))  # more rows remain for the next round
        return self._command(bound) if bound else None


class Housekeeper:
    """Runs the periodic cleanup of one node's log and store."""

    def __init__(
        self,
        node: NodeContext,
        intake: Intake,
        applier: Applier,
        sender: SnapshotSender,
        flusher: Worker,
    ) -> None:
        """``flusher`` runs only the jobs that log compaction waits for, so that no long job delays it."""
        self._flusher = flusher
        self._node = node
        self._intake = intake
        self._applier = applier
        self._sender = sender
        self._flushing = False
        self.purges = PurgeCleaner(node, flusher)
        settings = node.settings
        self._tombstones = _Reaper(
            settings.tombstone_age_s, settings.tombstone_interval_s, ReapTombstones
        )
        window_s = settings.idempotency_window_s
        self._idempotency_keys = _Reaper(window_s, window_s / 20, ReapIdempotencyKeys)
        self._staging: tuple[float, RestoreRecord] | None = None
        """When the progress of the staged restore last changed, and that progress."""

    def run(self, now: float) -> None:
        """Run one round of cleanup. Called about once a second."""
        self.compact_log(now)
        self._review_bursts()
        if self._node.raft.role is Role.LEADER:
            store = self._node.store
            applied = store.data_index
            for command in (
                self._tombstones.due(now, applied, store.reap_bound),
                self._idempotency_keys.due(now, applied, store.idempotency_bound),
            ):
                if command is not None:
                    self._intake.write(command, lambda _result, _error: None)
            self._drop_staging(now)
        else:
            self._tombstones.clear()
            self._idempotency_keys.clear()
            self._staging = None

    def _review_bursts(self) -> None:
        node = self._node

        def ended(_value: None, error: KvnodeError | None) -> None:
            if error is not None:
                node.fail_job(error, "the state could not be flushed")

        # Until the floor is reached, a release that cannot purge blob files may take the volume back.
        if job := node.store.engine.review_bursts(is_allowed=not node.is_below_floor):
            node.worker.submit(job, ended)

    def is_overloaded(self) -> bool:
        """Whether the apply backlog is too large for further proposals."""
        return self._applier.is_busy and self._is_crowded(self._node.store.applied_index)

    def _is_crowded(self, after: int) -> bool:
        """Whether the log's size, or its entries after an index, exceed ``HOLD_FACTOR`` times the limit."""
        log, settings = self._node.raft.log, self._node.settings
        return (
            log.last_index - after > HOLD_FACTOR * settings.log_entries_max
            or log.bytes > HOLD_FACTOR * settings.log_bytes_max
        )

    def _may_hold(self) -> bool:
        """Whether the log may keep the entries that the receiver of a snapshot needs next.

        Without them it needs another snapshot. So short entries may use as much memory as long ones.
        """
        node, log = self._node, self._node.raft.log
        if not self._is_crowded(log.base.index):
            return True
        memory = log.bytes + ENTRY_OVERHEAD * (log.last_index - log.base.index)
        return memory <= HOLD_FACTOR * node.settings.log_bytes_max and not node.space_state.is_short

    def _oversized_part(self) -> int:
        """Return the last index of the older half of an oversized log, or 0."""
        node = self._node
        log, settings = node.raft.log, node.settings
        count = log.last_index - log.base.index
        bytes_max = settings.log_bytes_max
        if node.restore_lacks_space:
            bytes_max //= _SHORT_LOG_DIVISOR
        elif node.space_state.is_short:  # on a small volume, the log alone can keep writes rejected
            bytes_max = min(bytes_max, node.volume.thresholds.short_log)
        if count <= settings.log_entries_max and log.bytes <= bytes_max:
            return 0
        return min(node.store.applied_index, log.base.index + max(1, count // 2))

    def compact_log(self, now: float) -> None:
        """Compact a log that is oversized or holds a purge, after flushing the store (RC-10, RC-39)."""
        node, log = self._node, self._node.raft.log
        if self._flushing or not self._node.life.may_apply:
            return
        if node.identity.record.level < node.store.level():
            return  # an older version must find either the level's marker or its entry
        target = Index(max(self.purges.advance(now), self._oversized_part()))
        hold = self._sender.hold_index(now)
        if hold is not None and self._may_hold():
            target = min(target, hold)
        if target <= log.base.index:
            return
        self._flushing = True
        engine = node.store.engine

        def flushed(_value: None, error: KvnodeError | None) -> None:
            self._flushing = False
            if engine is not node.store.engine:
                return  # it may have been closed before the flush
            if isinstance(error, MustStop):
                node.fail(error)
            elif error is None and self._node.life.may_apply:
                self._drop(target)

        self._flusher.submit(engine.flush, flushed)

    def _drop(self, target: Index) -> None:
        node = self._node
        # A full volume may have no space for the record of a purge until the log is compacted.
        purge = self.purges.retained_from
        if purge is not None and not node.is_volume_full:
            target = min(target, Index(purge - 1))
        if target <= node.raft.log.base.index:
            return
        base, membership = node.raft.compact(target)
        node.journal.compact(LogBase(base, membership), node.journal_done)
        node.trace("log_compacted", {"term": node.raft.term, "index": base.index})

    def _drop_staging(self, now: float) -> None:
        """Propose to drop a staged restore that makes no progress, because its client is gone."""
        node = self._node
        staging = node.store.staging()
        if staging is None:
            self._staging = None
        elif self._staging is None or self._staging[1] != staging:
            self._staging = (now, staging)
        elif now - self._staging[0] >= node.settings.restore_idle_s:
            node.trace(
                "restore_given_up", {"restore": staging.restore_id, "pieces": staging.number}
            )
            self._staging = (now, staging)
            self._intake.write(RestoreDrop(staging.restore_id), lambda _result, _error: None)
