"""Backups and purges on a volume that is about half full (RC-70, RC-84)."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path

import aiohttp
import pytest

from kvnode.cli.commands.snapshot import summarize_archive
from kvnode.common.diagnosis import analyze
from kvnode.common.net.documents.nodes import parse_nodes
from tests.support.chaos.full_cluster import FullCluster, fullness, start
from tests.support.chaos.machines import lacks_volumes
from tests.support.engine_files import files_containing
from tests.support.tiers import sized, soak

WHY = lacks_volumes()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
KEYS = 950
"""Their values take 380 MB of each GiB."""


class Server:
    """A single node, and a client whose overwrites must never be rejected."""

    def __init__(self, cluster: FullCluster, mib: int) -> None:
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.value_bytes = 400_000 * mib // 1024
        self.random = random.Random(0)
        self.fullness_max = 0.0
        self._pause_s = mib / 1024 / 8
        """Limits the rate of overwrites to about 3 MB/s."""

    async def _put(self, key: str, value: bytes) -> bool:
        self.fullness_max = max(self.fullness_max, fullness(self.node))
        async with self.cluster.session.put(f"{self.node.url}/v1/kv/{key}", data=value) as response:
            return await response.text() == "true"

    async def store(self, key: str, value: bytes) -> None:
        """Write without a pause. That can outrun compaction on a small volume, so it is retried."""
        await self.cluster.until(lambda: self._put(key, value), f"{key} is written")

    async def write(self, number: int) -> None:
        await self.store(f"data/{number:05}", self.random.randbytes(self.value_bytes))

    async def overwrite(self, number: int) -> None:
        assert await self._put(f"data/{number:05}", self.random.randbytes(self.value_bytes))
        await asyncio.sleep(self._pause_s)

    async def begin_backup(self) -> aiohttp.ClientResponse:
        timeout = aiohttp.ClientTimeout(total=900)
        return await self.cluster.session.get(f"{self.node.url}/v1/snapshot", timeout=timeout)

    async def warnings(self) -> str:
        diagnosis = analyze(parse_nodes(await self.cluster.pods(self.node)))
        assert not any("purge" in problem.summary for problem in diagnosis.problems)
        return " ".join(diagnosis.warnings)

    def files_with(self, secrets: list[bytes]) -> list[str]:
        return files_containing(self.node.seen_data, [secret[8:32] for secret in secrets])


@pytest.fixture
async def server(tmp_path: Path, mib: int) -> AsyncIterator[Server]:
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, "random")
        cluster.grow_to(1)
        await cluster.ready()
        server = Server(cluster, mib)
        for number in range(KEYS):
            await server.write(number)
        print(f"{fullness(server.node):.0%} full at first")
        server.fullness_max = 0.0
        yield server
        print(f"{server.fullness_max:.0%} full at most")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("mib", soak(1024))
async def test_slow_backup_succeeds_while_every_file_is_replaced(
    server: Server, tmp_path: Path
) -> None:
    writes = 540  # on 1 GiB, as much as three minutes at 1.2 MB/s
    with (tmp_path / "backup").open("w+b") as file:
        async with await server.begin_backup() as response:
            for _ in range(writes):
                await server.overwrite(server.random.randrange(KEYS))
                file.write(await response.content.readexactly(KEYS * server.value_bytes // writes))
            file.write(await response.content.read())
        file.seek(0)
        assert summarize_archive(file).size > KEYS * server.value_bytes
    assert not server.node.events("read_cancelled")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("mib", soak(1024))
async def test_backup_that_cannot_fit_is_cancelled_and_writes_continue(server: Server) -> None:
    async with await server.begin_backup() as response:
        for number in count():
            await server.overwrite(number * 37 % KEYS)
            if server.node.events("read_cancelled"):
                break
            await response.content.readexactly(server.value_bytes // 8)
        with pytest.raises(aiohttp.ClientPayloadError):
            await response.content.read()
    for number in range(100):
        await server.overwrite(number * 37 % KEYS)


@pytest.mark.gate
@sized("mib", 128, 1024)
async def test_purge_waits_for_a_backup_and_finishes_after_a_restart(server: Server) -> None:
    cluster = server.cluster
    node = server.node
    secrets = [server.random.randbytes(size) for size in (40, 1000, 20_000)]
    for value in secrets:
        await server.store("data/00500-password", value)
        for number in range(50):
            await server.write(number)

    async def waits() -> bool:
        return "waits for a backup" in await server.warnings()

    async with await server.begin_backup():
        # The backup retains the last secret. The others may have left the small history already.
        await server.store("data/00500-password", b"current")
        async with cluster.session.delete(f"{node.url}/history/data/?recurse") as response:
            assert response.ok
        assert "a purge is pending" in await server.warnings()
        await cluster.until(waits, "the purge waits")
        await cluster.until(
            lambda: not any(name.endswith(".seg") for name in server.files_with(secrets)),
            "the log is clean",
        )
        assert server.files_with(secrets)
        node.kill()
    start(node)
    await cluster.ready()
    while not node.events("purge_compacted"):
        await server.overwrite(server.random.randrange(KEYS))
    assert not server.files_with(secrets)
    assert not await server.warnings()
    assert await cluster.get(node, "data/00500-password") == "current"
