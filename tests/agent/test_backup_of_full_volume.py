"""A backup needs no free space on the data volume. Real processes, each on a small file system."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from tests.agent.test_full_volumes import fill, free_bytes, relieve, text_of, volume
from tests.chaos.processes import Cluster, Node, cluster

pytestmark = pytest.mark.slow
VOLUME_MIB = 32


async def snapshot(node: Node, *words: str) -> Result:
    arguments = ["snapshot", *words, "--http-addr", node.url]
    return await asyncio.to_thread(CliRunner().invoke, app, arguments)


async def last_backup(made: Cluster, node: Node) -> float:
    lines = (await text_of(made, node, "/metrics")).splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("kvnode_backup_last"))


async def write_until_70_percent_full(made: Cluster, node: Node) -> None:
    rng = Random(0)
    while free_bytes(node) > 0.3 * (VOLUME_MIB << 20):
        url = f"{node.url}/v1/kv/{rng.getrandbits(64)}"
        async with made.session.put(url, data=rng.randbytes(50_000)) as response:
            # Only a compaction that briefly takes the reserve may reject a write.
            assert response.status == 200 or "nearly full" in await response.text()


async def test_backup_of_a_full_volume_restores_into_a_new_cluster(tmp_path: Path) -> None:
    first, second = str(tmp_path / "70.snap"), str(tmp_path / "100.snap")
    with (
        volume(tmp_path / "old/kvnode-0/data", VOLUME_MIB),
        volume(tmp_path / "new/kvnode-0/data", 3 * VOLUME_MIB),
    ):
        async with cluster(tmp_path / "old", 1) as old, cluster(tmp_path / "new", 1) as new:
            await old.ready()
            (source,), (target,) = old.nodes, new.nodes
            await write_until_70_percent_full(old, source)
            expected = await old.dump(source)
            saved = await snapshot(source, "save", first)
            assert saved.exit_code == 0, saved.output
            recorded = await last_backup(old, source)
            assert recorded > 0

            source.stop()
            source.start()
            await old.ready()
            assert await last_backup(old, source) == recorded, "the time survives a restart"

            fill(source, leave=1 << 19)

            async def is_full() -> bool:
                return bool(source.events("volume_full"))

            await old.until(is_full, "the node stops accepting entries")
            fill(source)
            saved = await snapshot(source, "save", second)
            assert saved.exit_code == 0, saved.output
            assert await last_backup(old, source) > recorded
            relieve(source)

            rejected = await snapshot(source, "restore", second)
            assert "not enough free space" in rejected.stderr, (
                "the old and the new data do not fit together"
            )
            assert await old.dump(source) == expected

            await new.ready()
            restored = await snapshot(target, "restore", second)
            assert restored.exit_code == 0, restored.output
            assert await new.dump(target) == expected
