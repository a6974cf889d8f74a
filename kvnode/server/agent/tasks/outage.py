"""Tells a node without a leader whether the whole cluster lacks a quorum, or only this node is partitioned.

A partitioned pod must leave the client Service, because the others serve every request. Without a quorum, the
remaining pods must stay in it, or stale reads would fail too. Raft cannot distinguish the two cases, so a
leader that cannot reach a member renews a Kubernetes Lease, and a node without a leader watches it. A healthy
cluster sends no requests. The Lease grants nothing, and only its changes count, so the clocks need not agree.
"""

import asyncio
import math
from collections.abc import Callable

from kvnode.errors import ApiServerFailed
from kvnode.server.core.raft.types import Role
from kvnode.server.replication.kubernetes.api import ApiServer
from kvnode.server.replication.replica.facade import Status

INTERVAL_S = 2.0
"""The interval at which the node checks its state, and at which it renews or reads the Lease."""
LEASE_S = 15.0
"""How long a renewal proves that there is a leader. It outlasts a request that times out."""


class OutageMonitor:
    """Renews or watches the Lease of the voters' StatefulSet while a member lacks a leader."""

    def __init__(self, api: ApiServer, status: Callable[[], Status]) -> None:
        self._api = api
        self._status = status
        self._renewals: dict[str, str] = {}
        """The last ``renewTime`` of each Lease that was read during this outage."""
        self._renewed_at = -math.inf
        self.is_quorum_lost = False
        """Whether no pod is known to be the leader. False if the API server does not respond."""

    async def run(self) -> None:
        """Update the Lease and ``is_quorum_lost`` until cancelled."""
        while True:
            try:
                self.is_quorum_lost = await self._check(self._status())
            except ApiServerFailed:
                # A node that reaches neither its peers nor the API server is partitioned.
                self.is_quorum_lost = False
            await asyncio.sleep(INTERVAL_S)

    async def _check(self, status: Status) -> bool:
        if status.leader_id is not None or not status.catch_up_index:
            self._renewals, self._renewed_at = {}, -math.inf
            if status.role is Role.LEADER and not all(each.connected for each in status.members):
                await self._api.renew_lease()
            return False
        voters = [member.name for member in status.members if member.voter]
        # A read replica is in a StatefulSet of its own, so the voters' names identify theirs.
        statefulsets = sorted({name.rpartition("-")[0] for name in voters})
        return not await self._is_lease_renewed(statefulsets)

    async def _is_lease_renewed(self, names: list[str]) -> bool:
        now = asyncio.get_running_loop().time()
        for name in names:
            renewal = await self._api.lease_renewal(name)
            if self._renewals.get(name, renewal) != renewal:
                self._renewed_at = now
            self._renewals[name] = renewal
        return now - self._renewed_at < LEASE_S
