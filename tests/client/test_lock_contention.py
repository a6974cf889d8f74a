"""A waiter retries when the lock becomes free, and pauses only during a lock-delay."""

from __future__ import annotations

import asyncio

from kvnode.client import KvnodeClient
from kvnode.client.locks import LOCK_DELAY_PAUSE_S, Lease, Mutex
from tests.support.server import start as start


async def test_lost_race_causes_no_pause(start) -> None:
    node, clock = await start(), asyncio.get_running_loop().time
    holders = []

    async def take_turn() -> None:
        async with KvnodeClient([node.url]) as kv, kv.lock("job"):
            holders.append(kv)
            await asyncio.sleep(0.002)
            assert holders == [kv]
            holders.clear()

    began = clock()
    await asyncio.gather(*[take_turn() for _ in range(10)])
    assert clock() - began < LOCK_DELAY_PAUSE_S


async def test_lock_delay_is_awaited_with_few_writes(start) -> None:
    node, clock = await start(), asyncio.get_running_loop().time
    async with KvnodeClient([node.url]) as kv:
        first, second = [Lease(kv, name="", ttl_s=60, delete=False, lock_delay_s=5) for _ in "12"]
        await first.begin()
        await second.begin()
        assert await Mutex("job", first).acquire()
        await first.end()
        began = clock()
        node.replica.commands.clear()
        assert await Mutex("job", second).acquire()
    assert 4.9 < clock() - began < 7
    assert len(node.replica.commands) <= 7
