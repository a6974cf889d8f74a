"""The leader labels its own pod."""

import asyncio
from pathlib import Path

import pytest

from kvnode.server.agent.tasks import leader_label
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.leader_label import LABEL, LeaderLabel
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import ApiServer
from tests.support.deployment import api_server
from tests.support.waiting import until


async def until_label_is(server: api_server.ApiServer, value: str) -> None:
    await until(lambda: server.labels("kvnode-0").get(LABEL) == value)


async def test_label_follows_leadership_and_is_cleared_at_shutdown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_label, "INTERVAL_S", 0.01)
    monkeypatch.setattr(leader_label, "RETRY_S", 0.01)
    leads = False
    async with api_server.ApiServer(tmp_path) as server:
        server.pod("kvnode-0")
        folder = server.account("kvnode", ("patch", "pods", "kvnode-0"))
        settings = Config(
            kubernetes_api=server.url, node_name="kvnode-0", kubernetes_credentials=str(folder)
        )
        label = LeaderLabel(ApiServer(settings), lambda: leads)
        async with background(label.run(), "leader label"):
            await until_label_is(server, "false")
            request_count = len(server.requests)
            await asyncio.sleep(0.1)
            assert len(server.requests) == request_count, "no request is sent while nothing changes"
            server.fault = 503
            leads = True
            await until(lambda: len(server.requests) >= request_count + 3)
            server.fault = 0
            await until_label_is(server, "true")
        assert server.labels("kvnode-0")[LABEL] == "false"
