"""Real nodes whose data takes more than half of their volumes (RC-51, RC-70, RC-82)."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import cycle, islice
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, cluster_nodes, running
from tests.support.small_volumes import MIB, volume
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

VALUE_BYTES = 128 << 10
KEYS = range(int(0.55 * (MIB << 20)) // VALUE_BYTES)
FLAGS = [*LONG_TIMEOUTS, "--dns-port=-1", f"--log-bytes-max={MIB << 15}"]


class SlowLink:
    """A TCP proxy on loopback that passes ``bytes_per_s`` to its target."""

    def __init__(self, target_port: int) -> None:
        self.bytes_per_s = 1e6
        self._target_port = target_port

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            back, forth = await asyncio.open_connection("127.0.0.1", self._target_port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self._copy(reader, forth), self._copy(back, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError):
                while data := await reader.read(64 << 10):
                    writer.write(data)
                    await writer.drain()
                    await asyncio.sleep(len(data) / self.bytes_per_s)
        finally:
            writer.close()


async def put(cluster: Cluster, node: Node, key: int) -> bool:
    url = f"{node.url}/v1/kv/data/{key}"
    async with cluster.session.put(url, data=os.urandom(VALUE_BYTES)) as response:
        return await response.read() == b"true"


@asynccontextmanager
async def filled(directory: Path, count: int, *flags: str) -> AsyncIterator[Cluster]:
    """Run servers on small volumes, and mount one more for an agent."""
    nodes = cluster_nodes(directory, count, flags=[*FLAGS, *flags])
    async with AsyncExitStack() as stack:
        for name in (*(node.name for node in nodes), "agent"):
            stack.enter_context(volume(directory / name / "data"))
        cluster = await stack.enter_async_context(running(nodes))
        await cluster.ready()
        for key in KEYS:
            await cluster.until(partial(put, cluster, nodes[0], key), f"{key} is written")
        yield cluster


def add_agent(cluster: Cluster, directory: Path) -> Node:
    joins = [f"--retry-join=127.0.0.1:{node.peer_port}" for node in cluster.nodes]
    agent = Node("agent", directory / "agent", *free_ports(2), [*FLAGS, *joins, "--read-replica"])
    cluster.nodes.append(agent)
    return agent


async def problem_of(cluster: Cluster, node: Node, part: str) -> str:
    """Wait until the first node reports a problem of ``node`` that contains ``part``."""

    async def find() -> str:
        pods = await cluster.pods(cluster.nodes[0])
        return "".join(
            p["problem"] for p in pods if p["name"] == node.name and part in p["problem"]
        )

    return await cluster.until(find, f"{node.name} reports {part!r}", 3 * HANG_S)


@pytest.mark.gate
async def test_slow_agent_delays_neither_writes_nor_a_voter(tmp_path: Path) -> None:
    async with filled(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        late, other = cluster.others(leader)
        late.kill()
        agent, (port,) = add_agent(cluster, tmp_path), free_ports(1)
        agent.flags.append(f"--advertise=127.0.0.1:{port}")
        link = SlowLink(agent.peer_port)
        link.bytes_per_s = 2e5
        server = await asyncio.start_server(link.serve, "127.0.0.1", port)
        try:
            agent.start()
            await cluster.until(partial(agent.events, "snapshot_receiving"), "the agent joins")
            longest_s, since = 0.0, leader.log_end
            for key in islice(cycle(KEYS), 150):
                began = time.monotonic()
                await cluster.until(partial(put, cluster, leader, key), f"{key} is written")
                longest_s = max(longest_s, time.monotonic() - began)
                await asyncio.sleep(0.05)
            pauses = len(leader.events("volume_nearly_full", since=since))
            print(f"the slowest write took {longest_s:.1f} s, and writes paused {pauses} times")
            again = partial(agent.events, "snapshot_receiving")
            await cluster.until(lambda: len(again()) > 1, "the agent starts over")
            other.kill()
            late.start()
            await cluster.until(partial(late.events, "snapshot_loaded"), "the voter catches up")
            await cluster.write(await cluster.leader(), "last", "1")
            assert not agent.events("snapshot_loaded")
            link.bytes_per_s = 1e9
            await cluster.until(partial(cluster.is_ready, agent), "the agent catches up")
        finally:
            server.close()


@pytest.mark.gate
async def test_corrupt_voter_keeps_working_and_is_rebuilt_as_advised(tmp_path: Path) -> None:
    async with filled(tmp_path, 3, "--heal-corruption", "--scrub-interval-s=3") as cluster:
        victim = cluster.nodes[2]
        victim.kill()  # the first pass after a start comes soon, but later ones pause for minutes
        victim.start()
        await cluster.until(lambda: len(victim.events("node_started")) == 2, "the node restarts")
        with max((victim.data / "raft").glob("*.seg")).open("r+b") as file:
            file.write(b"damaged")
        await problem_of(cluster, victim, "for a second copy")
        await cluster.ready()
        assert not victim.events("node_must_stop")

        async def has_left() -> bool:
            async with cluster.session.put(f"{victim.url}/v1/agent/leave") as response:
                return response.ok

        await cluster.until(has_left, "the node leaves")
        await victim.exited()
        victim.start()
        await cluster.ready()
        assert victim.events("old_data_removed")


@pytest.mark.gate
async def test_agent_rejoins_after_a_recovery_once_its_copy_is_deleted(tmp_path: Path) -> None:
    async with filled(tmp_path, 1) as cluster:
        server, agent = cluster.nodes[0], add_agent(cluster, tmp_path)
        agent.start()
        await cluster.ready()
        for node in (agent, server):
            node.kill()
        recover = ["operator", "recover", "--data-dir", str(server.data), "--yes"]
        await asyncio.to_thread(
            subprocess.run, [sys.executable, "-m", "kvnode", *recover], check=True
        )
        for node in (server, agent):
            node.start()
        await cluster.until(partial(cluster.is_ready, server), "the server is ready")
        problem = await problem_of(cluster, agent, "set-aside-")
        await asyncio.to_thread(
            subprocess.run, problem.partition("run: ")[2], shell=True, check=True
        )
        await cluster.ready()
