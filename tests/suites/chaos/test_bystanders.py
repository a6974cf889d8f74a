"""Real processes of another cluster stop no cluster that clients use, and a wrong stop can be undone."""

import asyncio
import json
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.examples import Ended, run_example
from tests.support.ports import free_ports
from tests.support.procedures import Page
from tests.support.processes import (
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    cluster_nodes,
    running,
    running_cluster,
)

pytestmark = pytest.mark.integration

FLAGS = ["--dns-port=-1", "--majority-wait-s=0"]
RECOVER = "kvnode operator recover --data-dir data --yes"
REINSTATE = (
    Page("docs/operations/disaster-recovery.md")
    .find("operator reinstate")
    .edited("sudo -u kvnode /opt/kvnode/bin/", "")
    .edited("/var/lib/kvnode\n", "data --yes")
    .text
)


async def run(node: Node, command: str) -> Ended:
    environment = {"KVNODE_HTTP_ADDR": node.url}
    return await asyncio.to_thread(run_example, command, environment, node.directory)


def joins(*nodes: Node) -> list[str]:
    return [f"--retry-join=127.0.0.1:{node.peer_port}" for node in nodes]


def with_agent(directory: Path) -> list[Node]:
    servers = cluster_nodes(directory, flags=FLAGS)
    flags = ["--server=false", *joins(*servers), *FLAGS]
    return [*servers, Node("agent", directory / "agent", *free_ports(2), flags)]


async def conflict_is_reported(cluster: Cluster, node: Node) -> str:
    async def status() -> str:
        output = (await run(node, "kvnode status")).stdout
        return output if "more than one cluster" in output else ""

    return await cluster.until(status, f"{node.name} reports the conflict")


@pytest.mark.gate
async def test_staging_copy_at_the_address_of_an_agent_stops_no_server(tmp_path: Path) -> None:
    nodes = *servers, agent = with_agent(tmp_path)
    staging = Node(servers[2].name, tmp_path / "staging", *free_ports(2), FLAGS)
    async with running(nodes) as cluster, Writers(cluster, 2, "w", paced=True) as writers:
        await cluster.ready()
        servers[2].snapshot_volume(staging.data)
        assert (await run(staging, f"{RECOVER} --force")).code == 0
        agent.kill()
        staging.peer_port = agent.peer_port
        async with running([staging]) as other:
            await other.write(staging, "key", "staging")
            for server in servers:
                assert "empty" not in await conflict_is_reported(cluster, server)
            await conflict_is_reported(other, staging)
            for server in servers:
                server.kill()
            for server in servers:
                server.start()
            await writers.progress(100)
            assert all(node.is_running for node in (*servers, staging))
    async with running(servers) as cluster:
        await cluster.ready()
        check_no_write_lost(writers, await cluster.dump(servers[0], "w/"))


@pytest.mark.gate
async def test_wrong_stop_is_cleared_once_the_other_cluster_is_down(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=FLAGS) as cluster:
        *others, recovered = cluster.nodes
        await cluster.ready()
        recovered.kill()
        await cluster.write(others[0], "key", "kept")
        assert (await run(recovered, f"{RECOVER} --force")).code == 0
        recovered.start()
        assert [await node.exited() for node in others] == [1, 1]
        assert "operator reinstate" in others[0].events("node_must_stop")[0]["advice"]
        refused = await run(others[0], REINSTATE)
        assert (refused.code, f"127.0.0.1:{recovered.peer_port}" in refused.stderr) == (1, True)
        recovered.kill()
        assert (await run(others[0], REINSTATE.removesuffix(" --yes"))).code == 1
        for node in others:
            assert "needs a recovery" in (await run(node, REINSTATE)).stderr
        again = await run(others[0], f"{REINSTATE} --output json")
        assert (again.code, json.loads(again.stdout)["reinstated"]) == (0, False)
        for node in others:
            node.start()
        await cluster.ready()
        assert await cluster.get(others[1], "key") == "kept"


@pytest.mark.soak
async def test_servers_return_after_the_wrong_snapshot_was_restored(tmp_path: Path) -> None:
    nodes = *servers, agent = with_agent(tmp_path)
    async with running(nodes) as cluster:
        await cluster.ready()
        snapshot = servers[0].snapshot_volume(tmp_path / "snapshot")
        await cluster.write(servers[0], "key", "newest")
        for server in servers:
            server.kill()
            server.data.rename(server.directory / "data.undone")
        snapshot.rename(servers[0].data)
        assert (await run(servers[0], RECOVER)).code == 0
        for server in servers:
            server.start()
        await cluster.until(lambda: agent.events("cluster_replaced"), "the agent follows")
        await cluster.ready()
        for server in servers:
            server.kill()
            shutil.rmtree(server.data)
            (server.directory / "data.undone").rename(server.data)
        for server in servers:
            server.start()
        await cluster.until(lambda: agent.events("cluster_superseded"), "the agent returns")
        await cluster.ready()
        assert [await cluster.get(node, "key") for node in nodes] == ["newest"] * 4


@pytest.mark.soak
@pytest.mark.parametrize("is_used", [True, False])
async def test_new_cluster_at_listed_addresses_stops_no_used_server(
    tmp_path: Path, is_used: bool
) -> None:
    (server,) = cluster_nodes(tmp_path / "production", 1, flags=FLAGS)
    server.name = "production"
    (tmp_path / "web.json").write_text('{"service": {"name": "web"}}')
    flags = [*FLAGS, f"--config-file={tmp_path}/web.json", *([] if is_used else joins(server))]
    others = cluster_nodes(tmp_path / "other", 2, flags=flags)
    async with running([server]) as cluster:
        await cluster.write(server, "key", "kept")
    server.flags += joins(*others)
    async with running(others) as other:
        await other.ready()

        async def has_service() -> bool:
            return b"web" in await other.read(others[0], "/v1/catalog/services")

        await other.until(has_service, "the service of the file is registered")
        if is_used:
            await other.write(others[0], "key", "other")
        async with running([server]) as cluster:
            assert "from production" not in await conflict_is_reported(cluster, server)
            if is_used:
                await conflict_is_reported(other, others[0])
            else:
                await other.until(lambda: len(other.events("cluster_superseded")) == 2, "it yields")
            await cluster.write(server, "new", "1")
            assert await cluster.get(server, "key") == "kept"


@pytest.mark.soak
async def test_expiry_in_a_mistaken_recovery_stops_no_server(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=FLAGS) as cluster:
        *majority, victim = cluster.nodes
        await cluster.ready()
        await cluster.write(victim, "lease?ttl=3s", "v")
        assert await cluster.get(victim, "lease") == "v"
        victim.kill()
        async with Writers(cluster, 2, "w") as writers:
            await writers.progress(100)
        for node in majority:
            node.signal(signal.SIGSTOP)
        assert (await run(victim, RECOVER)).code == 0
        victim.start()
        await cluster.until(lambda: cluster.is_ready(victim), "the recovered node serves")

        async def has_expired() -> bool:
            return await cluster.get(victim, "lease") is None

        await cluster.until(has_expired, "the key expires")
        for node in majority:
            node.signal(signal.SIGCONT)
        await cluster.until(
            lambda: victim.events("cluster_superseded"), "the recovered node yields"
        )
        await cluster.write(majority[0], "key", "1")
        check_no_write_lost(writers, await cluster.dump(majority[1], "w/"))
