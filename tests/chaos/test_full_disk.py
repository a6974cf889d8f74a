"""On a full volume, writes are rejected, other requests work, and recovery is automatic (RC-70)."""

from __future__ import annotations

import asyncio
import random
import time
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.lab import LabCluster, LabNode, lab_cluster
from tests.chaos.machines import lacks_machines, lacks_volumes
from tests.chaos.processes import Writers, check_kept, in_one_of_three

WHY = lacks_machines() or lacks_volumes()
pytestmark = [
    pytest.mark.chaos,
    pytest.mark.timeout(240),
    pytest.mark.skipif(bool(WHY), reason=WHY or "-"),
]
MIB = 64
WRITES_AGAIN_S = 5.0
REASON = "the volume is nearly full"


async def write(made: LabCluster, node: LabNode, key: str, size: int = 100) -> tuple[int, str]:
    """Write through ``/kv`` and return the response's status and body."""
    async with made.session.put(f"{node.url}/kv/{key}", data=b"x" * size) as response:
        return response.status, await response.text()


async def until_written(made: LabCluster, node: LabNode, key: str, timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    while True:
        status, text = await write(made, node, key)
        if status == 200:
            return
        assert time.monotonic() < deadline, (status, text)
        await asyncio.sleep(0.1)


def pids(made: LabCluster) -> list[int]:
    return [node.process.pid for node in made.lab_nodes if node.process is not None]


async def test_nearly_full_volumes_reject_writes_and_serve_other_requests(tmp_path: Path) -> None:
    """Writes get a 503 with a reason and are not stored. Reads and deletes keep working."""
    async with lab_cluster(tmp_path, volume_mib=MIB) as made:
        await healthy(made)
        await in_one_of_three(partial(fill_and_relieve, made))
        await digests_equal(made)
        check_logs(made)


async def fill_and_relieve(made: LabCluster) -> list[str]:
    """Nearly fill all volumes, free the space again, and return any problems."""
    trouble = []
    before, term = pids(made), await made.highest_term()
    leader = await made.lab_leader()
    starts = {node.name: node.log_end for node in made.lab_nodes}
    for number in range(20):
        await until_written(made, leader, f"k{number}", WRITES_AGAIN_S)
    for node in made.lab_nodes:
        assert node.volume is not None
        await asyncio.to_thread(node.volume.fill, MIB << 16)  # leave a sixteenth free

    async def noticed() -> bool:
        return all(n.events("volume_nearly_full", since=starts[n.name]) for n in made.lab_nodes)

    await made.until(noticed, "all nodes report a nearly full volume")
    for number, node in enumerate(made.lab_nodes):
        status, text = await write(made, node, "refused")
        assert (status, REASON in text) == (503, True), (status, text)
        assert "nothing was stored" in text
        assert await made.get(node, "k3") == "x" * 100
        assert await made.get(node, "refused") is None
        async with made.session.delete(f"{node.url}/kv/k{number}") as response:
            if response.status != 200:
                trouble.append(f"{node.name} rejected a delete: {await response.text()}")
        if await made.get(node, f"k{number}") is not None:
            trouble.append(f"{node.name} still has k{number}")
        if not await made.is_ready(node):
            trouble.append(f"{node.name} is not ready")
    for node in made.lab_nodes:
        assert node.volume is not None
        node.volume.relieve()
    for node in made.lab_nodes:
        await until_written(made, node, f"again/{node.name}", WRITES_AGAIN_S)
    assert pids(made) == before, "a node restarted"
    if (after := await made.highest_term()) != term:
        trouble.append(f"the full disk caused an election: term {term} became {after}")
    return trouble


async def test_clients_filling_the_volume_never_crash_a_node(
    tmp_path: Path,
) -> None:
    """Even fast writes are rejected before the disk is full, and deletes free space again."""
    async with lab_cluster(tmp_path, volume_mib=MIB) as made:
        await healthy(made)
        before = pids(made)
        leader = await made.lab_leader()
        rng = random.Random(3)
        stored: set[str] = set()
        rejected = asyncio.Event()

        async def writer(name: str) -> None:
            number = 0
            while not rejected.is_set() and number < 400:
                key = f"fill/{name}/{number}"
                number += 1
                body = rng.randbytes(100_000)  # does not compress
                async with made.session.put(f"{leader.url}/kv/{key}", data=body) as response:
                    text = await response.text()
                    if response.status == 200:
                        stored.add(key)
                    else:
                        assert REASON in text, (response.status, text)
                        rejected.set()

        await asyncio.gather(*(writer(f"w{n}") for n in range(4)))
        assert rejected.is_set(), f"{len(stored)} writes of 100 kB fit into {MIB} MiB"
        assert pids(made) == before
        assert all(node.is_running for node in made.lab_nodes)
        for node in made.lab_nodes:
            async with made.session.get(f"{node.url}/kv/fill/?keys") as response:
                assert set(await response.json()) == stored

        async def is_deleted() -> bool:
            async with made.session.delete(f"{leader.url}/v1/kv/fill/?recurse") as response:
                # On a busy host, the volume may be so full that the leader must free space first.
                text = await response.text()
                assert response.status == 200 or REASON in text, (response.status, text)
                return response.status == 200

        await made.until(is_deleted, "the keys are deleted")
        await until_written(made, leader, "after", 60.0)
        assert pids(made) == before, "a node restarted"
        await digests_equal(made)
        check_logs(made)


async def test_completely_full_follower_does_not_affect_the_cluster(tmp_path: Path) -> None:
    """The follower may log the cause and exit. It recovers without data loss once space is free."""
    async with lab_cluster(tmp_path, volume_mib=MIB) as made:
        await healthy(made)
        leader = await made.lab_leader()
        victim = made.followers(leader)[0]
        assert victim.volume is not None
        async with Writers(made, 3, "w") as writers:
            await writers.first_after(0.0, 10.0)
            await asyncio.to_thread(victim.volume.fill, 0)
            await asyncio.sleep(3.0)
            for number in range(300):
                if not victim.is_running:
                    break
                await write(made, leader, f"big/{number % 10}", 100_000)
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
        await healthy(made)
        for node in made.lab_nodes:
            check_kept(writers, await made.dump(node, "w/"))
        await digests_equal(made)
        check_logs(made)
