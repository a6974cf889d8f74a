"""Health check fields that 0.1.0 does not support are rejected while a 0.1.0 node is a member."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support import released
from tests.support.processes import Cluster, Node, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

HTTP_CHECK = {"HTTP": "http://127.0.0.1:1/", "Interval": "1h"}


async def register(cluster: Cluster, node: Node, name: str, **members: Any) -> tuple[int, str]:
    url = f"{node.url}/v1/agent/check/register"
    async with cluster.session.put(url, json={"Name": name, **HTTP_CHECK, **members}) as response:
        return response.status, await response.text()


async def replace(cluster: Cluster, node: Node) -> None:
    assert node.stop() == 0, cluster.tails()
    node.environment = {}
    node.flags.append("--finalize-after-s=1")
    node.start()
    await cluster.ready()


async def test_check_thresholds_require_all_members_to_be_upgraded(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, environment=released.environment()) as cluster:
        await cluster.ready()
        old, *others = cluster.nodes
        for node in others:
            await replace(cluster, node)
        for node in others:  # each may be the leader or may forward to the old node
            status, text = await register(cluster, node, "many", FailuresBeforeCritical=3)
            assert status == 400, text
            assert "kvnode-0 runs kvnode 0.1.0" in text
            assert await register(cluster, node, "one", FailuresBeforeCritical=1) == (200, "")
        async with cluster.session.get(f"{old.url}/v1/health/state/any") as response:
            assert sum(check["CheckID"] == "one" for check in await response.json()) == len(others)
        await replace(cluster, old)

        async def is_accepted() -> bool:
            return (await register(cluster, old, "many", FailuresBeforeCritical=3))[0] == 200

        await cluster.until(is_accepted, "thresholds are accepted")
