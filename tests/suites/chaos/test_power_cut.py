"""Power cuts, which discard unsynced data, on one node or on all (RC-1, RC-6, RC-9)."""

import asyncio
import random
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_machines, lacks_volumes
from tests.support.chaos.sandbox_cluster import SandboxNode, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost
from tests.support.seeds import BASE_SEED
from tests.support.tiers import sized

WHY = lacks_machines() or lacks_volumes()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]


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


@sized("rounds", 2, 20)
async def test_a_power_cut_of_all_nodes_loses_nothing_acknowledged(
    tmp_path: Path, rounds: int
) -> None:
    """The storage engine does not sync its writes, so they are recovered from the synced Raft log."""
    rng = random.Random(BASE_SEED)
    # Snapshot and compact often, so that some power cuts interrupt these operations.
    async with sandbox_cluster(tmp_path, volume_mib=64, flags=["--log-entries-max=100"]) as cluster:
        for iteration in range(rounds):
            await healthy(cluster)
            async with Writers(cluster, 6, f"turn{iteration}") as writers:
                await cluster.compacted()
                await writers.progress(rng.randrange(500))
                await asyncio.to_thread(cut_power, cluster.nodes)
            for node in cluster.nodes:
                node.start()
            await healthy(cluster)
            for node in cluster.nodes:
                check_no_write_lost(writers, await cluster.dump(node, f"turn{iteration}/"))
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.gate
@sized("rounds", 2, 12)
async def test_crashes_during_a_burst_of_large_values_lose_nothing_acknowledged(
    tmp_path: Path, rounds: int
) -> None:
    """The storage engine then skips its write-ahead log, so a killed process loses writes too."""
    rng = random.Random(BASE_SEED)
    flags = ["--log-entries-max=20", "--write-buffer-bytes=65536"]
    async with sandbox_cluster(tmp_path, volume_mib=256, flags=flags) as cluster:

        def is_in_burst() -> bool:
            return all(any(node.seen_data.glob("state/*/*.blob")) for node in cluster.nodes)

        for iteration in range(rounds):
            await healthy(cluster)
            async with Writers(cluster, 4, f"turn{iteration}", value_bytes=20_000) as writers:
                await cluster.until(is_in_burst, "blob files on all nodes")
                await writers.progress(rng.randrange(100))
                if iteration % 2:
                    await asyncio.to_thread(cut_power, cluster.nodes)
                else:
                    for node in cluster.nodes:
                        node.kill()
            for node in cluster.nodes:
                node.start()
            await healthy(cluster)
            for node in cluster.nodes:
                check_no_write_lost(writers, await cluster.dump(node, f"turn{iteration}/"))
            await cluster.until(lambda: not is_in_burst(), "the end of the burst")
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.gate
async def test_power_cut_of_the_leader_loses_nothing_acknowledged(tmp_path: Path) -> None:
    async with sandbox_cluster(tmp_path, volume_mib=64) as cluster:
        await healthy(cluster)
        leader = await cluster.leader()
        async with Writers(cluster, 4, "w", paced=True) as writers:
            await writers.progress()
            await asyncio.to_thread(cut_power, [leader])
            await cluster.leader()
            leader.start()
            await healthy(cluster)
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
