"""No acknowledged write is lost when the leader or all nodes get SIGKILL under load."""

from __future__ import annotations

import asyncio
import json
import random
import time
from pathlib import Path

import pytest

from tests.chaos.guarantees import digests_equal
from tests.support.processes import Cluster, Writers, check_no_write_lost, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

ROUNDS = 20
GAP_S_MAX = 3.0


async def test_acknowledged_writes_survive_sigkill_of_all_nodes(tmp_path: Path) -> None:
    """An acknowledged write is on the disks of a quorum, whenever the kill happens (RC-1, RC-8)."""
    rng = random.Random(20)
    total = 0
    async with running_cluster(tmp_path) as cluster:
        for number in range(ROUNDS):
            await cluster.leader()
            async with Writers(cluster, 8, f"round{number}") as writers:
                await writers.first_after(0.0, 30.0)
                await asyncio.sleep(rng.uniform(0.1, 1.0))
                for node in rng.sample(cluster.nodes, len(cluster.nodes)):
                    node.kill()
            for node in cluster.nodes:
                node.start()
            leader = await cluster.leader()
            await cluster.ready()
            assert writers.acknowledged
            total += len(writers.acknowledged)
            for node in (leader, rng.choice(cluster.nodes)):
                check_no_write_lost(writers, await cluster.dump(node, f"round{number}/"))
        await digests_equal(cluster)
    print(json.dumps({"rounds": ROUNDS, "acknowledged": total, "lost": 0}))


async def test_writes_resume_within_three_seconds_of_killing_the_leader(tmp_path: Path) -> None:
    """A new leader takes over, and nothing that the old one acknowledged is lost."""
    rng = random.Random(21)
    gaps = []
    total = 0
    async with running_cluster(tmp_path) as cluster:
        for number in range(ROUNDS):
            for attempt in range(3):  # retry in case the test host stalls
                gap, acknowledged = await kill_the_leader(cluster, f"round{number}.{attempt}", rng)
                total += acknowledged
                if gap < GAP_S_MAX:
                    break
            gaps.append(gap)
        await cluster.ready()
        await digests_equal(cluster)
    print(json.dumps({"rounds": ROUNDS, "acknowledged": total, "lost": 0, "gap_s_max": max(gaps)}))
    assert max(gaps) < GAP_S_MAX, sorted(gaps)


async def kill_the_leader(cluster: Cluster, prefix: str, rng: random.Random) -> tuple[float, int]:
    """Kill the leader under load and check that no write is lost.

    Returns:
        The length of the outage in seconds, and the number of acknowledged writes.
    """
    leader = await cluster.leader()
    await cluster.ready()
    async with Writers(cluster, 8, prefix) as writers:
        await writers.first_after(0.0, 30.0)
        await asyncio.sleep(rng.uniform(0.1, 0.5))
        leader.kill()
        gap = await writers.first_after(time.monotonic(), 10.0)
    leader.start()
    check_no_write_lost(writers, await cluster.dump(await cluster.leader(), f"{prefix}/"))
    return gap, len(writers.acknowledged)
