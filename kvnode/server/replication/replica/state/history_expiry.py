"""The leader erases the values that were replaced or deleted more than ``history_keep_s`` ago."""

from collections.abc import Callable

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.retention.expiry import ExpiryPolicy
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.replica.wall_clock import WallClock


class HistoryExpirer:
    """Proposes ``ExpireValues``, and only if there is a value to erase."""

    def __init__(
        self,
        node: NodeContext,
        intake: Intake,
        wall_clock: WallClock,
        has_caught_up: Callable[[], bool],
    ) -> None:
        """``has_caught_up`` returns whether this node has ever held the cluster's data."""
        self._node = node
        self._intake = intake
        self._wall_clock = wall_clock
        self._has_caught_up = has_caught_up
        self._policy: ExpiryPolicy | None = None
        self._is_busy = False
        """Whether a pass is scheduled, or its entry is in flight."""

    def run(self, now: float) -> None:
        """Note the current index, and on the leader start a pass. Called about once a second."""
        node = self._node
        keep_s = node.settings.history_keep_s
        if not keep_s or not self._is_current():
            return
        if self._policy is None or self._policy.keep_s != keep_s:
            self._policy = ExpiryPolicy(keep_s, self._wall_clock)
        self._policy.sightings.note(now, node.store.data_index)
        # Older values count from the entry that raises the level, so a pass before it would erase them early.
        if not self._is_busy and not node.is_below_floor:
            self._pass()

    def _is_current(self) -> bool:
        """Whether the store has an entry of the current term, so that it is not replaying old ones."""
        raft, applied = self._node.raft, Index(self._node.store.applied_index)
        is_in_log = raft.log.base.index <= applied <= raft.log.last_index
        return is_in_log and raft.log.term_at(applied) == raft.term and self._has_caught_up()

    def _pass(self) -> None:
        node, policy = self._node, self._policy
        self._is_busy = False
        if policy is None or node.stopped or node.is_volume_full or not node.is_leader:
            return
        command, self._is_busy = policy.next_pass(node.store.past())
        if command is not None:
            self._intake.write(command, self._done, local_only=True)
        elif self._is_busy:
            node.scheduler.call_soon(self._pass)

    def _done(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._is_busy = False
        if result is not None:  # after a failure, the next ``run`` retries
            self._pass()
