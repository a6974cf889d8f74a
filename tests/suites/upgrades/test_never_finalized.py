"""A cluster of the previous release must be finalized before a rolling upgrade can proceed (RC-88)."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.server.core.feature_levels import LEVEL_FLOOR
from tests.support import released
from tests.support.chaos.guarantees import digests_equal
from tests.support.processes import Node, running
from tests.support.released_volumes import Record, nodes_on, unpack

pytestmark = pytest.mark.integration


async def conditions_of(node: Node) -> dict[str, str]:
    """Return the message of each of a node's conditions, by code."""
    try:
        response = await node.request("GET", "/pods?format=json")
    except OSError, EOFError:  # it is still starting
        return {}
    pods = response.json if response.status == 200 else []
    own = [each for pod in pods if pod["name"] == node.name for each in pod["conditions"]]
    return {each["code"]: each["message"] for each in own}


async def test_upgraded_follower_stays_unready_until_the_cluster_is_finalized(
    tmp_path: Path,
) -> None:
    name, level = "0.9.0-three", 7
    record = Record.load(name)
    record.flags += ["--finalize-after-s=0", "--leader-wait-s=2"]
    unpack(name, tmp_path)
    async with running(nodes_on(tmp_path, record, released.environment())) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        follower = cluster.others(leader)[0]
        assert follower.stop() == 0
        follower.environment = {}
        follower.start()

        async def condition() -> str | None:
            return (await conditions_of(follower)).get("level_below_floor")

        assert "operator upgrade finalize" in await cluster.until(condition, "the condition")
        held = await follower.request("PUT", "/v1/kv/held", "v")
        assert "operator upgrade finalize" in held.text
        await cluster.write(leader, "meanwhile", "v")
        probe = await follower.request("GET", "/health/ready")
        assert probe.status == 503
        assert "operator upgrade finalize" in probe.text
        assert (await leader.request_json("GET", "/upgrade"))["level"] == level

        words = ["operator", "upgrade", "finalize", f"--http-addr={leader.url}"]
        command = [sys.executable, "-m", "kvnode", *words]
        await asyncio.to_thread(subprocess.run, command, env=released.ambient(), check=True)
        await cluster.ready()
        assert await condition() is None
        assert (await follower.request_json("GET", "/upgrade"))["level"] == LEVEL_FLOOR
        assert await cluster.get(follower, "meanwhile") == "v"
        assert await cluster.get(follower, "held") is None
        await digests_equal(cluster)
