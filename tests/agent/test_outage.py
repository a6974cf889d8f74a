"""A node without a leader stays ready for stale reads only if the whole cluster lacks a quorum."""

from __future__ import annotations

from pathlib import Path

import pytest
from multidict import CIMultiDict

from kvnode.agent.tasks import outage
from kvnode.agent.tasks.background import background
from kvnode.config import Config
from kvnode.http.context import HttpContext, HttpSettings
from kvnode.http.operations import Request
from kvnode.http.routes.health import HealthRoutes
from kvnode.kubernetes import ApiServer
from tests.suites.deployment import api_server
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until


@pytest.mark.parametrize("own_statefulset", ["kv", "kv-read"])
async def test_survivor_is_ready_and_partitioned_node_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own_statefulset: str
) -> None:
    monkeypatch.setattr(outage, "INTERVAL_S", 0.01)
    replica = ObservedReplica()
    voters = tuple(replica.status().members[0]._replace(name=f"kv-{n}") for n in range(3))
    replica.report(leader_id=None, leader_lost_ms=60_000, members=voters)
    async with api_server.ApiServer(tmp_path) as server:
        server.statefulset("kv", 3)
        status = server.objects["statefulsets", "kv"]["status"]
        folder = server.account("kv", ("get", "statefulsets", "kv"))
        config = Config(
            kubernetes_api=server.url,
            kubernetes_credentials=str(folder),
            kubernetes_statefulset=own_statefulset,
        )
        monitor = outage.OutageMonitor(ApiServer(config), replica.status)
        routes = HealthRoutes(
            HttpContext(
                replica=replica,  # type: ignore[arg-type]
                settings=HttpSettings(),
                is_quorum_lost=lambda: monitor.is_quorum_lost,
            )
        )

        def probe(query: bytes) -> int:
            return routes.ready(Request("GET", b"/health/ready", query, CIMultiDict(), b"")).status

        async with background(monitor.run(), "outage monitor"):
            for ready, fault, expected in ((1, 0, 200), (2, 0, 503), (1, 0, 200), (1, 503, 503)):
                status["readyReplicas"], server.fault = ready, fault
                await until(lambda expected=expected: probe(b"stale") == expected)
                assert probe(b"") == 503
