"""Real nodes apply an entry that is larger than their memory limit."""

import asyncio
import re
from pathlib import Path

import aiohttp
import pytest

from tests.support.processes import LONG_TIMEOUTS, Node, running_cluster

LOCKS = 10_500


def peak_mib(node: Node) -> int:
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.alone
async def test_failed_check_releases_a_gigabyte_of_locks(tmp_path: Path) -> None:
    """One node is killed during the entry, and applies it again from its log."""
    async with (
        running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster,
        aiohttp.ClientSession() as http,
    ):
        await cluster.ready()
        leader = await cluster.leader()

        async def put(path: str, **body: object) -> object:
            """Writes without a pause can outrun the disk, and the leader then asks for a retry."""
            while True:
                async with http.put(leader.url + path, **body) as response:
                    if response.headers.get("X-Kvnode-Error") != "overloaded":
                        assert response.status == 200, await response.text()
                        return await response.json()
                await asyncio.sleep(float(response.headers["Retry-After"]))

        async def lock(first: int) -> None:
            for number in range(first, LOCKS, 16):
                assert await put(f"/v1/kv/l/{number}?acquire={session}", data=bytes(100_000))

        async def is_released() -> bool:
            keys = [await cluster.read(node, "/v1/kv/l/7?stale") for node in cluster.nodes]
            return all(key and session.encode() not in key for key in keys)

        record = {"Node": "n", "Address": "127.0.0.1", "Check": {"Name": "c", "Status": "passing"}}
        await put("/v1/catalog/register", json=record)
        session = (await put("/v1/session/create", json={"Node": "n", "NodeChecks": ["c"]}))["ID"]
        await asyncio.gather(*map(lock, range(16)))
        print("peak MiB before:", [peak_mib(node) for node in cluster.nodes])
        term, follower = await cluster.highest_term(), cluster.others(leader)[0]
        record["Check"]["Status"] = "critical"
        failing = asyncio.ensure_future(http.put(leader.url + "/v1/catalog/register", json=record))
        await cluster.until(lambda: any(follower.data.glob("state/*/batch-*")), "an SST file")
        follower.kill()
        follower.start()
        (await failing).close()  # it may time out
        await cluster.ready(600)
        await cluster.until(is_released, "released locks", 600)
        print("peak MiB after:", peaks := [peak_mib(node) for node in cluster.nodes])
        assert max(peaks) < 700
        assert await cluster.highest_term() == term
