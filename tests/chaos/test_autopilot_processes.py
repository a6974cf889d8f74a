"""Autopilot on real processes: dead servers are removed, and its configuration survives a crash."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.chaos.processes import Cluster, Node, cluster

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(180)]

GRACE_S = 3
CONFIGURATION = "/v1/operator/autopilot/configuration"


async def get(made: Cluster, node: Node, path: str) -> tuple[int, Any]:
    async with made.session.get(node.url + path) as response:
        return response.status, await response.json(content_type=None)


async def names(made: Cluster, node: Node) -> list[str]:
    return sorted(member["Node"] for member in await made.members(node))


async def test_dead_server_is_removed_and_rejoins_as_a_new_member(tmp_path: Path) -> None:
    flags = [f"--dead-server-grace-s={GRACE_S}"]
    async with cluster(tmp_path, 4, flags=flags) as made:
        await made.ready()
        lost, *rest = made.nodes[::-1]
        observer = rest[0]

        async def is_healthy() -> bool:
            # A server is unhealthy after 200 ms without contact, so a busy host needs retries.
            return (await get(made, observer, "/v1/operator/autopilot/health"))[0] == 200

        await made.until(is_healthy, "all servers are healthy")
        await made.write(observer, "kept", "1")
        ids = {member["Node"]: member["ID"] for member in await made.members(observer)}

        lost.kill()

        async def is_unhealthy() -> bool:
            status, health = await get(made, observer, "/v1/operator/autopilot/health")
            return status == 429 and [s["Name"] for s in health["Servers"] if not s["Healthy"]] == [
                lost.name
            ]

        async def is_gone() -> bool:
            return lost.name not in await names(made, observer)

        await made.until(is_unhealthy, "the killed server is unhealthy")
        await made.until(is_gone, "the killed server is removed", 30)
        await made.until(is_healthy, "the remaining servers are healthy")

        # Autopilot does not shrink the cluster below three servers.
        rest[-1].kill()
        await made.until(
            lambda: _failed(made, observer, rest[-1].name), "a second server has failed"
        )
        assert len(await names(made, observer)) == 3
        rest[-1].start()

        lost.start()

        async def is_back() -> bool:
            members = {m["Node"]: m for m in await made.members(observer)}
            found = members.get(lost.name)
            return found is not None and found["Voter"] and found["ID"] != ids[lost.name]

        await made.until(is_back, "the removed server rejoins as a new member")
        await made.ready()
        assert await made.get(lost, "kept", "&stale") == "1"


async def _failed(made: Cluster, observer: Node, name: str) -> bool:
    _, state = await get(made, observer, "/v1/operator/autopilot/state")
    servers = {server["Name"]: server for server in state["Servers"].values()}
    return servers[name]["NodeStatus"] == "failed"


async def test_configuration_and_events_survive_killing_all_nodes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await made.ready()
        node = made.nodes[0]
        body = '{"CleanupDeadServers":false,"LastContactThreshold":"1s","MaxTrailingLogs":9}'
        async with made.session.put(node.url + CONFIGURATION, data=body) as response:
            assert await response.text() == "true"
        async with made.session.put(f"{node.url}/v1/event/fire/deploy", data="v2") as response:
            fired = (await response.json())["ID"]
        before = (await get(made, node, CONFIGURATION))[1]
        for one in made.nodes:
            one.kill()
        for one in made.nodes:
            one.start()
        await made.ready()
        for one in made.nodes:
            assert (await get(made, one, CONFIGURATION))[1] == before
            events = (await get(made, one, "/v1/event/list"))[1]
            assert [event["ID"] for event in events] == [fired]
