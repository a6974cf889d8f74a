"""``kvnode bench --verify`` while the leader is killed."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import Cluster, Node, running_cluster
from tests.support.tiers import sized

pytestmark = pytest.mark.integration


async def bench_while_killing(cluster: Cluster, node: Node) -> dict[str, Any]:
    """Kill a node once the load has begun. Return the document of the run, which must succeed."""
    addresses = ",".join(each.url for each in cluster.nodes)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "kvnode", "bench", "--mix", "put=3,get=1", "-d", "12", "-c", "16",
        "--rate", "100", "--keys", "200", "--verify", "-o", "json", "--http-addr", addresses,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    assert process.stderr is not None
    while b"/s" not in (line := await process.stderr.readline()):
        assert line, "bench exited early"
    node.kill()
    stdout, stderr = await process.communicate()
    assert process.returncode == 0, stderr.decode()
    return json.loads(stdout)


@pytest.mark.gate
@sized("failovers", 1, 20)
async def test_bench_verifies_all_writes_after_the_leader_is_killed(
    tmp_path: Path, failovers: int
) -> None:
    async with running_cluster(tmp_path) as cluster:
        for _ in range(failovers):
            await cluster.ready()
            leader = await cluster.leader()
            document = await bench_while_killing(cluster, leader)
            assert document["verified"] == {"keys": 200, "lost": []}
            assert document["connections_lost"]
            assert document["operations"]["put"]["answered"]
            leader.start()
