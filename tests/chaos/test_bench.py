"""``kvnode bench --verify`` while the leader is killed."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

import pytest

from tests.chaos.processes import running_cluster

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(120)]


async def test_bench_verifies_all_writes_after_the_leader_is_killed(tmp_path: Path) -> None:
    """No acknowledged write is lost, and the outage lasts less than five seconds."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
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
        leader.kill()
        stdout, stderr = await process.communicate()
        assert process.returncode == 0, stderr.decode()
        document = json.loads(stdout)
        assert document["verified"] == {"keys": 200, "lost": []}
        assert document["connections_lost"] > 0
        assert document["operations"]["put"]["answered"] > 500
        assert document["longest_gap_ms"] < 5000
        print(json.dumps({k: document[k] for k in ("per_second", "longest_gap_ms", "nodes")}))
