"""``kvnode bench --verify`` while the leader is killed."""

from __future__ import annotations

import asyncio
import json
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.support.processes import Cluster, retry_scenario, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120)]


async def test_bench_verifies_all_writes_after_the_leader_is_killed(tmp_path: Path) -> None:
    """No acknowledged write is lost, and the outage lasts less than five seconds."""
    async with running_cluster(tmp_path) as cluster:
        await retry_scenario(partial(kill_leader_during_bench, cluster))


async def kill_leader_during_bench(cluster: Cluster) -> list[str]:
    """Check that no write is lost, and return the problems that a pause can cause."""
    for node in cluster.nodes:
        if not node.is_running:
            node.start()
    await cluster.ready()
    addresses = ",".join(node.url for node in cluster.nodes)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "kvnode", "bench", "--mix", "put=3,get=1", "-d", "6", "-c", "16",
        "--keys", "200", "--verify", "-o", "json", "--http-addr", addresses,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    assert process.stderr is not None
    while b"/s" not in (line := await process.stderr.readline()):
        assert line, "bench exited early"
    leader = await cluster.leader()
    leader.kill()
    stdout, stderr = await process.communicate()
    assert process.returncode == 0, stderr.decode()
    document = json.loads(stdout)
    assert document["verified"] == {"keys": 200, "lost": []}
    print(json.dumps({k: document[k] for k in ("per_second", "longest_gap_ms", "nodes")}))
    problems = []
    if not document["connections_lost"]:
        problems.append("the kill broke no connection")
    if (puts := document["operations"]["put"]["answered"]) <= 500:
        problems.append(f"only {puts} writes succeeded")
    if document["longest_gap_ms"] >= 5000:
        problems.append(f"the outage lasted {document['longest_gap_ms']} ms")
    return problems
