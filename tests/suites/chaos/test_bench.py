"""``kvnode bench --verify`` while the leader is killed."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

import pytest

from tests.support.processes import running_cluster

pytestmark = pytest.mark.integration


async def test_bench_verifies_all_writes_after_the_leader_is_killed(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        addresses = ",".join(node.url for node in cluster.nodes)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "kvnode", "bench", "--mix", "put=3,get=1", "-d", "12", "-c", "16",
            "--rate", "100", "--keys", "200", "--verify", "-o", "json", "--http-addr", addresses,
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
    assert document["connections_lost"]
    assert document["operations"]["put"]["answered"]
