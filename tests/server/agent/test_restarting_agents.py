"""A real agent leaves, dies and returns, as under the service managers of Consul's users."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, cluster_nodes, running
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SETTINGS = {
    "leave_on_terminate": True,
    "enable_local_script_checks": True,
    "check": {"name": "disk", "args": ["sh", "-c", "echo 91%; exit 1"], "interval": "1s"},
}


def server_and_agent(directory: Path, *server_flags: str) -> list[Node]:
    server, agent = cluster_nodes(directory, 2)
    file = directory / "agent.json"
    file.write_text(json.dumps(SETTINGS))
    server.flags = ["--bootstrap", *server_flags]
    agent.flags = [
        "--server=false",
        f"--retry-join=127.0.0.1:{server.peer_port}",
        f"--config-file={file}",
    ]
    return [server, agent]


async def put(cluster: Cluster, node: Node, path: str, body: Any = None) -> str:
    async with cluster.session.put(f"{node.url}/v1/{path}", json=body) as response:
        return f"{response.status} {await response.text()}"


async def wait_for(cluster: Cluster, path: str, field: str, *expected: str) -> None:
    """Wait until the items of a list on the server have these values in a field."""
    values: list[str] = []

    async def matches() -> bool:
        items = json.loads(await cluster.read(cluster.nodes[0], f"/v1/{path}") or "[]")
        values[:] = sorted(item[field] for item in items)
        return values == sorted(expected)

    await until(matches, lambda: f"{path} has {values}\n{cluster.tails()}")


async def register(cluster: Cluster, agent: Node) -> None:
    await cluster.ready()
    await wait_for(cluster, "health/state/warning", "Output", "91%\n")
    assert await put(cluster, agent, "agent/service/register", {"Name": "web"}) == "200 "
    assert (await put(cluster, agent, "session/create", {"Name": "holder"})).startswith("200")


async def test_agent_restores_its_services_after_it_has_left(tmp_path: Path) -> None:
    async with running(server_and_agent(tmp_path, *LONG_TIMEOUTS)) as cluster:
        agent = cluster.nodes[1]
        await register(cluster, agent)
        script = {"Name": "remote", "Args": ["true"], "Interval": "1s"}
        assert "Scripts are disabled" in await put(cluster, agent, "agent/check/register", script)
        for by_request in (True, False):
            if by_request:
                assert await put(cluster, agent, "agent/leave") == "200 "
            assert (await agent.exited() if by_request else agent.stop()) == 0
            await wait_for(cluster, "catalog/nodes", "Node", "kvnode-0")
            await wait_for(cluster, "session/list", "Name")
            agent.start()
            await wait_for(cluster, "catalog/service/web", "Node", agent.name)


async def test_server_ignores_leave_on_terminate(tmp_path: Path) -> None:
    nodes = cluster_nodes(tmp_path, 2, flags=["--leave-on-terminate", "--majority-wait-s=0"])
    async with running(nodes) as cluster:
        await cluster.ready()
        assert nodes[1].stop() == 0
        assert nodes[1].events("leave_on_terminate_ignored")
        assert not nodes[1].events("left_cluster")


@pytest.mark.gate
async def test_dead_agent_fails_serf_health_before_its_sessions_end(tmp_path: Path) -> None:
    flags = ("--node-unreachable-s=2", "--node-failure-s=600")
    async with running(server_and_agent(tmp_path, *flags)) as cluster:
        agent = cluster.nodes[1]
        await register(cluster, agent)
        agent.kill()
        await wait_for(
            cluster, "health/state/critical", "CheckID", "_node_unreachable", "serfHealth"
        )
        await wait_for(cluster, "health/state/passing", "Node", "kvnode-0")
        await wait_for(
            cluster, f"health/node/{agent.name}", "Status", "critical", "critical", "warning"
        )
        await wait_for(cluster, "session/list", "Name", "holder")
        agent.start()
        await wait_for(cluster, "health/state/critical", "CheckID")


@pytest.mark.gate
async def test_agent_restores_its_services_after_it_was_down_for_too_long(tmp_path: Path) -> None:
    async with running(server_and_agent(tmp_path, "--read-replica-grace-s=3")) as cluster:
        agent = cluster.nodes[1]
        await register(cluster, agent)
        await until((agent.data / "registrations").exists)
        agent.kill()
        await wait_for(cluster, "catalog/nodes", "Node", "kvnode-0")
        agent.start()
        await wait_for(cluster, "catalog/service/web", "Node", agent.name)
