"""Tracks the time of the last successful backup, and exports it as a metric."""

import time
from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.cluster import RecordBackup, read_backup_time
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import ReplicaFacade


class BackupTime(Collector):
    """The time of the last successful backup. It is replicated, so every node reports it, even after a
    restart.

    A backup must not depend on a write. If the time cannot be replicated (no leader or a full volume),
    only the node that served the backup reports it, until that node restarts.
    """

    def __init__(self, replica: ReplicaFacade) -> None:
        self._replica = replica
        self._unreplicated_ms = 0

    def record(self, done: Done[None] = lambda _value, _error: None) -> None:
        """Record that a backup succeeded now; call ``done`` when replication has succeeded or failed."""
        now_ms = self._unreplicated_ms = int(time.time() * 1000)

        def written(_result: object, error: KvnodeError | None) -> None:
            if error is None and self._unreplicated_ms == now_ms:
                self._unreplicated_ms = 0
            done(None, None)

        if self._replica.status().leader_id is None:
            done(None, None)
        else:
            self._replica.write_internal(RecordBackup(now_ms), written)

    def collect(self) -> Iterator[Metric]:
        """Yield the gauge."""
        time_ms = max(self._unreplicated_ms, read_backup_time(self._replica.store.engine.get))
        yield GaugeMetricFamily(
            "kvnode_backup_last_success_timestamp_seconds",
            "Unix time of the last successful snapshot save in the cluster; 0 if there was none.",
            value=time_ms / 1000,
        )
