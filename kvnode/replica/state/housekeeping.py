"""Housekeeping: flushing the store, compacting the log, reaping tombstones, trimming history,
forgetting idempotency keys.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from kvnode.errors import KvnodeError, MustStop
from kvnode.ports import LogBase
from kvnode.raft.types import Index, Role
from kvnode.replica.node import Node
from kvnode.replica.requests.intake import Intake
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.snapshots import SnapshotSender
from kvnode.store.commands.idempotency import ReapIdempotencyKeys
from kvnode.store.commands.kv import ReapTombstones
from kvnode.store.commands.restore import Note, RestoreDrop

REAP_AT_MOST = 1000
"""Tombstones, or idempotency keys, forgotten by one entry, so that applying it stays short."""

HOLD_FACTOR = 4
"""A stream to a follower holds compaction back only while the log is below so many times its bounds:
what is retained is in memory (RC-39, RC-67)."""


class _Reaper:
    """Has one kind of rows forgotten once they are old, by this leader's own clock."""

    def __init__(
        self,
        age_s: float,
        interval_s: float,
        command: type[ReapTombstones | ReapIdempotencyKeys],
    ) -> None:
        """``command`` forgets rows that are older than ``age_s``; about every ``interval_s`` some are."""
        self._age_s = age_s
        self._interval_s = interval_s
        self._command = command
        self._marks: deque[tuple[float, int]] = deque()
        """Which index was applied at which time."""

    def clear(self) -> None:
        """Nothing is known to be old."""
        self._marks.clear()

    def due(
        self, now: float, applied: int, find_bound: Callable[[int, int], int]
    ) -> ReapTombstones | ReapIdempotencyKeys | None:
        """Return what to propose, if anything is old enough.

        ``find_bound`` says up to which index there are so many rows at most.
        """
        marks = self._marks
        if not marks or now - marks[-1][0] >= self._interval_s:
            marks.append((now, applied))
        old = 0
        while marks and now - marks[0][0] >= self._age_s:
            old = marks.popleft()[1]
        bound = find_bound(old, REAP_AT_MOST) if old else 0
        if 0 < bound < old:
            marks.appendleft((now - self._age_s, old))  # there is more
        return self._command(bound) if bound else None


class Upkeep:
    """Looks after one node's log and store; called about once a second."""

    def __init__(
        self, node: Node, intake: Intake, applier: Applier, sender: SnapshotSender
    ) -> None:
        """Start with nothing known to be flushed but what the log's base proves."""
        self._node = node
        self._intake = intake
        self._applier = applier
        self._sender = sender
        self._flushing = False
        settings = node.settings
        self._tombstones = _Reaper(
            settings.tombstone_age_s, settings.tombstone_interval_s, ReapTombstones
        )
        window_s = settings.idempotency_window_s
        self._idempotency_keys = _Reaper(window_s, window_s / 20, ReapIdempotencyKeys)
        self._staging: tuple[float, Note] | None = None
        """What is staged for a restore, and since when it is the same."""

    def run(self, now: float) -> None:
        """One round."""
        self._compact(now)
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

    def is_overloaded(self) -> bool:
        """Whether so much waits to be applied that no more may be proposed."""
        return self._applier.is_busy and self.log_is_crowded

    @property
    def log_is_crowded(self) -> bool:
        """Whether far more of the log is retained than there should be."""
        log, settings = self._node.raft.log, self._node.settings
        return (
            log.last_index - log.base.index > HOLD_FACTOR * settings.log_entries_max
            or log.bytes > HOLD_FACTOR * settings.log_bytes_max
        )

    def _compact(self, now: float) -> None:
        """Drop the older half of an outgrown log, after the store has flushed that far (RC-10, RC-39)."""
        node = self._node
        log, settings = node.raft.log, node.settings
        count = log.last_index - log.base.index
        if count <= settings.log_entries_max and log.bytes <= settings.log_bytes_max:
            return
        if self._flushing or self._applier.is_replacing_store:
            return
        applied = Index(node.store.applied_index)
        target = min(applied, Index(log.base.index + max(1, count // 2)))
        hold = self._sender.hold_index(now)
        if hold is not None and not self.log_is_crowded:
            target = min(target, hold)
        if target <= log.base.index:
            return
        self._flushing = True

        def flushed(_value: None, error: KvnodeError | None) -> None:
            self._flushing = False
            if isinstance(error, MustStop):
                node.fail(error)
            elif error is None and not self._applier.is_replacing_store:
                self._drop(target)

        node.worker.submit(node.store.engine.flush, flushed)

    def _drop(self, target: Index) -> None:
        node = self._node
        if target <= node.raft.log.base.index:
            return
        base, membership = node.raft.compact(target)
        node.journal.compact(LogBase(base, membership), node.journal_done)
        node.trace("log_compacted", {"term": node.raft.term, "index": base.index})

    def _drop_staging(self, now: float) -> None:
        """Propose to give up a restore that nobody goes on with: whoever began it is gone."""
        node = self._node
        note = node.store.staging()
        if note is None:
            self._staging = None
        elif self._staging is None or self._staging[1] != note:
            self._staging = (now, note)
        elif now - self._staging[0] >= node.settings.restore_idle_s:
            node.trace("restore_given_up", {"restore": note.restore_id, "pieces": note.number})
            self._staging = (now, note)
            self._intake.write(RestoreDrop(note.restore_id), lambda _result, _error: None)
