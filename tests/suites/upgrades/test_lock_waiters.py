"""Nodes of both releases report the waiters of a lock, whichever release leads."""

import asyncio
from pathlib import Path

import pytest

from tests.support import released
from tests.support.processes import Node, cluster_nodes, running

pytestmark = pytest.mark.integration


async def wait_for_lock(node: Node, session: str) -> None:
    """Keep a place in the queue. A node ends the wait when it learns of a new leader."""
    while True:
        await node.request("PUT", f"/v1/kv/lock?acquire={session}&queue=10s")
        await asyncio.sleep(0.05)


async def test_waiters_are_counted_under_a_leader_of_either_release(tmp_path: Path) -> None:
    nodes = old, new, _ = cluster_nodes(tmp_path, 3, environment=released.environment())
    new.environment = {}
    async with running(nodes) as cluster:
        await cluster.ready()
        holder, *waiters = [
            (await old.request_json("PUT", "/v1/session/create"))["ID"] for _ in range(3)
        ]
        assert await old.request_json("PUT", f"/v1/kv/lock?acquire={holder}")
        for leader in (new, old):
            await cluster.make_leader(leader)
            await cluster.ready()
            pending = [
                asyncio.create_task(wait_for_lock(node, each))
                for node, each in zip((old, new), waiters, strict=True)
            ]
            expected = [{"Session": holder, "Key": "lock", "Waiters": 2}]

            async def are_counted(expected: object = expected) -> bool:
                path = "/v1/session/locks?waiters"
                return all([await node.request_json("GET", path) == expected for node in nodes])

            await cluster.until(are_counted, "every node counts both waiters")
            named = await new.request_json("GET", "/ui/api/lock-waiters")
            if leader is new:
                assert {each["Session"] for each in named} == set(waiters)
            else:
                assert named is None
            for task in pending:
                task.cancel()
            await asyncio.wait(pending)
