"""Autopilot on real processes: dead servers are removed, and its configuration survives a crash."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, running_cluster

pytestmark = pytest.mark.integration

GRACE_S = 3
CONFIGURATION = "/v1/operator/autopilot/configuration"


async def get(cluster: Cluster, node: Node, path: str) -> tuple[int, Any]:
    async with cluster.session.get(node.url + path) as response:
        return response.status, await response.json(content_type=None)


async def set_cleanup(cluster: Cluster, node: Node, *, enabled: bool) -> None:
    body = {"CleanupDeadServers": enabled, "LastContactThreshold": "1s", "MaxTrailingLogs": 250}
    async with cluster.session.put(node.url + CONFIGURATION, json=body) as response:
        assert await response.text() == "true"


async def names(cluster: Cluster, node: Node) -> list[str]:
    return sorted(member["Node"] for member in await cluster.members(node))


@pytest.mark.gate
async def test_dead_server_is_removed_and_rejoins_as_a_new_member(tmp_path: Path) -> None:
    flags = [f"--dead-server-grace-s={GRACE_S}", *LONG_TIMEOUTS]
    async with running_cluster(tmp_path, 4, flags=flags) as cluster:
        await cluster.ready()
        observer = await cluster.leader()
        lost, second, _ = cluster.others(observer)
        rest = cluster.others(lost)
        await set_cleanup(cluster, observer, enabled=False)

        async def is_healthy() -> bool:
            return (await get(cluster, observer, "/v1/operator/autopilot/health"))[0] == 200

        await cluster.until(is_healthy, "all servers are healthy")
        await cluster.write(observer, "kept", "1")
        ids = {member["Node"]: member["ID"] for member in await cluster.members(observer)}

        lost.kill()

        async def is_unhealthy() -> bool:
            status, health = await get(cluster, observer, "/v1/operator/autopilot/health")
            return status == 429 and [s["Name"] for s in health["Servers"] if not s["Healthy"]] == [
                lost.name
            ]

        async def is_gone() -> bool:
            return await names(cluster, observer) == sorted(node.name for node in rest)

        await cluster.until(is_unhealthy, "the killed server is unhealthy")
        await set_cleanup(cluster, observer, enabled=True)
        await cluster.until(is_gone, "the killed server is removed")
        await cluster.until(is_healthy, "the remaining servers are healthy")

        # Autopilot does not shrink the cluster below three servers.
        second.kill()
        await cluster.until(
            lambda: _failed(cluster, observer, second.name), "a second server has failed"
        )
        assert len(await names(cluster, observer)) == 3
        second.start()

        lost.start()

        async def is_back() -> bool:
            members = {m["Node"]: m for m in await cluster.members(observer)}
            found = members.get(lost.name)
            return found is not None and found["Voter"] and found["ID"] != ids[lost.name]

        await cluster.until(is_back, "the removed server rejoins as a new member")
        await cluster.ready()
        assert await cluster.get(lost, "kept", "&stale") == "1"


async def _failed(cluster: Cluster, observer: Node, name: str) -> bool:
    _, state = await get(cluster, observer, "/v1/operator/autopilot/state")
    servers = {server["Name"]: server for server in state["Servers"].values()}
    return servers[name]["NodeStatus"] == "failed"


@pytest.mark.gate
async def test_configuration_and_events_survive_killing_all_nodes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        node = cluster.nodes[0]
        body = '{"CleanupDeadServers":false,"LastContactThreshold":"1s","MaxTrailingLogs":9}'
        async with cluster.session.put(node.url + CONFIGURATION, data=body) as response:
            assert await response.text() == "true"
        async with cluster.session.put(f"{node.url}/v1/event/fire/deploy", data="v2") as response:
            fired = (await response.json())["ID"]
        before = (await get(cluster, node, CONFIGURATION))[1]
        for one in cluster.nodes:
            one.kill()
        for one in cluster.nodes:
            one.start()
        await cluster.ready()
        for one in cluster.nodes:
            assert (await get(cluster, one, CONFIGURATION))[1] == before
            events = (await get(cluster, one, "/v1/event/list"))[1]
            assert [event["ID"] for event in events] == [fired]
