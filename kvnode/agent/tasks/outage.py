"""Tells a node without a leader whether the whole cluster lacks a quorum, or only this node is partitioned.

A partitioned pod must leave the client Service, because the others serve every request. Without a quorum, the
remaining pods must stay in it, or stale reads would fail too. Raft cannot distinguish the two cases, but the
StatefulSet's number of ready pods can.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from kvnode.errors import ApiServerFailed
from kvnode.kubernetes import ApiServer
from kvnode.replica.facade import Status

INTERVAL_S = 2.0
"""The interval at which the node checks for a leader. It sends a request only if it knows none."""


class OutageMonitor:
    """Polls the voters' StatefulSet while this node knows no leader."""

    def __init__(self, api: ApiServer, status: Callable[[], Status]) -> None:
        self._api = api
        self._status = status
        self.is_quorum_lost = False
        """Whether fewer pods are ready than a quorum requires. False if that is unknown."""

    async def run(self) -> None:
        """Update ``is_quorum_lost`` until cancelled."""
        while True:
            self.is_quorum_lost = await self._check()
            await asyncio.sleep(INTERVAL_S)

    async def _check(self) -> bool:
        status = self._status()
        if status.leader_id is not None or not status.catch_up_index:
            return False
        voters = [member.name for member in status.members if member.voter]
        # A read replica is in a StatefulSet of its own, so the voters' names identify theirs.
        statefulsets = {name.rpartition("-")[0] for name in voters}
        try:
            ready = sum([await self._api.ready_pods(name) for name in sorted(statefulsets)])
        except ApiServerFailed:
            return False  # a node that reaches neither its peers nor the API server is partitioned
        return ready <= len(voters) // 2
