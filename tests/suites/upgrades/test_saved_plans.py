"""The current version applies a plan that a release saved, and notices when it has become stale."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ENVIRONMENT, Node, running
from tests.support.released_volumes import FOLDER, Record, names, nodes_on, unpack

pytestmark = pytest.mark.integration

STALE = 4
"""The exit code for a stale plan."""


async def apply(name: str, node: Node) -> subprocess.CompletedProcess[str]:
    words = ["kv", "apply", f"--http-addr={node.url}", f"{FOLDER / name}.plan"]
    command = [sys.executable, "-m", "kvnode", *words]
    return await asyncio.to_thread(
        subprocess.run, command, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("name", names("plan"))
async def test_plan_of_a_release_is_applied_only_while_it_is_current(
    name: str, tmp_path: Path
) -> None:
    unpack(name, tmp_path)
    (node,) = nodes_on(tmp_path, Record.load(name), {})
    async with running([node]) as cluster:
        await cluster.ready()
        await cluster.write(node, "shop/equal", "edited")
        await cluster.write(node, "shop/unplanned", "v")
        before = await cluster.dump(node)
        stale = await apply(name, node)
        assert stale.returncode == STALE, stale.stderr
        named = {key for key in before if f"{key} was" in stale.stdout + stale.stderr}
        assert named == {"shop/equal", "shop/unplanned"}
        assert await cluster.dump(node) == before

        await cluster.write(node, "shop/equal", "old")
        await node.request_json("DELETE", "/v1/kv/shop/unplanned")
        applied = await apply(name, node)
        assert applied.returncode == 0, applied.stderr
        assert await cluster.dump(node) == {
            "shop/added": "käse".encode(),
            "shop/changed": b"new",
            "shop/equal": b"old",
            "shop/excluded": b"old",
        }

        await cluster.write(node, "shop/changed", "old")
        assert (await apply(name, node)).returncode == STALE
        assert await cluster.get(node, "shop/changed") == "old"
