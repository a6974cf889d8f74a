"""A node without a leader stays ready for stale reads only if the whole cluster lacks a quorum."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from multidict import CIMultiDict

from kvnode.server.agent.tasks import outage
from kvnode.server.agent.tasks.background import background
from kvnode.server.api.http.context import HttpContext, HttpSettings
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.routes.operations.probes import HealthRoutes
from kvnode.server.config import Config
from kvnode.server.core.raft.types import Role
from kvnode.server.replication.kubernetes import ApiServer
from tests.support.deployment import api_server
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

ROLE = [(verb, "leases", "kv") for verb in ("get", "create", "patch")]
NO_LEADER = {"leader_id": None, "leader_lost_ms": 60_000, "role": Role.FOLLOWER}


@pytest.fixture
async def server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[api_server.ApiServer]:
    monkeypatch.setattr(outage, "INTERVAL_S", 0.01)
    monkeypatch.setattr(outage, "LEASE_S", 0.2)
    async with api_server.ApiServer(tmp_path) as server:
        server.account("kv", *ROLE)
        yield server


class Pod:
    """A node of a cluster of three voters, with its monitor and its readiness probe."""

    def __init__(self, server: api_server.ApiServer, statefulset: str) -> None:
        self.replica = replica = ObservedReplica()
        self.checks = 0
        config = Config(
            kubernetes_api=server.url,
            kubernetes_credentials=str(server.folder / "kv"),
            kubernetes_statefulset=statefulset,
        )
        self.monitor = outage.OutageMonitor(ApiServer(config), self._status)
        self._routes = HealthRoutes(
            HttpContext(
                replica=replica,  # type: ignore[arg-type]
                settings=HttpSettings(),
                is_quorum_lost=lambda: self.monitor.is_quorum_lost,
            )
        )

    def _status(self) -> Any:
        self.checks += 1
        return self.replica.status()

    def probe(self, query: bytes = b"stale") -> int:
        request = Request("GET", b"/health/ready", query, CIMultiDict(), b"")
        return self._routes.ready(request).status


@asynccontextmanager
async def pod(
    server: api_server.ApiServer, statefulset: str = "kv", *, connected: int, **status: Any
) -> AsyncIterator[Pod]:
    node = Pod(server, statefulset)
    first = node.replica.status().members[0]
    voters = tuple(first._replace(name=f"kv-{n}", connected=n < connected) for n in range(3))
    node.replica.report(members=voters, **status)
    async with background(node.monitor.run(), "outage monitor"):
        yield node


@pytest.mark.parametrize("statefulset", ["kv", "kv-read"])
async def test_node_is_ready_unless_a_leader_exists_elsewhere(
    server: api_server.ApiServer, statefulset: str
) -> None:
    async with pod(server, statefulset, connected=1, **NO_LEADER) as node:
        await until(lambda: node.probe() == 200)
        assert node.probe(b"") == 503
        async with pod(server, connected=2, role=Role.LEADER):
            await until(lambda: node.probe() == 503)
        await until(lambda: node.probe() == 200)
        server.fault = 503
        await until(lambda: node.probe() == 503)


async def test_lease_of_an_earlier_outage_proves_no_leader(server: api_server.ApiServer) -> None:
    server.objects["leases", "kv"] = {"spec": {"renewTime": "2999-01-01T00:00:00.000000Z"}}
    async with pod(server, connected=1, **NO_LEADER) as node:
        await until(lambda: node.checks > 1)
        assert node.probe() == 200


async def test_healthy_cluster_sends_no_requests(server: api_server.ApiServer) -> None:
    async with (
        pod(server, connected=3, role=Role.LEADER) as leader,
        pod(server, connected=2, role=Role.FOLLOWER) as follower,
    ):
        await until(lambda: min(leader.checks, follower.checks) > 2)
    assert server.requests == []


async def test_node_is_unready_if_the_role_lacks_the_lease(server: api_server.ApiServer) -> None:
    server.account("kv", ("get", "statefulsets", "kv"))
    async with pod(server, connected=1, **NO_LEADER) as node:
        await until(lambda: node.checks > 1)
        assert node.probe() == 503
