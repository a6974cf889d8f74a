"""No acknowledged write is lost when the leader or all nodes get SIGKILL under load."""

import random
import statistics
import time
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import digests_equal
from tests.support.processes import Cluster, Writers, check_no_write_lost, running_cluster
from tests.support.seeds import BASE_SEED
from tests.support.tiers import sized

pytestmark = pytest.mark.slow


@sized("rounds", 2, 20)
async def test_acknowledged_writes_survive_sigkill_of_all_nodes(
    tmp_path: Path, rounds: int
) -> None:
    """An acknowledged write is on the disks of a quorum, whenever the kill happens (RC-1, RC-8)."""
    rng = random.Random(BASE_SEED)
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        for number in range(rounds):
            async with Writers(cluster, 8, f"round{number}") as writers:
                await writers.progress(rng.randrange(50, 500))
                for node in rng.sample(cluster.nodes, len(cluster.nodes)):
                    node.kill()
            for node in cluster.nodes:
                node.start()
            await cluster.ready()
            for node in cluster.nodes:
                check_no_write_lost(writers, await cluster.dump(node, f"round{number}/"))
        await digests_equal(cluster)


@sized("rounds", 2, 20)
async def test_writes_resume_after_sigkill_of_the_leader(tmp_path: Path, rounds: int) -> None:
    """A new leader takes over, and nothing that the old one acknowledged is lost."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        for number in range(rounds):
            await fail_over(cluster, f"round{number}")
        await digests_equal(cluster)


@pytest.mark.soak
@pytest.mark.alone
async def test_median_failover_takes_less_than_three_seconds(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        outages_s = [await fail_over(cluster, f"round{number}") for number in range(9)]
    assert statistics.median(outages_s) < 3, outages_s


async def fail_over(cluster: Cluster, prefix: str) -> float:
    """Kill and restart the leader, check that no write is lost, and return the outage in seconds."""
    async with Writers(cluster, 8, prefix) as writers:
        await writers.progress(100)
        leader = await cluster.leader()
        leader.kill()
        killed_at = time.monotonic()
        await writers.progress()
        outage_s = time.monotonic() - killed_at
    leader.start()
    await cluster.ready()
    check_no_write_lost(writers, await cluster.dump(leader, f"{prefix}/"))
    return outage_s
