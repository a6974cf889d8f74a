"""Jumps of the wall clock do not affect the cluster."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.machines import lacks_faketime, lacks_machines
from tests.chaos.sandbox_cluster import SandboxCluster, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost, retry_scenario

WHY = lacks_machines() or lacks_faketime()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(120),
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
YEAR_S = 365.25 * 86400
SEEN_AFTER_S = 2.5
"""libfaketime rereads its offset every second or two."""


async def test_clocks_that_jump_by_years_cause_no_election_and_no_pause(tmp_path: Path) -> None:
    """Timeouts, leases and deadlines use the monotonic clock (RC-61)."""
    async with sandbox_cluster(tmp_path, fake_clock=True) as cluster:
        await healthy(cluster)
        async with Writers(cluster, 3, "w", paced=True) as writers:
            await writers.first_after(0.0, 10.0)
            for old, new in pairwise((0.0, 5 * YEAR_S, -10 * YEAR_S, 3600.0)):
                await retry_scenario(partial(jump, cluster, writers, old, new))
        leader = await cluster.lab_leader()
        await cluster.write(leader, "last", "1")
        check_no_write_lost(writers, await cluster.dump(leader, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
        # Check the test setup: the process must really see a different year.
        leader.set_clock(5 * YEAR_S)
        await asyncio.sleep(SEEN_AFTER_S)
        await asyncio.to_thread(leader.stop)
        years = [int(event["timestamp"][:4]) for event in leader.events()]
        assert years[-1] >= years[0] + 5, years


async def jump(cluster: SandboxCluster, writers: Writers, old: float, new: float) -> list[str]:
    """Move the leader's clock one way and the followers' the other. Return any problems."""
    leader = await cluster.lab_leader()
    before = await cluster.status(leader)
    assert before is not None
    began = time.monotonic()
    for node in cluster.lab_nodes:
        node.set_clock(new if node is leader else -new / 2)
    await asyncio.sleep(SEEN_AFTER_S)
    gap = writers.longest_gap(began)
    after = await cluster.status(leader)
    assert after is not None
    trouble = []
    if (after["state"], after["term"]) != (before["state"], before["term"]):
        trouble.append(
            f"{before['state']} in term {before['term']} became {after['state']} in {after['term']}"
        )
    if gap >= 1.0:
        trouble.append(f"nothing was written for {gap:.1f} s")
    if trouble:  # reset the clocks for a retry with the current leader
        leader = await cluster.lab_leader()
        for node in cluster.lab_nodes:
            node.set_clock(old if node is leader else -old / 2)
        await asyncio.sleep(SEEN_AFTER_S)
    return trouble
