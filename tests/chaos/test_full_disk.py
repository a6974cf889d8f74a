"""On a full volume, writes are rejected, other requests work, and recovery is automatic (RC-70)."""

from __future__ import annotations

import asyncio
import random
import time
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.machines import lacks_machines, lacks_volumes
from tests.chaos.sandbox_cluster import SandboxCluster, SandboxNode, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost, retry_scenario

WHY = lacks_machines() or lacks_volumes()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(240),
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
MIB = 64
WRITES_AGAIN_S = 5.0
REASON = "the volume is nearly full"
ELECTION_ERRORS = {"no_leader", "unavailable", "outcome_unknown"}


async def write(
    cluster: SandboxCluster, node: SandboxNode, key: str, size: int = 100
) -> tuple[int, str]:
    """Write through ``/kv`` and return the response's status and body."""
    async with cluster.session.put(f"{node.url}/kv/{key}", data=b"x" * size) as response:
        return response.status, await response.text()


async def until_written(
    cluster: SandboxCluster, node: SandboxNode, key: str, timeout_s: float
) -> None:
    deadline = time.monotonic() + timeout_s
    while True:
        status, text = await write(cluster, node, key)
        if status == 200:
            return
        assert time.monotonic() < deadline, (status, text)
        await asyncio.sleep(0.1)


def pids(cluster: SandboxCluster) -> list[int]:
    return [node.process.pid for node in cluster.lab_nodes if node.process is not None]


async def test_nearly_full_volumes_reject_writes_and_serve_other_requests(tmp_path: Path) -> None:
    """Writes get a 503 with a reason and are not stored. Reads and deletes keep working."""
    async with sandbox_cluster(tmp_path, volume_mib=MIB) as cluster:
        await healthy(cluster)
        await retry_scenario(partial(fill_and_relieve, cluster))
        await digests_equal(cluster)
        check_logs(cluster)


async def fill_and_relieve(cluster: SandboxCluster) -> list[str]:
    """Nearly fill all volumes, free the space again, and return any problems."""
    trouble = []
    before, term = pids(cluster), await cluster.highest_term()
    leader = await cluster.lab_leader()
    starts = {node.name: node.log_end for node in cluster.lab_nodes}
    for number in range(20):
        await until_written(cluster, leader, f"k{number}", WRITES_AGAIN_S)
    for node in cluster.lab_nodes:
        assert node.volume is not None
        await asyncio.to_thread(node.volume.fill, MIB << 16)  # leave a sixteenth free

    async def noticed() -> bool:
        return all(n.events("volume_nearly_full", since=starts[n.name]) for n in cluster.lab_nodes)

    await cluster.until(noticed, "all nodes report a nearly full volume")
    for number, node in enumerate(cluster.lab_nodes):
        status, text = await write(cluster, node, "refused")
        assert (status, REASON in text) == (503, True), (status, text)
        assert "nothing was stored" in text
        assert await cluster.get(node, "k3") == "x" * 100
        assert await cluster.get(node, "refused") is None
        async with cluster.session.delete(f"{node.url}/kv/k{number}") as response:
            if response.status != 200:
                trouble.append(f"{node.name} rejected a delete: {await response.text()}")
        if await cluster.get(node, f"k{number}") is not None:
            trouble.append(f"{node.name} still has k{number}")
        if not await cluster.is_ready(node):
            trouble.append(f"{node.name} is not ready")
    for node in cluster.lab_nodes:
        assert node.volume is not None
        node.volume.relieve()
    for node in cluster.lab_nodes:
        await until_written(cluster, node, f"again/{node.name}", WRITES_AGAIN_S)
    assert pids(cluster) == before, "a node restarted"
    if (after := await cluster.highest_term()) != term:
        trouble.append(f"the full disk caused an election: term {term} became {after}")
    return trouble


async def test_clients_filling_the_volume_never_crash_a_node(
    tmp_path: Path,
) -> None:
    """Even fast writes are rejected before the disk is full, and deletes free space again."""
    async with sandbox_cluster(tmp_path, volume_mib=MIB) as cluster:
        await healthy(cluster)
        before = pids(cluster)
        leader = await cluster.lab_leader()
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
                    else:  # a busy host may cause an election or a timeout
                        code = response.headers["X-Kvnode-Error"]
                        assert code in ELECTION_ERRORS, (response.status, text)
                        if code == "outcome_unknown":
                            unknown.add(key)

        await asyncio.gather(*(writer(f"w{n}") for n in range(4)))
        assert rejected.is_set(), f"{len(stored)} writes of 100 kB fit into {MIB} MiB"
        assert pids(cluster) == before
        assert all(node.is_running for node in cluster.lab_nodes)
        for node in cluster.lab_nodes:
            async with cluster.session.get(f"{node.url}/kv/fill/?keys") as response:
                assert response.status == 200, await response.text()
                assert set(await response.json()) - unknown == stored

        async def is_deleted() -> bool:
            async with cluster.session.delete(f"{leader.url}/v1/kv/fill/?recurse") as response:
                # On a busy host, the volume may be so full that the leader must free space first.
                text = await response.text()
                assert response.status == 200 or REASON in text, (response.status, text)
                return response.status == 200

        await cluster.until(is_deleted, "the keys are deleted")
        await until_written(cluster, leader, "after", 60.0)
        assert pids(cluster) == before, "a node restarted"
        await digests_equal(cluster)
        check_logs(cluster)


async def test_completely_full_follower_does_not_affect_the_cluster(tmp_path: Path) -> None:
    """The follower may log the cause and exit. It recovers without data loss once space is free."""
    async with sandbox_cluster(tmp_path, volume_mib=MIB) as cluster:
        await healthy(cluster)
        leader = await cluster.lab_leader()
        victim = cluster.followers(leader)[0]
        assert victim.volume is not None
        async with Writers(cluster, 3, "w") as writers:
            await writers.first_after(0.0, 10.0)
            await asyncio.to_thread(victim.volume.fill, 0)
            await asyncio.sleep(3.0)
            for number in range(300):
                if not victim.is_running:
                    break
                await write(cluster, leader, f"big/{number % 10}", 100_000)
            await writers.first_after(time.monotonic(), 10.0)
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
        for node in cluster.lab_nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
