"""The leader keeps the change history within its limits.

Every node records changes as it applies them. The leader alone decides, from its own settings, what to
trim, what to retain beyond the window, and whether to record at all, and replicates that decision
(``TrimHistory``). All nodes therefore have the same history, and a change feed can resume on any node.

While no voter has free space, a lower limit applies (``kvnode.server.replication.space.history_limit``).
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Role
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.encoding.retention import read_retention
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.retention.policy import RetentionPolicy
from kvnode.server.core.store.retention.share import Share
from kvnode.server.core.store.revisions import oldest_changes, trim_bound
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.space.history_limit import HistoryLimit

TRIM_AT_MOST = 1000
"""Maximum number of changes trimmed per entry, so that the entry is quick to apply."""

SLACK_SHIFT = 4
"""The history may exceed its limits by 1/16 before it is trimmed, so that there are fewer, larger trims."""

_STEPS_PER_ITERATION: Final = 100


class HistoryTrimmer:
    """Proposes ``TrimHistory`` when the history exceeds its limits or its settings have changed."""

    def __init__(
        self,
        node: NodeContext,
        intake: Intake,
        time: Callable[[], ClusterTime],
        may_find_successor: Callable[[], bool],
    ) -> None:
        """The callbacks are those of ``Timekeeper`` and ``UnfitLeaderMonitor``."""
        self._node = node
        self._intake = intake
        self._time = time
        self._may_find_successor = may_find_successor
        self._limit = HistoryLimit(node.volume.thresholds)
        self._reported_limit: int | None = None
        """The lowered limit that was last logged during this shortage."""
        self._policy = RetentionPolicy()
        self._is_busy = False
        """Whether a trim is being planned or is in flight."""
        self._checked: object = None
        """The state that last needed no trim. An idle leader does not examine it on every tick."""

    @property
    def problem(self) -> str:
        """A message for the operator if this shortage has shortened the history; otherwise empty."""
        if self._reported_limit is None:
            return ""
        return f"the history was trimmed to {self._reported_limit >> 10} KiB to free space"

    def note_space(self, free: int, swept_index: int) -> None:
        """Adjust the limit to a measurement of the volume; see ``HistoryLimit.update``."""
        node = self._node
        is_short = node.is_leader and node.rejects_new_data
        # A full leader cannot append a trim, and its limit would be outdated by the time it can.
        if not is_short or node.is_volume_full or self._may_find_successor():
            self._limit.lift()
            self._reported_limit = None
            return
        self._limit.update(
            free=free,
            history_bytes=self._size_bytes(),
            applied_index=node.store.applied_index,
            swept_index=swept_index,
        )

    def _size_bytes(self) -> int:
        store = self._node.store
        state = read_retention(store.engine.get)
        return store.meta.history_bytes + (sum(state.sizes) if state else 0)

    def trim_if_needed(self) -> None:
        """On the leader, propose a trim if one is needed. Called on every tick."""
        if not self._is_busy and self._may_trim() and self._state() != self._checked:
            self._is_busy = True
            self._continue(self._needed(), self._node.store.engine)

    def _state(self) -> object:
        node = self._node
        return node.store.meta, self._limit.bytes_max, node.settings

    def _may_trim(self) -> bool:
        node = self._node
        if node.stopped or node.is_volume_full or node.is_below_floor:
            return False
        return node.raft.role is Role.LEADER and not node.raft.is_transferring

    def _continue(self, planning: Steps[TrimHistory | None], engine: Engine) -> None:
        """Run a slice of the planning, unless leadership or the engine that it reads is gone."""
        node, command = self._node, None
        if self._may_trim() and node.store.engine is engine:
            try:
                for _ in range(_STEPS_PER_ITERATION):
                    next(planning)
            except StopIteration as end:
                command = end.value
            else:
                node.scheduler.call_soon(self._continue, planning, engine)
                return
        self._is_busy = command is not None
        if command is not None:
            self._intake.write(command, self._done, local_only=True)

    def _done(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._is_busy = False
        if result is not None:
            self.trim_if_needed()  # more may need trimming; after a failure, the next tick retries

    def _needed(self) -> Steps[TrimHistory | None]:
        node = self._node
        store, settings = node.store, node.settings
        meta, rows_max, bytes_max = (
            store.meta,
            settings.history_entries_max,
            settings.history_bytes_max,
        )
        lowered = self._limit.bytes_max
        excess = 0 if lowered is None else self._size_bytes() - lowered
        if excess > 0 and lowered != self._reported_limit:
            self._reported_limit = lowered
            node.trace("history_shortened", {"bytes": excess, "limit_bytes": lowered})
        recording = bool(rows_max and bytes_max and lowered != 0)
        if not recording:
            rows_max = bytes_max = 0
        state = read_retention(store.engine.get)
        assert state is not None, "every level from the floor on has it"
        share = Share.of_limits(rows_max, bytes_max) if settings.history_keep_s else Share(0, 0)
        # Retained changes above their share are evicted, and do not shorten the window.
        rows = meta.history_rows + min(sum(state.rows), share.rows) - rows_max
        size = meta.history_bytes + min(sum(state.sizes), share.size) - bytes_max
        is_over = rows > rows_max >> SLACK_SHIFT or size > bytes_max >> SLACK_SHIFT
        if lowered is not None and meta.history_bytes > lowered:
            # Retained changes are older than the window, so it shrinks only if evicting them is not enough.
            share = Share(0, 0)
            size = max(size, meta.history_bytes - lowered)
            is_over = True
        oldest = oldest_changes(store.engine, meta, rows, size, TRIM_AT_MOST) if is_over else []
        is_changed = meta.recording != recording or meta.history_limit != settings.history_bytes_max
        if not (
            oldest
            or is_changed
            or excess > 0
            or self._policy.needs_eviction(store.engine, state, share)
        ):
            self._checked = self._state()
            return None
        time, keep = self._time(), settings.history_keep_s * SECOND
        plan = yield from self._policy.plan(
            store.engine, state, oldest, share, lambda *change: time.age(*change) >= keep, excess
        )
        return TrimHistory(trim_bound(oldest), recording, settings.history_bytes_max, plan)
