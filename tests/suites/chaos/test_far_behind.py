"""A paused or new node catches up after missing about ten thousand small writes."""

import asyncio
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import digests_equal, healthy
from tests.support.ports import free_ports
from tests.support.processes import (
    LONG_TIMEOUTS,
    Cluster,
    Node,
    cluster_nodes,
    running,
    running_cluster,
)
from tests.support.released import environment
from tests.support.tiers import soak
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

CLIENTS = 64


async def write_short_keys(cluster: Cluster, node: Node, prefix: str, count: int) -> None:
    """Write ``count`` one-byte values, each as a separate log entry."""
    numbers = iter(range(count))

    async def client() -> None:
        for number in numbers:
            await cluster.write(node, f"{prefix}{number}", "v")

    await asyncio.gather(*(client() for _ in range(CLIENTS)))


@pytest.mark.gate
@pytest.mark.parametrize(
    "released", [(), *soak((0, 2), (1,))], ids=["today's", "old leader", "old follower"]
)
async def test_node_paused_for_12000_small_writes_catches_up(
    tmp_path: Path, released: tuple[int, ...]
) -> None:
    nodes = cluster_nodes(tmp_path)
    for number in released:
        nodes[number].environment = environment()
    async with running(nodes) as cluster:
        await cluster.ready()
        stopped = nodes[1]
        leader = nodes[0]
        await cluster.make_leader(leader)
        stopped.signal(signal.SIGSTOP)
        try:
            await write_short_keys(cluster, leader, "k", 12_000)
        finally:
            stopped.signal(signal.SIGCONT)

        assert await cluster.get(stopped, "k11999") == "v"
        await cluster.ready()
        await digests_equal(cluster)


@pytest.mark.soak
@pytest.mark.parametrize("released", [0, 1], ids=["old leader", "old follower"])
async def test_wiped_node_gets_a_snapshot_in_a_cluster_with_the_previous_release(
    tmp_path: Path, released: int
) -> None:
    nodes = cluster_nodes(tmp_path, flags=[*LONG_TIMEOUTS, "--log-entries-max=20"])
    nodes[released].environment = environment()
    leader, wiped, _ = nodes
    async with running(nodes) as cluster:
        await cluster.ready()
        await cluster.make_leader(leader)
        wiped.kill()
        wiped.wipe()
        await write_short_keys(cluster, leader, "k", 200)
        await cluster.until(lambda: leader.events("log_compacted"), "the log is compacted")
        wiped.start()
        await healthy(cluster)
        assert wiped.events("snapshot_loaded")
        await digests_equal(cluster)


@pytest.mark.soak
async def test_new_node_becomes_a_voter_after_9500_small_writes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        await write_short_keys(cluster, await cluster.leader(), "k", 9_500)
        http_port, peer_port = free_ports(2)
        joins = [f"--retry-join=127.0.0.1:{node.peer_port}" for node in cluster.nodes]
        new = Node("kvnode-3", tmp_path / "kvnode-3", http_port, peer_port, joins)
        cluster.nodes.append(new)
        new.start()

        async def is_voter() -> bool:
            members = await cluster.members(cluster.nodes[0])
            return any(m["Node"] == new.name and m["Voter"] for m in members)

        await cluster.until(is_voter, "the new node is a voter")
        await cluster.ready()
        assert await cluster.get(new, "k9499") == "v"
        await digests_equal(cluster)


@asynccontextmanager
async def cluster_with_stuck_follower(
    directory: Path, bug: str
) -> AsyncIterator[tuple[Cluster, Node, Node]]:
    """Yield a cluster, its leader, and a follower that rejects the last entry written."""
    nodes = cluster_nodes(directory, flags=LONG_TIMEOUTS)
    picky = nodes[1]
    picky.module = ("tests.suites.chaos.planted_bugs", bug)
    async with running(nodes) as cluster:
        await cluster.ready()
        leader = nodes[0]
        await cluster.make_leader(leader)
        await cluster.write(leader, "poison", "v")
        yield cluster, leader, picky


@pytest.mark.gate
async def test_snapshot_skips_an_entry_that_a_follower_always_rejects(tmp_path: Path) -> None:
    async with cluster_with_stuck_follower(tmp_path, "refuse_poison") as (cluster, leader, picky):

        async def has_it() -> bool:
            return await cluster.get(picky, "poison", "&stale") == "v"

        await cluster.until(has_it, "the follower has the value", 3 * HANG_S)
        await cluster.write(leader, "after", "v")
        assert await cluster.get(picky, "after") == "v"
        await digests_equal(cluster)


async def test_stuck_follower_is_not_ready_and_is_reported(tmp_path: Path) -> None:
    async with cluster_with_stuck_follower(tmp_path, "refuse_poison_and_snapshots") as (
        cluster,
        leader,
        picky,
    ):

        async def reports_not_ready() -> bool:
            async with cluster.session.get(f"{picky.url}/health/ready") as response:
                body = await response.text()
                return (
                    response.status == 503 and "behind the leader, and not catching up for" in body
                )

        async def is_named() -> bool:
            return [event["member"] for event in leader.events("member_stuck")] == [picky.name]

        await cluster.until(reports_not_ready, "the follower is not ready")
        await cluster.until(is_named, "the leader logs the stuck follower")
        async with cluster.session.get(f"{leader.url}/metrics") as response:
            lines = [line.split() for line in (await response.text()).splitlines()]
        name = "kvnode_raft_follower_stuck_seconds"
        stuck = [line[0] for line in lines if line[0].startswith(name) and float(line[1])]
        assert stuck == [f'{name}{{member="{picky.name}"}}']
        assert all([await cluster.is_ready(node) for node in cluster.nodes if node is not picky])

        picky.stop()
        picky.module = ("kvnode",)
        picky.start()
        await cluster.ready()
        assert await cluster.get(picky, "poison") == "v"
