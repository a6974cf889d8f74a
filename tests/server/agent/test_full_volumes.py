"""When another process fills a node's volume, the node stays up and the cluster continues (RC-70).

The nodes are real processes on loopback, each with its own small file system.
"""

import signal
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from random import Random

import aiohttp
import pytest

from tests.support.processes import (
    LONG_TIMEOUTS,
    Cluster,
    Writers,
    check_no_write_lost,
    running_cluster,
)
from tests.support.small_volumes import (
    MIB,
    fill,
    free_bytes,
    full_and_noticed,
    relieve,
    text_of,
    volume,
)

pytestmark = pytest.mark.integration


@asynccontextmanager
async def small_volumes(directory: Path) -> AsyncIterator[Cluster]:
    with ExitStack() as volumes:
        for number in range(3):
            volumes.enter_context(volume(directory / f"kvnode-{number}" / "data"))
        async with running_cluster(directory, flags=LONG_TIMEOUTS) as cluster:
            await cluster.ready()
            yield cluster


async def test_a_follower_whose_volume_fills_up_stays_and_catches_up(tmp_path: Path) -> None:
    """The volume has no free byte for a while, and the cluster keeps accepting writes."""
    async with small_volumes(tmp_path) as cluster:
        leader = await cluster.leader()
        victim, other = [node for node in cluster.nodes if node is not leader]
        assert victim.process is not None
        async with Writers(cluster, 3, "w", paced=True) as writers:
            await writers.progress()
            await cluster.write(leader, "early", "1")
            async with full_and_noticed(cluster, victim):
                for number in range(100):
                    await cluster.write(other, f"big/{number}", "x" * 100_000)
                assert free_bytes(victim) == 0
                assert "the volume is full" in await text_of(cluster, victim, "/health/ready")
                metrics = await text_of(cluster, victim, "/metrics")
                assert "kvnode_volume_full 1.0" in metrics
                assert 'kvnode_condition{code="space_low",severity="problem"} 0.0' in metrics
                assert await cluster.get(victim, "early", "&stale") == "1"

        async def caught_up() -> bool:
            return await cluster.get(victim, "big/99", "&stale") is not None

        await cluster.until(caught_up, "the node has caught up")
        assert victim.process.poll() is None, "it is the same process"
        check_no_write_lost(writers, await cluster.dump(victim, "w/"))


@pytest.mark.gate
async def test_leader_with_a_nearly_full_volume_transfers_leadership(tmp_path: Path) -> None:
    async with small_volumes(tmp_path) as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.nodes if node is not leader)
        fill(leader, leave=MIB << 16)

        await cluster.leader(besides=leader)
        await cluster.write(other, "k", "v")
        assert await cluster.get(leader, "k") == "v", "the node keeps participating"


@pytest.mark.gate
async def test_node_whose_write_fails_on_a_full_volume_waits_for_space(tmp_path: Path) -> None:
    """Usually a write fails before the next check, and the process restarts itself instead of exiting."""
    async with small_volumes(tmp_path) as cluster:
        leader = await cluster.leader()
        victim, other = [node for node in cluster.nodes if node is not leader]
        assert victim.process is not None
        async with Writers(cluster, 3, "w", paced=True) as writers:
            await writers.progress()
            victim.signal(signal.SIGSTOP)
            fill(victim)
            for number in range(10):
                await cluster.write(other, f"big/{number}", "x" * 100_000)
            victim.signal(signal.SIGCONT)

            async def waits() -> bool:
                with suppress(aiohttp.ClientError):
                    return "the volume is full" in await text_of(cluster, victim, "/health/ready")
                return False

            await cluster.until(waits, "the node reports why it waits")
            await cluster.write(other, "k", "v")
            await cluster.until(waits, "it still does")
        relieve(victim)
        await cluster.ready()
        assert victim.process.poll() is None, "it is the same process"
        check_no_write_lost(writers, await cluster.dump(victim, "w/"))


@pytest.mark.gate
async def test_compactions_fit_into_the_reserve_of_a_small_volume(
    tmp_path: Path,
) -> None:
    """Keys are scattered so that compactions rewrite much, and values are incompressible."""
    rng = Random(0)
    async with small_volumes(tmp_path) as cluster:
        leader = await cluster.leader()
        while not any(node.events("volume_nearly_full") for node in cluster.nodes):
            for _ in range(50):
                url = f"{leader.url}/v1/kv/big/{rng.getrandbits(64)}"
                async with cluster.session.put(url, data=rng.randbytes(4000)) as response:
                    await response.read()

        async def deleted() -> bool:
            async with cluster.session.delete(f"{leader.url}/v1/kv/big/?recurse") as response:
                return response.status == 200

        await cluster.until(deleted, "the keys are deleted")
        await cluster.write(leader, "k", "v")
        await cluster.ready()
        for node in cluster.nodes:
            assert node.process is not None
            assert node.process.poll() is None
            assert not node.events("volume_full")
            logs = list(node.data.glob("state/*/LOG*"))
            assert logs, "RocksDB's log files are missing"
            for log in logs:
                assert "No space left" not in log.read_text()
