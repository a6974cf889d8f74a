"""A real server with less space than the others costs applications nothing, and heals by itself (RC-70)."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, cluster_nodes, running
from tests.support.small_volumes import fill, text_of, volume
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

KEYS = 2000
"""Their values add up to 98% of the small volume."""
SIZES = pytest.mark.parametrize("mib", [64, pytest.param(1024, marks=pytest.mark.soak)])


@asynccontextmanager
async def unequal(directory: Path, mib: int) -> AsyncIterator[Cluster]:
    """Run three servers. The last one's volume has ``mib`` MiB, and the others have twice as much."""
    nodes = cluster_nodes(
        directory, 3, flags=[*LONG_TIMEOUTS, "--dns-port=-1", f"--log-bytes-max={mib << 15}"]
    )
    async with AsyncExitStack() as stack:
        for node, factor in zip(nodes, (2, 2, 1), strict=True):
            stack.enter_context(volume(node.data, factor * mib))
        cluster = await stack.enter_async_context(running(nodes))
        await cluster.ready()
        yield cluster


async def put(cluster: Cluster, node: Node, key: str, value: bytes) -> bool:
    async with cluster.session.put(f"{node.url}/v1/kv/{key}", data=value) as response:
        return await response.read() == b"true"


@pytest.mark.gate
async def test_short_leader_rejects_no_write_and_keeps_the_history(tmp_path: Path) -> None:
    async with unequal(tmp_path, 64) as cluster:
        leader = await cluster.leader()
        for value in ("first", "second"):
            await cluster.write(leader, "config", value)
        history = await text_of(cluster, leader, "/kv/config?history")
        fill(leader, leave=14 << 20)

        async def write_until_transferred() -> bool:
            is_transferred = bool(leader.events("volume_handed_over"))
            for node in cluster.nodes:
                assert await put(cluster, node, "other", b"value")
            return is_transferred

        await cluster.until(write_until_transferred, "leadership is transferred")
        for node in cluster.nodes:
            assert await text_of(cluster, node, "/kv/config?history") == history


@pytest.mark.gate
@SIZES
async def test_small_server_survives_large_writes_and_heals_after_deletes(
    tmp_path: Path, mib: int
) -> None:
    async with unequal(tmp_path, mib) as cluster:
        large, _, small = cluster.nodes

        async def write(numbers: Iterator[int]) -> None:
            for number in numbers:
                key = f"{'excess' if number % 5 else 'kept'}/{os.urandom(8).hex()}"
                await cluster.until(partial(put, cluster, large, key, os.urandom(mib << 9)), key)

        numbers = iter(range(KEYS))
        await asyncio.gather(write(numbers), write(numbers))
        assert not small.events("node_must_stop")
        async with cluster.session.delete(f"{large.url}/v1/kv/excess/?recurse") as response:
            assert response.ok
        await cluster.write(large, "last", "healed")

        async def has_healed() -> bool:
            return await text_of(cluster, small, "/v1/kv/last?stale&raw") == "healed"

        await cluster.until(has_healed, "the small server catches up", 3 * HANG_S)
        await cluster.ready()
        assert len(small.events("node_started")) == 1
