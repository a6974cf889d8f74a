"""Large requests succeed on any node or are rejected. They never break a connection or a leader."""

import asyncio
import io
import json
from pathlib import Path

import aiohttp
import pytest

from tests.support.processes import LONG_TIMEOUTS, running_cluster

pytestmark = pytest.mark.integration

TIMEOUT = aiohttp.ClientTimeout(total=90)


@pytest.mark.gate
async def test_many_large_responses_are_forwarded_by_a_follower(tmp_path: Path) -> None:
    """Each transaction writes, and reads close to the limit. Together they exceed the send buffer."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        for number in range(8):
            await cluster.write(leader, f"large/{number}", "x" * 500_000)

        lost = cluster.events("peer_lost")

        async def transact(number: int) -> int:
            operations = [
                {"KV": {"Verb": "set", "Key": f"small/{number}", "Value": "dg=="}},
                {"KV": {"Verb": "get-tree", "Key": "large/"}},
            ]
            url = f"{follower.url}/v1/txn"
            async with cluster.session.put(
                url, data=json.dumps(operations), timeout=TIMEOUT
            ) as response:
                assert response.status == 200, await response.text()
                return len((await response.json())["Results"])

        assert await asyncio.gather(*map(transact, range(20))) == [9] * 20
        assert cluster.events("peer_lost", "protocol_violated") == lost


@pytest.mark.gate
async def test_write_too_large_for_a_frame_is_rejected_without_a_crash(tmp_path: Path) -> None:
    """Combines the largest value and the longest key that the settings allow."""
    flags = ["--value-bytes-max=8MiB", "--key-bytes-max=64KiB", "--url-bytes-max=128KiB"]
    async with running_cluster(tmp_path, flags=[*flags, *LONG_TIMEOUTS]) as cluster:
        await cluster.ready()
        for node in cluster.nodes:
            for key, status, text in (
                ("k" * 65_500, 413, "the limit for a log entry"),
                ("k", 200, "true"),
            ):
                body = io.BytesIO(bytes(8 << 20))
                async with cluster.session.put(
                    f"{node.url}/v1/kv/{key}", data=body, timeout=TIMEOUT
                ) as response:
                    assert response.status == status
                    assert text in await response.text()
        await cluster.ready()
        assert all(node.is_running for node in cluster.nodes)
