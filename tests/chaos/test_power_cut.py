"""Power cuts, which discard unsynced data, on one node or on all (RC-1, RC-6, RC-9)."""

from __future__ import annotations

import asyncio
import json
import random
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.machines import lacks_machines, lacks_volumes
from tests.chaos.sandbox_cluster import SandboxNode, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost

WHY = lacks_machines() or lacks_volumes()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(240),
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
ROUNDS = 4


def cut_power(nodes: list[SandboxNode]) -> None:
    """Cut the volumes before killing the processes, so that no later write reaches a disk."""
    for node in nodes:
        assert node.volume is not None
        node.volume.cut_power()
    for node in nodes:
        node.kill()
    for node in nodes:
        assert node.volume is not None
        node.volume.unmount()
        node.volume.mount()


async def test_a_power_cut_of_all_nodes_loses_nothing_acknowledged(tmp_path: Path) -> None:
    """The storage engine does not sync its writes, so they are recovered from the synced Raft log."""
    rng = random.Random(9)
    total = 0
    # Snapshot and compact often, so that some power cuts interrupt these operations.
    async with sandbox_cluster(tmp_path, volume_mib=64, flags=["--log-entries-max=100"]) as cluster:
        for iteration in range(ROUNDS):
            await healthy(cluster)
            async with Writers(cluster, 6, f"turn{iteration}") as writers:
                await writers.first_after(0.0, 20.0)
                await asyncio.sleep(rng.uniform(0.2, 2.0))
                await asyncio.to_thread(cut_power, cluster.lab_nodes)
            for node in cluster.lab_nodes:
                node.start()
            await healthy(cluster)
            for node in cluster.lab_nodes:
                check_no_write_lost(writers, await cluster.dump(node, f"turn{iteration}/"))
            total += len(writers.acknowledged)
        await digests_equal(cluster)
        check_logs(cluster)
    print(json.dumps({"rounds": ROUNDS, "acknowledged": total, "lost": 0}))


async def test_power_cut_of_the_leader_loses_nothing_acknowledged(tmp_path: Path) -> None:
    async with sandbox_cluster(tmp_path, volume_mib=64) as cluster:
        await healthy(cluster)
        leader = await cluster.lab_leader()
        async with Writers(cluster, 4, "w") as writers:
            await writers.first_after(0.0, 20.0)
            await asyncio.to_thread(cut_power, [leader])
            await cluster.lab_leader()
            leader.start()
            await healthy(cluster)
        for node in cluster.lab_nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
