"""Monitors the memory, health and elections of nodes under load."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.processes import LONG_TIMEOUTS, Cluster, Node

RSS_MIB_MAX = 350
"""Memory limit per node, in MiB: about 70 at idle, 64 each for request and response bodies, 32 for the
log, and 64 for the engine's caches and buffers. The rest is allocator overhead.
"""


LOADS = pytest.mark.parametrize(
    ("scale", "flags"),
    [
        pytest.param(1, LONG_TIMEOUTS, id="short"),
        pytest.param(10, [], id="long", marks=pytest.mark.soak),
    ],
)
"""The long load uses the default timeouts, so it also finds stalls, but needs an otherwise idle machine."""


def rss_mib(node: Node) -> int:
    assert node.process is not None
    for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) // 1024
    return 0


async def probe(node: Node, path: str) -> int:
    reader, writer = await asyncio.open_connection(node.host, node.http_port)
    try:
        writer.write(
            f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode()
        )
        return int((await reader.readline()).split()[1])
    finally:
        writer.close()


def elections(cluster: Cluster) -> int:
    """Return the number of elections won across all nodes."""
    return len(cluster.events("became_leader"))


@asynccontextmanager
async def watched(cluster: Cluster) -> AsyncIterator[None]:
    """Check that during the block all probes succeed, memory stays limited and no leader is elected."""

    async def check() -> None:
        for node in cluster.nodes:
            assert rss_mib(node) < RSS_MIB_MAX, (node.name, rss_mib(node))
            for path in ("/health/live", "/health/ready"):
                assert await probe(node, path) == 200, f"{path}\n{node.tail()}"

    async def keep_checking() -> None:
        while not is_over:
            await asyncio.sleep(0.25)
            await check()

    before, is_over = elections(cluster), False
    async with asyncio.TaskGroup() as group:
        group.create_task(keep_checking())
        yield
        is_over = True
    assert elections(cluster) == before, cluster.tails()
