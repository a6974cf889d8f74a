"""A request that touches many keys causes no election and does not block health probes."""

import asyncio
import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.suites.overload.monitor import LOADS, watched
from tests.support.processes import Node, running_cluster

pytestmark = pytest.mark.integration

OPS = 64
"""Maximum number of operations per transaction."""


async def fill(node: Node, prefix: str, count: int, **op: str) -> None:
    """Write keys of 100 bytes, or lock them."""
    value = base64.b64encode(bytes(100)).decode()

    async def write(starts: Iterator[int]) -> None:
        for first in starts:
            ops = [
                {"KV": {"Verb": "set", "Key": f"{prefix}{number:06}", "Value": value} | op}
                for number in range(first, min(first + OPS, count))
            ]
            assert await node.request_json("PUT", "/v1/txn", ops)

    starts = iter(range(0, count, OPS))
    await asyncio.gather(*[write(starts) for _ in range(8)])


@pytest.mark.gate
@LOADS
async def test_deleting_many_keys_causes_no_election(
    tmp_path: Path, scale: int, flags: list[str]
) -> None:
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        await fill(leader, "big/", 10_000 * scale)
        async with watched(cluster):
            assert await leader.request_json("DELETE", "/v1/kv/big/?recurse") is True
            await cluster.write(leader, "after", "1")
        assert list(await cluster.dump(leader)) == ["after"]


@pytest.mark.gate
@LOADS
async def test_destroying_a_session_with_thousands_of_locks_causes_no_election(
    tmp_path: Path, scale: int, flags: list[str]
) -> None:
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        session = {"Behavior": "delete"}
        found = await leader.request_json("PUT", "/v1/session/create", session)
        await fill(leader, "locks/", 2_000 * scale, Verb="lock", Session=found["ID"])
        async with watched(cluster):
            assert await leader.request_json("PUT", f"/v1/session/destroy/{found['ID']}") is True
            await cluster.write(leader, "after", "1")
        assert list(await cluster.dump(leader)) == ["after"]
