"""A nearly full cluster can be saved, and restored into volumes of the same size.

The nodes are real processes, each on a small file system.
"""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.archives import archive, key, state
from tests.support.chaos.guarantees import digests_equal
from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, running_cluster
from tests.support.small_volumes import free_bytes, full_and_noticed, text_of, volume

pytestmark = pytest.mark.integration
VOLUME_MIB = 32


async def snapshot(node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    """Run the command in its own process, because a rejected upload leaves its socket open until exit.

    aiohttp closes the connection gracefully, and does not wait for the unsent part of the body.
    """
    command = [sys.executable, "-m", "kvnode", "snapshot", *words, "--http-addr", node.url]
    return await asyncio.to_thread(
        subprocess.run, command, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )


async def last_backup(cluster: Cluster, node: Node) -> float:
    lines = (await text_of(cluster, node, "/metrics")).splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("kvnode_backup_last"))


async def write_until_70_percent_full(cluster: Cluster, node: Node) -> dict[str, bytes]:
    """Return the values, which take only 38%, because the node can reclaim the space of its log."""
    rng, stored = Random(0), {}
    while len(stored) < 256 or free_bytes(node) > 0.3 * (VOLUME_MIB << 20):
        name, value = str(rng.getrandbits(64)), rng.randbytes(50_000)
        async with cluster.session.put(f"{node.url}/v1/kv/{name}", data=value) as response:
            # Only a compaction that briefly takes the reserve may reject a write.
            assert response.status == 200 or "nearly full" in await response.text()
            if response.status == 200:
                stored[name] = value
    return stored


@pytest.mark.gate
async def test_backup_of_a_full_volume_restores_into_a_new_cluster(tmp_path: Path) -> None:
    first, second = str(tmp_path / "70.snap"), str(tmp_path / "100.snap")
    with ExitStack() as volumes:
        for name in ("old/kvnode-0", "new/kvnode-0", "new/kvnode-1", "new/kvnode-2"):
            volumes.enter_context(volume(tmp_path / name / "data", VOLUME_MIB))
        async with (
            running_cluster(tmp_path / "old", 1) as old,
            running_cluster(tmp_path / "new", flags=LONG_TIMEOUTS) as new,
        ):
            await old.ready()
            source, target = old.nodes[0], new.nodes[0]
            expected = await write_until_70_percent_full(old, source)
            saved = await snapshot(source, "save", first)
            assert saved.returncode == 0, saved.stderr
            recorded = await last_backup(old, source)
            assert recorded > 0

            source.stop()
            source.start()
            await old.ready()
            assert await last_backup(old, source) == recorded, "the time survives a restart"

            async with full_and_noticed(old, source) as added:
                expected |= added
                saved = await snapshot(source, "save", second)
                assert saved.returncode == 0, saved.stderr
                assert await last_backup(old, source) > recorded
                assert free_bytes(source) == 0

            rejected = await snapshot(source, "restore", second)
            assert "restore into a new cluster" in rejected.stderr, (
                "both states do not fit together"
            )
            assert await old.dump(source) == expected

            await new.ready()
            restored = await snapshot(target, "restore", second)
            assert restored.returncode == 0, restored.stderr
            for node in new.nodes:
                assert await new.dump(node) == expected
            await digests_equal(new)
            assert new.events("restore_moving_keys")


@pytest.mark.gate
async def test_restore_that_outgrows_the_volume_fails_and_frees_its_space(tmp_path: Path) -> None:
    """The archive fits, because gzip halves hexadecimal text. The engine's LZ4 does not."""
    rng, path = Random(0), tmp_path / "large.snap"
    values = [rng.randbytes(20_000).hex().encode() for _ in range(800)]
    path.write_bytes(archive(state([key(b"%05d" % at, one) for at, one in enumerate(values)])))
    with volume(tmp_path / "kvnode-0/data", VOLUME_MIB):
        async with running_cluster(tmp_path, 1) as cluster:
            await cluster.ready()
            (node,) = cluster.nodes
            assert await cluster.put(node, "old", "kept")
            rejected = await snapshot(node, "restore", str(path))
            assert "enlarge the volumes" in rejected.stderr, rejected.stderr
            await cluster.until(partial(cluster.put, node, "new", "accepted"), "a write succeeds")
            assert await cluster.dump(node) == {"old": b"kept", "new": b"accepted"}
