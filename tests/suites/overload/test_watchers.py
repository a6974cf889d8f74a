"""2,000 clients watch one prefix that keeps changing."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from tests.suites.overload.monitor import LOADS, watched
from tests.support.http.plain_http import PlainConnection
from tests.support.processes import running_cluster
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

WATCHERS = 2_000
KEYS = 100


@pytest.mark.gate
@LOADS
async def test_thousands_of_watchers_see_the_last_change_without_disrupting_the_cluster(
    tmp_path: Path, scale: int, flags: list[str]
) -> None:
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        for number in range(KEYS):
            await cluster.write(leader, f"w/{number:03}", "v" * 100)
        seen: dict[int, bytes] = {}

        async def watch(number: int) -> None:
            index = 0
            with closing(
                PlainConnection(cluster.socket, leader.host, leader.http_port)
            ) as connection:
                while b"w/last" not in seen.get(number, b""):
                    target = f"/v1/kv/w/?recurse&wait=10m&index={index}"
                    response = await connection.request("GET", target, timeout_s=2 * HANG_S)
                    assert response.status == 200, response
                    assert int(response.headers["x-consul-index"]) >= index
                    index, seen[number] = int(response.headers["x-consul-index"]), response.body

        async with watched(cluster), asyncio.TaskGroup() as group:
            for number in range(WATCHERS):
                group.create_task(watch(number))
            await cluster.until(lambda: len(seen) == WATCHERS, "all clients watch")
            for number in range(10 * scale):
                assert await cluster.put(leader, f"w/{number % KEYS:03}", str(number))
            assert await cluster.put(leader, "w/last", "")
        assert set(seen.values()) == {await cluster.read(leader, "/v1/kv/w/?recurse")}
