"""A cluster whose volumes are 70% full grows and heals without an operator or a restart (RC-70, RC-79)."""

from __future__ import annotations

import asyncio
import os
import random
import resource
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from itertools import count, takewhile
from pathlib import Path

import aiohttp
import pytest

from benchmarks.values import value
from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.machines import Machine, Volume, lacks_volumes
from tests.chaos.sandbox_cluster import HTTP_PORT, PEER_PORT, SandboxNode
from tests.support.processes import LONG_TIMEOUTS, Cluster, Writers, check_no_write_lost
from tests.support.tiers import sized, soak
from tests.support.waiting import HANG_S

WHY = lacks_volumes()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]
MEMORY_BYTES = 1 << 30
CATCH_UP_TIMEOUT_S = 900.0


def fullness(node: SandboxNode) -> float:
    volume = os.statvfs(node.volume.seen)
    return 1 - volume.f_bavail / volume.f_blocks


def has_compacted(node: SandboxNode, index: int) -> bool:
    return any(event["index"] > index + 2 for event in node.events("log_compacted"))


def start(node: SandboxNode) -> None:
    node.start()
    resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))


class FullCluster(Cluster):
    """Nodes with one volume each. They share a machine, because the switch is too slow for gigabytes."""

    def __init__(self, stack: AsyncExitStack, directory: Path, mib: int, kind: str) -> None:
        self._machine = stack.enter_context(closing(Machine(1, directory)))
        connector = aiohttp.TCPConnector(socket_factory=self._machine.socket, limit=1000)
        timeout = aiohttp.ClientTimeout(total=2 * HANG_S)
        super().__init__([], aiohttp.ClientSession(connector=connector, timeout=timeout))
        stack.push_async_callback(self.session.close)
        self._stack, self._mib = stack, mib
        self._value = partial(value, kind, min(400_000, 2000 * mib))
        self._seeds = count()
        self.environment: dict[str, str] = {}
        """The variables of the nodes that are added."""
        self.acknowledged: dict[int, int] = {}
        """The seed of each key's value."""
        self._retried: set[int] = set()

    def grow_to(self, size: int) -> None:
        machine = self._machine
        for number in range(len(self.nodes), size):
            joins = [f"--retry-join={machine.address}:{node.peer_port}" for node in self.nodes]
            flags = [
                *(joins or ["--bootstrap-expect=1"]), *LONG_TIMEOUTS, "--dns-port=-1",
                f"--log-bytes-max={self._mib << 15}",  # the default's share of 1 GiB
            ]  # fmt: skip
            name = f"kvnode-{number}"
            volume = Volume(machine, self._mib, f"{name}-volume")
            self._stack.callback(volume.delete)
            node = SandboxNode(
                name, machine.directory / name, HTTP_PORT + number, PEER_PORT + number, flags,
                environment=self.environment, machine=machine, volume=volume,
            )  # fmt: skip
            self._stack.callback(node.kill)
            self.nodes.append(node)
            start(node)

    async def store(self, keys: Iterable[int]) -> None:
        """Write new values. A write is retried while the cluster reclaims space."""
        for key in keys:
            seed = next(self._seeds)
            if not await self._put(key, seed):
                self._retried.add(seed)
                await self.until(partial(self._put, key, seed), f"{key} is written", 300)
            self.acknowledged[key] = seed

    async def _put(self, key: int, seed: int) -> bool:
        with suppress(aiohttp.ClientError, TimeoutError):
            url = f"{self.nodes[0].url}/v1/kv/data/{key:05}"
            async with self.session.put(url, data=self._value(seed)) as response:
                return await response.read() == b"true"
        return False

    async def verify(self, node: SandboxNode) -> None:
        for key, seed in self.acknowledged.items():
            is_equal = await self.read(node, f"/v1/kv/data/{key:05}?raw") == self._value(seed)
            assert is_equal, f"{node.name} has a wrong value for {key}"

    @asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        """Wait afterwards until every node is a ready voter with all data, and print statistics."""
        began = time.monotonic()
        self._retried.clear()
        yield
        await healthy(self, CATCH_UP_TIMEOUT_S)
        await self.write(self.nodes[0], "phase", name, CATCH_UP_TIMEOUT_S)
        for node in self.nodes:
            assert await self.get(node, "phase") == name
        used = " ".join(f"{fullness(node):.0%}" for node in self.nodes)
        took_s = time.monotonic() - began
        print(f"{name}: {took_s:.0f} s, {len(self._retried)} writes retried, {used}", flush=True)


@sized("mib", 32, 1024)
@pytest.mark.parametrize("kind", ["random", *soak("json")])
async def test_cluster_on_nearly_full_volumes_heals_itself(
    tmp_path: Path, kind: str, mib: int
) -> None:
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, kind)
        cluster.grow_to(1)
        first = cluster.nodes[0]
        await cluster.ready()
        async with cluster.phase("fill"):
            await cluster.store(takewhile(lambda _: fullness(first) < 0.5, count()))
            # The log and running compactions take space only briefly, so the volume must stay that full.
            samples: list[float] = []
            while len(samples) < 20 or max(samples[-20:]) - min(samples[-20:]) > 0.001:
                while fullness(first) < 0.7:
                    await cluster.store([len(cluster.acknowledged)])
                await asyncio.sleep(0.1 + mib / 2048)
                samples.append(fullness(first))
        keys = list(cluster.acknowledged)
        overwritten = keys if mib >= 1024 else keys[::8]
        print(f"{len(keys)} keys")

        async with Writers(cluster, 1, "w", paced=True) as writers:
            async with cluster.phase("grow to 3"):
                cluster.grow_to(3)
            _, wiped, late = cluster.nodes
            async with cluster.phase("wipe a follower"):
                wiped.kill()
                wiped.wipe()
                start(wiped)
            async with cluster.phase("overwrite in order, with a follower down"):
                late.kill()
                index = int((await cluster.status(first))["last_log_index"])
                await cluster.store(overwritten)
                for node in (first, wiped):
                    await cluster.until(partial(has_compacted, node, index), "the log is compacted")
                since = late.log_end
                start(late)
                has_loaded = partial(late.events, "snapshot_loaded", since=since)
                await cluster.until(has_loaded, "the follower catches up", CATCH_UP_TIMEOUT_S)
                assert late.events("state_discarded")
            async with cluster.phase("overwrite in random order"):
                await cluster.store(random.Random(0).sample(overwritten, len(overwritten)))
            async with cluster.phase("grow to 5"):
                cluster.grow_to(5)
            await writers.progress()

        await cluster.verify(cluster.nodes[-1])
        await digests_equal(cluster)
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        async with cluster.phase("delete 70%"):
            for key in keys[: len(keys) * 7 // 10]:

                async def is_deleted(url: str = f"{first.url}/v1/kv/data/{key:05}") -> bool:
                    async with cluster.session.delete(url) as response:
                        return response.ok

                await cluster.until(is_deleted, f"{key} is deleted")
            await cluster.until(
                lambda: max(map(fullness, cluster.nodes)) < 0.5,
                "the space is free",
                CATCH_UP_TIMEOUT_S,
            )
        assert all(node.is_running for node in cluster.nodes)
        assert [len(node.events("node_started")) for node in cluster.nodes] == [1, 2, 2, 1, 1]
        check_logs(cluster)
