"""Writes the results of probes to the catalog.

Only changes are written: a new status immediately, and a new output at most every few minutes. Stable
services therefore add nothing to the log. Until the local store has a result, it stays in ``LocalHealth``
and the write is retried.
"""

import asyncio
from math import inf
from typing import Final

from kvnode.common.scheduling.tasks import cancel_all, spawn
from kvnode.errors import KvnodeError
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.catalog.local_health import LocalHealth, probe_key
from kvnode.server.core.store.commands.catalog import UpdateCheck
from kvnode.server.core.store.commands.probe_report import ReportProbe
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import write_internal

OUTPUT_PAUSE_S: Final = 300.0
"""Minimum time between two writes of a new output with an unchanged status."""
WRITES_MAX: Final = 256
"""Concurrent writes, so that a mass failure does not fill the replica's request queue."""
RETRY_S: Final = 1.0
APPLY_POLL_S: Final = 0.05


class ResultRecorder:
    """Records the results of one node's checks, with at most one write in flight per check."""

    def __init__(self, replica: ReplicaFacade, node: str, local: LocalHealth) -> None:
        self._node = node
        self._replica = replica
        self._unsaved = local.unsaved
        self._changed_at: dict[str, float] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._writes = asyncio.Semaphore(WRITES_MAX)

    def record(self, check: Check, result: ProbeResult) -> None:
        """Record a result, unless the check has been removed or redefined."""
        stored = self._stored(check)
        if stored is None:
            return
        key, loop = probe_key(check), asyncio.get_running_loop()
        latest = self._unsaved.get(key, stored)
        is_recent = loop.time() - self._changed_at.get(key, -inf) < OUTPUT_PAUSE_S
        if latest.status == result.status and (is_recent or latest.output == result.output):
            return
        self._changed_at[key] = loop.time()
        self._unsaved[key] = stored._replace(status=result.status, output=result.output)
        if key not in self._tasks:
            self._tasks[key] = spawn(self._save(key), name="check result")

    def forget(self, key: str) -> None:
        """Drop the state of a check that was removed, redefined or assigned to another server."""
        self._changed_at.pop(key, None)
        self._unsaved.pop(key, None)

    async def close(self) -> None:
        """Abandon the unsaved results."""
        await cancel_all(self._tasks.values())

    def _stored(self, check: Check) -> Check | None:
        stored = self._replica.store.catalog().check(check.node, check.check_id)
        is_same = stored is not None and stored.is_local and stored.definition == check.definition
        return stored if is_same else None

    async def _save(self, key: str) -> None:
        try:
            while key in self._unsaved:
                try:
                    await self._write_latest(key)
                except KvnodeError:
                    await asyncio.sleep(RETRY_S)
        finally:
            del self._tasks[key]

    async def _write_latest(self, key: str) -> None:
        async with self._writes:
            check = self._unsaved.get(key)
            stored = None if check is None else self._stored(check)
            if check is None or stored is None:
                self._unsaved.pop(key, None)
                return
            result = await write_internal(self._replica, self._command(check, stored))
        while self._replica.store.data_index < result.index:
            # No other node can take over a node's own check, so its next result must not wait for a disk
            # that is full or hung. A report on one of the cluster's checks needs the check's new index.
            if check.node != CLUSTER_NODE and self._unsaved.get(key) is not check:
                return
            await asyncio.sleep(APPLY_POLL_S)
            if key not in self._unsaved:
                return
        if self._unsaved.get(key) is check:
            del self._unsaved[key]

    def _command(self, check: Check, stored: Check) -> ReportProbe | UpdateCheck:
        if check.node == CLUSTER_NODE:
            return ReportProbe(
                check.check_id, check.status, check.output, self._node, stored.modify_index
            )
        return UpdateCheck(check.node, check.check_id, check.type, check.status, check.output)
