"""Failed syncs, and processes that are killed during a sync (RC-1, RC-8, RC-9)."""

import random
import re
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_machines, lacks_strace
from tests.support.chaos.sandbox_cluster import SandboxCluster, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost
from tests.support.tiers import sized, soak

WHY = lacks_machines() or lacks_strace()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
KILL_AT = "inject=fdatasync,fsync:signal=KILL:when={}"


async def check_everything(cluster: SandboxCluster, writers: Writers, prefix: str) -> None:
    await healthy(cluster)
    for node in cluster.nodes:
        check_no_write_lost(writers, await cluster.dump(node, prefix))
    await digests_equal(cluster)
    check_logs(cluster)


async def test_failed_sync_stops_the_node_and_is_never_retried(tmp_path: Path) -> None:
    """The node logs the cause and exits with 1, and no acknowledged write is lost (RC-8)."""
    async with sandbox_cluster(tmp_path) as cluster:
        for role in ("follower", "leader"):
            await healthy(cluster)
            leader = await cluster.leader()
            victim = leader if role == "leader" else cluster.others(leader)[0]
            async with Writers(cluster, 4, role, paced=True) as writers:
                await writers.progress()
                inject = "inject=fdatasync:error=EIO:when=3"
                with victim.traced("-e", "trace=fdatasync,fsync", "-e", inject):
                    assert await victim.exited() == 1, cluster.tails()
                # The other nodes keep accepting writes.
                await writers.progress()
            last = victim.events("node_must_stop")[-1]
            assert last["reason"] == "DiskFailed"
            assert re.search(r"cannot sync \S+: Input/output error", last["error"]), last
            assert "check the volume" in last["advice"]
            assert victim.events()[-1]["event"] == "node_must_stop", "logged after stopping"
            trace = (victim.directory / "strace").read_text()
            # strace counts syncs per thread, so only the first error matters.
            path, after = re.split(r"\(\d+<([^>]*)>\)\s*= -1 EIO", trace, maxsplit=1)[1:]
            assert f"<{path}>) = 0" not in re.sub(r"\s+=", " =", after), "the sync was retried"
            victim.start()
            await check_everything(cluster, writers, f"{role}/")


@pytest.mark.gate
@pytest.mark.parametrize("number", [6, 20, *soak(1, 13)])
async def test_node_killed_at_a_sync_during_first_start_recovers(
    tmp_path: Path, number: int
) -> None:
    """Interrupts writing the identity, journal, bootstrap state or first entries (RC-9, RC-50)."""
    async with sandbox_cluster(tmp_path, start=False) as cluster:
        victim, *others = cluster.nodes  # the first node by name bootstraps the cluster
        victim.start("-e", "trace=fdatasync,fsync", "-e", KILL_AT.format(number))
        for node in others:
            node.start()
        async with Writers(cluster, 2, "w", paced=True) as writers:
            assert await victim.exited() == -9, cluster.tails()
        victim.start()
        await healthy(cluster)
        async with Writers(cluster, 2, "v") as more:
            await more.progress()
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
            check_no_write_lost(more, await cluster.dump(node, "v/"))
        check_logs(cluster)


@pytest.mark.gate
@sized("rounds", 1, 10)
async def test_killing_all_nodes_at_random_syncs_loses_nothing(tmp_path: Path, rounds: int) -> None:
    """Each node is killed at a different sync while writes are in flight (RC-1)."""
    rng = random.Random(5)
    async with sandbox_cluster(tmp_path, flags=["--log-entries-max=100"]) as cluster:
        for iteration in range(rounds):
            await healthy(cluster)
            for node in cluster.nodes:
                node.kill()
            numbers = [rng.randrange(2, 60) for _ in cluster.nodes]
            for node, number in zip(cluster.nodes, numbers, strict=True):
                node.start("-e", "trace=fdatasync,fsync", "-e", KILL_AT.format(number))
            async with Writers(cluster, 4, f"turn{iteration}") as writers:
                # After the quorum is lost, the last node may never sync again.
                await cluster.until(
                    lambda: sum(node.is_running for node in cluster.nodes) <= 1,
                    f"kills at syncs {numbers}",
                )
            for node in cluster.nodes:
                node.kill()
                node.start()
            await check_everything(cluster, writers, f"turn{iteration}/")
