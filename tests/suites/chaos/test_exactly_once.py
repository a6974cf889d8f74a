"""Retried increments and key TTLs while leaders are killed with SIGKILL.

A counter reveals duplicated and lost writes, because each number from 1 up must be returned exactly
once. A key with a TTL reveals a new leader that counts time from before its election.
"""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import NotNow
from tests.support.chaos.guarantees import digests_equal
from tests.support.processes import Cluster, running_cluster
from tests.support.tiers import sized

pytestmark = pytest.mark.integration

WRITERS = 8
TTL_S = 4.0


async def kill_leaders(cluster: Cluster, kills: int, writes: Callable[[], int]) -> None:
    """Kill and restart the leader whenever the count of ``writes`` has grown enough."""
    for _ in range(kills):
        goal = writes() + 60
        await cluster.until(lambda goal=goal: writes() >= goal, "more writes")
        leader = await cluster.leader()
        leader.kill()
        leader.start()
    await cluster.ready()


class Counting(KvnodeClient):
    """Counts retries of writes with an unknown outcome. A run without any proves nothing."""

    uncertain_retries = 0

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        knows_keys = self.requester._supports_idempotency

        async def noted(deadline: float) -> bool:
            Counting.uncertain_retries += 1
            return await knows_keys(deadline)

        self.requester._supports_idempotency = noted


@sized("kills", 4, 30)
async def test_counter_is_exact_while_leaders_are_killed(tmp_path: Path, kills: int) -> None:
    """A write with an unknown outcome is retried and applied exactly once (RC-58)."""
    Counting.uncertain_retries = 0
    returned: list[int] = []
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        over = asyncio.Event()

        async def count(number: int) -> None:
            urls = [node.url for node in cluster.nodes]
            urls = urls[number % 3 :] + urls[: number % 3]
            async with Counting(urls, timeout_s=60) as client:
                while not over.is_set():
                    found = await client.add("n")
                    assert found is not None
                    returned.append(found)

        writers = [asyncio.create_task(count(number)) for number in range(WRITERS)]
        await kill_leaders(cluster, kills, lambda: len(returned))
        over.set()
        await asyncio.gather(*writers)
        async with KvnodeClient((await cluster.leader()).url) as client:
            total = await client.add("n", 0)
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start()
        leader = await cluster.leader()
        async with KvnodeClient(leader.url) as client:
            again = await client.add("n", 0)
    assert sorted(returned) == list(range(1, total + 1))
    assert again == total == len(returned)
    assert Counting.uncertain_retries, "no write was retried, so the run proves nothing"


@pytest.mark.gate
@sized("kills", 2, 10)
async def test_no_key_expires_early_while_leaders_are_killed(tmp_path: Path, kills: int) -> None:
    """Each new leader restarts the TTL, so keys may expire late but never early."""
    written: dict[str, float] = {}
    early: list[tuple[str, float]] = []
    gone = 0
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        urls = [node.url for node in cluster.nodes]
        over = asyncio.Event()
        async with KvnodeClient(urls, timeout_s=60) as client:

            async def write() -> None:
                number = 0
                while not over.is_set():
                    key = f"ttl/{number}"
                    began = time.monotonic()
                    await client.put(key, f"{number}", ttl_s=TTL_S)
                    written[key] = began
                    number += 1
                    await asyncio.sleep(0.02)

            async def poll_keys() -> None:
                nonlocal gone
                while not over.is_set():
                    known = dict(written)
                    try:
                        there = set(await client.keys("ttl/"))
                    except NotNow:
                        continue
                    now = time.monotonic()
                    for key, began in known.items():
                        if key in there or written.get(key) != began:
                            continue
                        del written[key]
                        gone += 1
                        if now - began < TTL_S:
                            early.append((key, now - began))
                    await asyncio.sleep(0.05)

            jobs = [asyncio.create_task(job()) for job in (write, poll_keys)]
            await kill_leaders(cluster, kills, lambda: len(written) + gone)
            left = dict(written)

            async def all_seen() -> bool:
                # Include the keys that the last leader inherited, since it could shorten their TTL.
                return gone > 50 and all(written.get(key) != at for key, at in left.items())

            await cluster.until(all_seen, "the tracked keys have expired")
            over.set()
            await asyncio.gather(*jobs)

            async def is_empty() -> bool:
                return not await client.keys("ttl/")

            await cluster.until(is_empty, "all keys have expired")
        await digests_equal(cluster)
    assert early == []
