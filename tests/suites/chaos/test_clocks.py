"""Jumps of the wall clock do not affect the cluster."""

import asyncio
import signal
import time
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_faketime, lacks_machines
from tests.support.chaos.sandbox_cluster import SandboxCluster, SandboxNode, sandbox_cluster
from tests.support.processes import LONG_TIMEOUTS, Writers, check_no_write_lost

WHY = lacks_machines() or lacks_faketime()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
YEAR_S = 365.25 * 86400


@pytest.mark.gate
async def test_clocks_that_jump_by_years_cause_no_election(tmp_path: Path) -> None:
    """Timeouts, leases and deadlines use the monotonic clock (RC-61)."""
    async with sandbox_cluster(tmp_path, flags=LONG_TIMEOUTS, fake_clock=True) as cluster:
        await healthy(cluster)
        leader, term = await cluster.leader(), await cluster.highest_term()
        async with Writers(cluster, 3, "w", paced=True) as writers:
            for years in (5, -10, 0):
                await jump(cluster, leader, years)
                await asyncio.gather(
                    *(jump(cluster, node, -years) for node in cluster.others(leader))
                )
                await writers.progress(30)
        assert (await cluster.leader(), await cluster.highest_term()) == (leader, term)
        check_no_write_lost(writers, await cluster.dump(leader, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)


async def jump(cluster: SandboxCluster, node: SandboxNode, years: int) -> None:
    """Offset a node's clock, and wait until its log shows that libfaketime has applied the offset."""
    node.set_clock(years * YEAR_S)

    def has_jumped() -> bool:
        node.signal(signal.SIGHUP)  # a reload is logged
        logged = datetime.fromisoformat(node.events()[-1]["timestamp"]).timestamp()
        return round((logged - time.time()) / YEAR_S) == years

    await cluster.until(has_jumped, f"{node.name} sees another year")
