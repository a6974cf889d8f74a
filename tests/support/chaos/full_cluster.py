"""A cluster of real processes on small volumes, which a test fills."""

import os
import resource
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from itertools import count
from pathlib import Path

import aiohttp

from tests.support.chaos.guarantees import healthy
from tests.support.chaos.machines import NamespaceMachine, Volume
from tests.support.chaos.sandbox_cluster import HTTP_PORT, PEER_PORT, SandboxNode
from tests.support.processes import LONG_TIMEOUTS, Cluster
from tests.support.values import value
from tests.support.waiting import HANG_S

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
        self._machine = stack.enter_context(closing(NamespaceMachine(1, directory)))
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
