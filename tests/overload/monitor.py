"""Monitors the memory, health and elections of nodes under load."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.overload.bystander import StallMonitor
from tests.support.processes import Cluster, Node

RSS_MIB_MAX = 350
"""Memory limit per node, in MiB: about 70 at idle, 64 each for request and response bodies, 32 for the
log, and 64 for the engine's caches and buffers. The rest is allocator overhead.
"""
HEALTH_S_MAX = 5.0
"""Probe latency limit on two cores shared with the clients. Kubernetes allows three tries of 1 s."""


def rss_mib(node: Node) -> int:
    assert node.process is not None
    for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) // 1024
    return 0


@dataclass
class Watch:
    """Monitors memory use, health probes and elections during a test."""

    cluster: Cluster
    bystander: StallMonitor
    rss: dict[str, int] = field(default_factory=dict)
    slowest_s: float = 0.0
    probes: int = 0
    failed: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    terms: set[tuple[int, str]] = field(default_factory=set)

    async def probe_nodes(self) -> None:
        """Probe each node over a new connection, as a kubelet does."""
        for node in self.cluster.nodes:
            self.rss[node.name] = max(self.rss.get(node.name, 0), rss_mib(node))
            for path in ("/health/live", "/health/ready"):
                began = time.monotonic()
                try:
                    async with asyncio.timeout(HEALTH_S_MAX):
                        status = await probe(node, path)
                except TimeoutError:
                    self.late.append(f"{node.name}{path}")
                    continue
                except (OSError, ValueError, IndexError) as error:
                    self.failed.append(f"{node.name}{path}: {error!r}")
                    continue
                self.probes += 1
                self.slowest_s = max(self.slowest_s, time.monotonic() - began)
                if status != 200:
                    self.failed.append(f"{node.name}{path}: {status}")

    async def run(self) -> None:
        while True:
            await self.probe_nodes()
            await asyncio.sleep(0.25)

    async def put(self, node: Node, key: str, value: str, timeout_s: float = 15.0) -> None:
        """Write a key. As with a probe, a failure is excused only if the machine stalled."""
        if not await self.cluster.put(node, key, value, timeout_s):
            self.failed.append(f"{node.name} did not acknowledge {key}")

    def check(self, elections_before: int) -> None:
        print(json.dumps({"rss_mib": self.rss, "probe_s_max": round(self.slowest_s, 3),
                          "probes": self.probes, "failed": self.failed[:5], "late": self.late[:5],
                          "stall_s_max": round(self.bystander.longest_s, 3)}))  # fmt: skip
        assert self.probes > 10
        assert not self.failed or self.bystander.stalled, self.failed[:10]
        if self.late and not self.bystander.stalled:
            raise TimeoutError(f"no response in {HEALTH_S_MAX} s: {self.late[:10]}")
        assert max(self.rss.values()) < RSS_MIB_MAX, self.rss
        led_on = elections(self.cluster) == elections_before
        assert led_on or self.bystander.stalled, self.cluster.tails()


async def probe(node: Node, path: str) -> int:
    reader, writer = await asyncio.open_connection(node.host, node.http_port)
    try:
        writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        return int((await reader.readline()).split()[1])
    finally:
        writer.close()


def elections(cluster: Cluster) -> int:
    """Return the number of elections won across all nodes."""
    return len(cluster.events("became_leader"))


@asynccontextmanager
async def watched(cluster: Cluster) -> AsyncIterator[Watch]:
    with StallMonitor(cluster.nodes[0].directory) as bystander:
        watch = Watch(cluster, bystander)
        before = elections(cluster)
        task = asyncio.create_task(watch.run())
        try:
            yield watch
        finally:
            task.cancel()
            await asyncio.wait([task])
        for _ in range(2):  # a short operation may end before enough probes were sent
            if watch.probes <= 10:
                await watch.probe_nodes()
    watch.check(before)
