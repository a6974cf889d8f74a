"""A cluster applies every entry that it has accepted, even if the entry rewrites most of the data (RC-70)."""

import asyncio
import base64
import json
import random
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support.chaos.full_cluster import FullCluster, fullness
from tests.support.chaos.guarantees import digests_equal, healthy
from tests.support.chaos.machines import lacks_volumes
from tests.support.chaos.sandbox_cluster import SandboxNode
from tests.support.tiers import sized, soak

WHY = lacks_volumes()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]
TIMEOUT_S = 300.0


class LockHolder:
    """A session that fills the volumes with locked values."""

    def __init__(self, cluster: FullCluster, mib: int) -> None:
        self._cluster = cluster
        self._value_bytes = min(400_000, 2000 * mib)
        self._session = ""
        self.keys = 0

    def _value(self, key: int) -> bytes:
        return random.Random(key).randbytes(self._value_bytes)

    async def _put(self, path: str, **body: Any) -> Any:
        with suppress(aiohttp.ClientError, TimeoutError):
            async with self._cluster.session.put(
                self._cluster.nodes[0].url + path, **body
            ) as response:
                return await response.json() if response.ok else None
        return None

    async def lock(self, behavior: str, share: float) -> None:
        """Lock new keys until their values take this share of a volume."""
        cluster = self._cluster
        created = await self._put("/v1/session/create", json={"Behavior": behavior, "Checks": []})
        self._session = created["ID"]
        self.keys = int(share * cluster.nodes[0].volume.size / self._value_bytes)
        for key in range(self.keys):
            path = f"/v1/kv/locks/{key}?acquire={self._session}"
            await cluster.until(partial(self._put, path, data=self._value(key)), path, TIMEOUT_S)

    async def end(self) -> Any:
        return await self._put(f"/v1/session/destroy/{self._session}")

    async def verify(self, node: SandboxNode, behavior: str) -> None:
        for key in range(self.keys):
            body = await self._cluster.read(node, f"/v1/kv/locks/{key}")
            if behavior == "delete":
                assert not body
                continue
            (pair,) = json.loads(body)
            assert ("Session" in pair, pair["LockIndex"]) == (False, 1)
            is_equal = base64.b64decode(pair["Value"]) == self._value(key)
            assert is_equal, f"{node.name} has a wrong value for {key}"


async def fill(cluster: FullCluster, share: float) -> None:
    """Add unlocked keys, and wait until the log and the compactions leave the volume that full."""
    first, keys, samples = cluster.nodes[0], count(), [0.0]
    while len(samples) < 10 or max(samples[-10:]) - min(samples[-10:]) > 0.001:
        while fullness(first) < share:
            await cluster.store([next(keys)])
        await asyncio.sleep(0.1 + first.volume.size / (2 << 30))
        samples.append(fullness(first))


@pytest.mark.gate
@sized("mib", 32, 1024)
@pytest.mark.parametrize("behavior", ["release", *soak("delete")])
async def test_session_that_holds_most_of_the_volume_ends(
    tmp_path: Path, behavior: str, mib: int
) -> None:
    """One node loses power right after it has applied the entry, while it still rewrites the keys."""
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, "random")
        cluster.grow_to(3)
        await healthy(cluster)
        holder = LockHolder(cluster, mib)
        await holder.lock(behavior, 0.45)
        await fill(cluster, 0.7)
        victim = cluster.nodes[2]

        async def is_applied() -> bool:
            return b"Session" not in (await cluster.read(victim, "/v1/kv/locks/0?stale") or b"")

        async with cluster.phase("end the session"):
            ending = asyncio.ensure_future(holder.end())
            await cluster.until(is_applied, "the entry is applied", TIMEOUT_S)
            victim.volume.cut_power()
            victim.kill()
            victim.volume.unmount()
            victim.volume.mount()
            victim.start()
            await ending
        await holder.verify(victim, behavior)
        await cluster.verify(victim)
        await digests_equal(cluster)
        assert [len(node.events("node_started")) for node in cluster.nodes] == [1, 1, 2]


@pytest.mark.gate
@sized("mib", 32, 1024)
async def test_copies_cannot_fill_the_volume(tmp_path: Path, mib: int) -> None:
    """A tree that does not fit twice is copied, and then a large key thousands of times concurrently."""
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, "random")
        cluster.environment = {"KVNODE_COPY_BYTES_MAX": str(1 << 30)}
        cluster.grow_to(1)
        (node,) = cluster.nodes
        await cluster.ready()
        await fill(cluster, 0.55)

        async def copy(query: str) -> int:
            async with cluster.session.put(f"{node.url}/v1/kv/{query}") as response:
                return response.status

        assert await copy("tree/?copy=data/&recurse") == 500
        assert await copy("tree/?copy=data/0001&recurse") == 200
        statuses = await asyncio.gather(*[copy(f"c/{n}?copy=data/00000") for n in range(3000)])
        assert set(statuses) == {200, 500}
        await cluster.verify(node)
        assert len(node.events("node_started")) == 1
        assert not node.events("waiting_for_room")


@pytest.mark.gate
@sized("mib", 32, 1024)
async def test_many_short_entries_rewrite_all_keys(tmp_path: Path, mib: int) -> None:
    """Each key is locked with ``keep`` by a session of its own, and then all sessions end concurrently."""
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, "random")
        cluster.grow_to(1)
        (node,) = cluster.nodes
        await cluster.ready()
        await fill(cluster, 0.7)

        async def put(path: str, **body: Any) -> Any:
            async with cluster.session.put(node.url + path, **body) as response:
                return await response.json() if response.ok else None

        async def put_all(paths: list[str]) -> bool:
            """Send the requests concurrently, and keep the rejected ones for the next call."""
            results = await asyncio.gather(*map(put, paths))
            paths[:] = [path for path, result in zip(paths, results, strict=True) if not result]
            return not paths

        keys = list(cluster.acknowledged)
        sessions = [(await put("/v1/session/create", json={"Checks": []}))["ID"] for _ in keys]
        locks = [f"/v1/kv/data/{key:05}?keep&acquire={sessions[key]}" for key in keys]
        for paths in (locks, [f"/v1/session/destroy/{session}" for session in sessions]):
            async with cluster.phase(paths[0]):
                await cluster.until(partial(put_all, paths), "all succeed", TIMEOUT_S)
        await cluster.verify(node)
        assert len(node.events("node_started")) == 1
