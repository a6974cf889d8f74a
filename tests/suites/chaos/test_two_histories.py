"""Operator mistakes that fork the history of real processes (RC-76, RC-77)."""

import asyncio
from pathlib import Path

import aiohttp
import pytest

from kvnode import embedded
from tests.support import released
from tests.support.examples import Ended, run_example
from tests.support.ports import free_ports
from tests.support.processes import Node, cluster_nodes, running, running_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.soak

FLAGS = ["--dns-port=-1", "--majority-wait-s=0"]
RECOVER = "kvnode operator recover --data-dir data --yes"


async def run(node: Node, command: str) -> Ended:
    environment = {"KVNODE_HTTP_ADDR": node.url}
    return await asyncio.to_thread(run_example, command, environment, node.directory)


async def test_recovery_replaces_a_healthy_cluster_only_by_force(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=FLAGS) as cluster:
        *others, stopped = cluster.nodes
        await cluster.ready()
        stopped.kill()
        await cluster.write(others[0], "key", "1")
        assert "still has a quorum" in (await run(stopped, RECOVER)).stderr
        assert (await run(stopped, f"{RECOVER} --force")).code == 0
        stopped.start()
        assert [await node.exited() for node in others] == [1, 1]
        stopped.kill()
        for node in others:
            node.start()
        assert [await node.exited() for node in others] == [1, 1]


async def test_only_one_of_two_recovered_survivors_serves(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=FLAGS) as cluster:
        first, second, empty = cluster.nodes
        await cluster.ready()
        for node in cluster.nodes:
            node.kill()
        for node in (first, second):
            assert (await run(node, RECOVER)).code == 0
        empty.wipe()
        for node in (first, second):
            node.start()
        await cluster.until(lambda: cluster.events("cluster_superseded"), "one side yields")
        (loser,) = [node for node in (first, second) if node.events("cluster_superseded")]
        empty.start()
        await cluster.write(empty, "key", "1")
        assert not await cluster.put(loser, "key", "2")
        assert "more than one cluster" in (await run(empty, "kvnode status")).stdout


async def test_only_one_of_two_embedded_nodes_that_ran_alone_leads(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    peers = [f"127.0.0.1:{port}" for port in free_ports(2)]

    def node(number: int, others: list[str]) -> embedded.Node:
        return embedded.Node(tmp_path / str(number), address=peers[number], peers=others)

    for number in range(2):
        async with node(number, []) as alone:
            await alone.client.put("key", str(number))
    async with node(0, peers) as one, node(1, peers) as other:
        await until(lambda: "cluster_superseded" in caplog.text, "one node yields")
        await until(lambda: one.is_leader != other.is_leader, "one node leads")


@pytest.mark.parametrize("version", ["", released.PREVIOUS])
async def test_server_that_is_ahead_of_rolled_back_ones_heals(tmp_path: Path, version: str) -> None:
    nodes = *majority, ahead = cluster_nodes(tmp_path, flags=[*FLAGS, "--heal-corruption"])
    for node in majority:
        node.environment |= released.environment(version) if version else {}
    async with running(nodes) as cluster:
        await cluster.write(ahead, "key", "kept")
        assert [await cluster.get(node, "key") for node in nodes] == ["kept"] * 3
        copies = [node.snapshot_volume(node.directory / "snapshot") for node in majority]
        await cluster.make_leader(ahead)
        for _ in range(50):
            await cluster.write(ahead, "key", "undone")
        for node in nodes:
            node.kill()
        for node, copy in zip(majority, copies, strict=True):
            node.wipe()
            copy.rename(node.data)
            node.start()
        await cluster.ready()
        ahead.start()

        async def read() -> str | None:
            try:
                async with cluster.session.get(f"{ahead.url}/v1/kv/key?raw&consistent") as response:
                    return await response.text() if response.ok else None
            except aiohttp.ClientError:
                return None

        assert await cluster.until(read, "the node serves a read") == "kept"
        (stop,) = cluster.events("node_must_stop")
        assert stop["reason"] == "StateDiverged"
        assert "--heal-corruption" not in stop["advice"]
        assert (ahead.data / "set-aside-damaged/raft").exists()


async def test_server_that_is_ahead_of_rolled_back_ones_is_recovered(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=FLAGS) as cluster:
        *majority, ahead = cluster.nodes
        await cluster.ready()
        copies = [node.snapshot_volume(node.directory / "snapshot") for node in majority]
        await cluster.make_leader(ahead)
        for _ in range(50):
            await cluster.write(ahead, "key", "newest")
        for node in cluster.nodes:
            node.kill()
        for node, copy in zip(majority, copies, strict=True):
            node.wipe()
            copy.rename(node.data)
            node.start()
        await cluster.ready()
        ahead.start()
        assert await ahead.exited() == 1
        assert ahead.events("node_must_stop")[0]["reason"] == "StateDiverged"

        for node in majority:
            node.kill()
            node.wipe()
        (ahead.data / "DAMAGED").unlink()
        assert (await run(ahead, RECOVER)).code == 0
        ahead.start()
        await cluster.ready()
        for node in majority:
            node.start()
        await cluster.ready()
        assert await cluster.get(majority[0], "key") == "newest"
