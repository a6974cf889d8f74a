"""The leader keeps the change history within its limits.

Every node records changes as it applies them. The leader alone decides, from its own settings, what to
trim and whether to record at all, and replicates that decision (``TrimHistory``). All nodes therefore
retain the same window, and a change feed can resume on any node.
"""

from __future__ import annotations

from kvnode.errors import KvnodeError
from kvnode.raft.types import Role
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.intake import Intake
from kvnode.store.commands.history import TrimHistory
from kvnode.store.results import Result

TRIM_AT_MOST = 1000
"""Maximum number of changes trimmed per entry, so that the entry is quick to apply."""

SLACK_SHIFT = 4
"""The history may exceed its limits by 1/16 before it is trimmed, so that there are fewer, larger trims."""


class HistoryTrimmer:
    """Proposes ``TrimHistory`` when the history exceeds its limits or its settings have changed."""

    def __init__(self, node: NodeContext, intake: Intake) -> None:
        self._node = node
        self._intake = intake
        self._proposed = False

    def trim_if_needed(self) -> None:
        """On the leader, propose a trim if one is needed. Called on every tick."""
        node = self._node
        if self._proposed or node.raft.role is not Role.LEADER or node.raft.is_transferring:
            return
        command = self._needed()
        if command is not None:
            self._proposed = True
            self._intake.write(command, self._done)

    def _done(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._proposed = False
        if result is not None:
            self.trim_if_needed()  # more may need trimming; after a failure, the next tick retries

    def _needed(self) -> TrimHistory | None:
        node = self._node
        meta, settings = node.store.meta, node.settings
        rows_max, bytes_max = settings.history_entries_max, settings.history_bytes_max
        # On a nearly full volume, deletes must free their space, so the history is turned off.
        recording = bool(rows_max and bytes_max and not node.write_refusal)
        if not recording:
            rows_max = bytes_max = 0
        bound = 0
        if meta.history_rows > rows_max + (
            rows_max >> SLACK_SHIFT
        ) or meta.history_bytes > bytes_max + (bytes_max >> SLACK_SHIFT):
            bound = node.store.trim_bound(
                meta.history_rows - rows_max, meta.history_bytes - bytes_max, TRIM_AT_MOST
            )
        if bound or meta.recording != recording or meta.history_limit != settings.history_bytes_max:
            return TrimHistory(bound, recording, settings.history_bytes_max)
        return None
