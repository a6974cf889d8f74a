"""The leader keeps the change history within its limits.

Every node records changes as it applies them. The leader alone decides, from its own settings, what to
trim, what to retain beyond the window, and whether to record at all, and replicates that decision
(``TrimHistory``). All nodes therefore have the same history, and a change feed can resume on any node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.raft.types import Role
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.intake import Intake
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.history import TrimHistory
from kvnode.store.encoding.retention import read_retention
from kvnode.store.engine import Engine
from kvnode.store.results import Result
from kvnode.store.retention_policy import RetentionPolicy, Share, needs_eviction
from kvnode.store.revisions import oldest_changes, trim_bound

TRIM_AT_MOST = 1000
"""Maximum number of changes trimmed per entry, so that the entry is quick to apply."""

SLACK_SHIFT = 4
"""The history may exceed its limits by 1/16 before it is trimmed, so that there are fewer, larger trims."""

_STEPS_PER_ITERATION: Final = 100


class HistoryTrimmer:
    """Proposes ``TrimHistory`` when the history exceeds its limits or its settings have changed."""

    def __init__(
        self, node: NodeContext, intake: Intake, has_passed: Callable[[float, float], bool]
    ) -> None:
        """``has_passed`` is that of ``WallClock``."""
        self._node = node
        self._intake = intake
        self._has_passed = has_passed
        self._policy = RetentionPolicy()
        self._is_busy = False
        """Whether a trim is being planned or is in flight."""
        self._checked: object = None
        """The state that last needed no trim. An idle leader does not examine it on every tick."""

    def trim_if_needed(self) -> None:
        """On the leader, propose a trim if one is needed. Called on every tick."""
        if not self._is_busy and self._may_trim() and self._state() != self._checked:
            self._is_busy = True
            self._continue(self._needed(), self._node.store.engine)

    def _state(self) -> object:
        node = self._node
        return node.store.meta, node.write_refusal, node.settings

    def _may_trim(self) -> bool:
        node = self._node
        return not node.stopped and node.raft.role is Role.LEADER and not node.raft.is_transferring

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
            self._intake.write(command, self._done)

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
        # On a nearly full volume, deletes must free their space, so the history is turned off.
        recording = bool(rows_max and bytes_max and not node.write_refusal)
        if not recording:
            rows_max = bytes_max = 0
        state = read_retention(store.engine.get)  # None below feature level 4
        share = Share.of_limits(rows_max, bytes_max) if settings.history_keep_s else Share(0, 0)
        # Retained changes above their share are evicted, and do not shorten the window.
        rows = meta.history_rows + (min(sum(state.rows), share.rows) if state else 0) - rows_max
        size = meta.history_bytes + (min(sum(state.sizes), share.size) if state else 0) - bytes_max
        is_over = rows > rows_max >> SLACK_SHIFT or size > bytes_max >> SLACK_SHIFT
        oldest = oldest_changes(store.engine, meta, rows, size, TRIM_AT_MOST) if is_over else []
        is_changed = meta.recording != recording or meta.history_limit != settings.history_bytes_max
        if not (oldest or is_changed or (state and needs_eviction(state, share))):
            self._checked = self._state()
            return None
        plan = None
        if state is not None:
            now = node.scheduler.time()
            plan = yield from self._policy.plan(
                store.engine, meta, state, oldest, share, now, self._is_old
            )
        return TrimHistory(trim_bound(oldest), recording, settings.history_bytes_max, plan)

    def _is_old(self, time_us: int) -> bool:
        keep_s = self._node.settings.history_keep_s
        return self._has_passed(time_us / 1e6 + keep_s, keep_s)
