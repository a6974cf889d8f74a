"""The leader erases the values that were replaced or deleted more than ``history_keep_s`` ago."""

from collections.abc import Callable

from kvnode.errors import KvnodeError
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.purge import ExpireValues, SweepFiles
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.retention.expiry import ExpiryPolicy
from kvnode.server.core.store.retention.sweeps import due_sweep
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake


class HistoryExpirer:
    """Proposes ``ExpireValues`` if there is a value to erase, and then ``SweepFiles``."""

    def __init__(self, node: NodeContext, intake: Intake, time: Callable[[], ClusterTime]) -> None:
        self._node = node
        self._intake = intake
        self._time = time
        self._policy = ExpiryPolicy(0)
        self._is_busy = False
        """Whether a pass is scheduled, or its entry is in flight."""

    def run(self) -> None:
        """On the leader, start a pass. Called about once a second."""
        if not self._is_busy:
            self._pass()

    def _pass(self) -> None:
        node, keep_s = self._node, self._node.settings.history_keep_s
        self._is_busy = False
        if not keep_s or node.stopped or node.is_volume_full or not node.is_leader:
            return
        if self._policy.keep_s != keep_s:
            self._policy = ExpiryPolicy(keep_s)
        time = self._time()
        command: ExpireValues | SweepFiles | None
        command, self._is_busy = self._policy.next_pass(node.store.past(), time)
        if not self._is_busy and (command := due_sweep(node.store, time, keep_s)):
            self._is_busy = True
        if command is not None:
            self._intake.write(command, self._done, local_only=True)
        elif self._is_busy:
            node.scheduler.call_soon(self._pass)

    def _done(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._is_busy = False
        if result is not None:  # after a failure, the next ``run`` retries
            self._pass()
