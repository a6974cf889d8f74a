"""The feature level rises only after all nodes are upgraded, and older nodes are then rejected."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kvnode.feature_levels import LEVEL
from tests.support import released
from tests.support.processes import Cluster, Node, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]


def rejection(version: str) -> str:
    """Return the error with which a release rejects a data directory of the current feature level."""
    if version == released.FIRST:
        return "data format 2; this version of kvnode reads 1"
    return f"data of feature level {LEVEL}, which only kvnode newer than {version} understands"


async def replace(cluster: Cluster, node: Node) -> None:
    """Restart a node with the current version and automatic finalization disabled."""
    assert node.stop() == 0, cluster.tails()
    node.environment = {}
    node.flags.append("--finalize-after-s=0")
    node.start()
    await cluster.ready()


@pytest.mark.parametrize(
    "version", [each for each in released.versions() if released.level_of(each) < LEVEL]
)
async def test_level_rises_after_the_last_upgrade_and_old_nodes_are_then_rejected(
    version: str, tmp_path: Path
) -> None:
    old = released.environment(version)
    old_level = released.level_of(version)
    too_old = f"kvnode-0 runs kvnode {version}"
    async with running_cluster(tmp_path, environment=old) as cluster:
        await cluster.ready()
        first, *others = cluster.nodes
        for number, node in enumerate(others, 1):
            await replace(cluster, node)
            await cluster.write(node, f"during/{number}", "v")

            async def is_seen(node: Node = node) -> bool:
                found = await node.request_json("GET", "/upgrade")
                return "is unreachable" not in found["waiting_for"]

            await cluster.until(is_seen, "all members have reported their version")
            found = await node.request_json("GET", "/upgrade")
            assert (found["level"], found["next_level"]) == (old_level, LEVEL)
            assert too_old in found["waiting_for"]
            response = await node.request("POST", "/upgrade/finalize")
            assert response.status == 409, response.text
            assert too_old in response.text
        await replace(cluster, first)
        assert (await first.request_json("GET", "/upgrade"))["level"] == old_level, (
            "finalized automatically"
        )

        async def is_final() -> bool:
            return (await first.request("POST", "/upgrade/finalize")).status == 200

        await cluster.until(is_final, "the level is raised")

        async def all_use_it() -> bool:
            marks = [
                json.loads((node.data / "identity.json").read_text()) for node in cluster.nodes
            ]
            return all(mark["identity"]["level"] == LEVEL for mark in marks)

        await cluster.until(all_use_it, "every data directory has the new level")

        await cluster.write(first, "after", "v")
        assert first.stop() == 0
        before = (first.data / "identity.json").read_bytes()
        flags, first.flags = first.flags, first.flags[:-1]
        first.environment = dict(old)
        first.start()
        assert first.process is not None
        assert first.process.wait(30) == 1
        (messages,) = first.events("node_cannot_start")
        assert rejection(version) in messages["error"]
        assert (first.data / "identity.json").read_bytes() == before

        # With an empty volume, the old node keeps running but its join request is rejected.
        (first.directory / "data").rename(first.directory / "kept")
        first.start()

        async def is_rejected() -> bool:
            response = await first.request("GET", "/health/ready")
            wording = (
                "rejected the join request" if old_level > 1 else "does not let this node in yet"
            )
            return f"{wording}: {too_old}" in response.text

        async def is_up_and_rejected() -> bool:
            try:
                return await is_rejected()
            except (OSError, EOFError):
                return False

        await cluster.until(is_up_and_rejected, "the old node reports why it cannot join")
        assert len(await cluster.members(others[0])) == 3
        first.kill()

        first.wipe()
        (first.directory / "kept").rename(first.data)
        first.environment, first.flags = {}, flags
        first.start()
        await cluster.ready()
        assert await cluster.get(first, "after") == "v"
        assert await cluster.get(first, "during/1") == "v"
