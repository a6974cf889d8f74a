"""On a full volume, writes are rejected, other requests work, and recovery is automatic (RC-70)."""

import asyncio
import json
import random
from functools import partial
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_machines, lacks_volumes
from tests.support.chaos.sandbox_cluster import SandboxCluster, SandboxNode, sandbox_cluster
from tests.support.processes import LONG_TIMEOUTS, Writers, check_no_write_lost

WHY = lacks_machines() or lacks_volumes()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
MIB = 64
REASON = "the volume is nearly full"
TRANSFER_ERRORS = {"no_leader", "unavailable", "outcome_unknown"}


async def write(
    cluster: SandboxCluster, node: SandboxNode, key: str, size: int = 100
) -> tuple[int, str]:
    """Write through ``/kv`` and return the response's status and body."""
    async with cluster.session.put(f"{node.url}/kv/{key}", data=b"x" * size) as response:
        return response.status, await response.text()


def pids(cluster: SandboxCluster) -> list[int]:
    return [node.process.pid for node in cluster.nodes if node.process is not None]


async def test_nearly_full_volumes_reject_writes_and_serve_other_requests(tmp_path: Path) -> None:
    """Writes get a 503 with a reason and are not stored. Reads and deletes keep working."""
    async with sandbox_cluster(tmp_path, flags=LONG_TIMEOUTS, volume_mib=MIB) as cluster:
        await healthy(cluster)
        before, term = pids(cluster), await cluster.highest_term()
        leader = await cluster.leader()
        for number in range(4):
            await cluster.write(leader, f"k{number}", "kept")
        # The leader comes last, because it would transfer leadership to a follower that has space.
        for node in (*cluster.others(leader), leader):
            await asyncio.to_thread(node.volume.fill, MIB << 16)  # leave a sixteenth free
            await cluster.until(
                partial(node.events, "volume_nearly_full"), "the volume is reported"
            )

        for number, node in enumerate(cluster.nodes):
            status, text = await write(cluster, node, "refused")
            assert (status, REASON in text) == (503, True), (status, text)
            assert "nothing was stored" in text
            assert await cluster.get(node, "k3") == "kept"
            assert await cluster.get(node, "refused") is None
            async with cluster.session.delete(f"{node.url}/kv/k{number}") as response:
                assert response.status == 200, await response.text()
            assert await cluster.get(node, f"k{number}") is None
            assert await cluster.is_ready(node)

        for node in (leader, *cluster.others(leader)):
            node.volume.relieve()
            await cluster.write(node, f"again/{node.name}", "1")
        assert pids(cluster) == before, "a node restarted"
        assert await cluster.highest_term() == term, "the full disk caused an election"
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.gate
async def test_clients_filling_the_volume_never_crash_a_node(
    tmp_path: Path,
) -> None:
    """Even fast writes are rejected before the disk is full, and deletes free space again."""
    async with sandbox_cluster(tmp_path, flags=LONG_TIMEOUTS, volume_mib=MIB) as cluster:
        await healthy(cluster)
        before = pids(cluster)
        leader = await cluster.leader()
        rng = random.Random(3)
        stored: set[str] = set()
        unknown: set[str] = set()
        rejected = asyncio.Event()

        async def writer(name: str) -> None:
            number = 0
            while not rejected.is_set() and number < 400:
                key = f"fill/{name}/{number}"
                number += 1
                body = rng.randbytes(100_000)  # does not compress
                async with cluster.session.put(f"{leader.url}/kv/{key}", data=body) as response:
                    text = await response.text()
                    if response.status == 200:
                        stored.add(key)
                    elif REASON in text:
                        rejected.set()
                    else:  # a leader that fills up first transfers leadership
                        code = response.headers["X-Kvnode-Error"]
                        assert code in TRANSFER_ERRORS, (response.status, text)
                        if code == "outcome_unknown":
                            unknown.add(key)

        await asyncio.gather(*(writer(f"w{n}") for n in range(4)))
        assert rejected.is_set(), f"{len(stored)} writes of 100 kB fit into {MIB} MiB"
        assert pids(cluster) == before
        assert all(node.is_running for node in cluster.nodes)
        for node in cluster.nodes:
            assert set(json.loads(await cluster.read(node, "/kv/fill/?keys"))) - unknown == stored

        async def is_deleted() -> bool:
            async with cluster.session.delete(f"{leader.url}/v1/kv/fill/?recurse") as response:
                # On a busy host, the volume may be so full that the leader must free space first.
                text = await response.text()
                code = response.headers.get("X-Kvnode-Error")
                assert response.status == 200 or REASON in text or code in TRANSFER_ERRORS, text
                return response.status == 200

        await cluster.until(is_deleted, "the keys are deleted")
        await cluster.write(leader, "after", "1")
        assert pids(cluster) == before, "a node restarted"
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.soak
async def test_completely_full_follower_does_not_affect_the_cluster(tmp_path: Path) -> None:
    """The follower may log the cause and exit. It recovers without data loss once space is free."""
    async with sandbox_cluster(tmp_path, flags=LONG_TIMEOUTS, volume_mib=MIB) as cluster:
        await healthy(cluster)
        leader = await cluster.leader()
        victim = cluster.others(leader)[0]
        assert victim.volume is not None
        async with Writers(cluster, 3, "w") as writers:
            await writers.progress()
            await asyncio.to_thread(victim.volume.fill, 0)
            await writers.progress(1000)
            for number in range(300):
                if not victim.is_running:
                    break
                await write(cluster, leader, f"big/{number % 10}", 100_000)
            await writers.progress()
        if not victim.is_running:
            assert victim.process is not None
            assert victim.process.returncode == 1
            last = victim.events("node_must_stop")[-1]
            assert last["reason"] == "DiskFull", last
            assert "free space" in last["advice"]
        victim.volume.relieve()
        if not victim.is_running:
            victim.start()
        await healthy(cluster)
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
