"""The number of records in an archive is not limited by a node's memory."""

import io
from pathlib import Path

import aiohttp
import pytest

from kvnode.server.api.backup.archive import ArchiveMeta, write_container
from kvnode.server.api.backup.archive.state import REGISTER, pack, write_record
from tests.support.processes import LONG_TIMEOUTS, running_cluster


@pytest.mark.soak
@pytest.mark.timeout(900)
async def test_half_a_million_services_are_restored(tmp_path: Path) -> None:
    records = [pack({b"LastIndex": 1})]
    for number in range(500_000):
        node = {b"Node": b"n%d" % (number // 100), b"Address": b"127.0.0.1"}
        service = {b"ID": b"s%d" % number, b"Service": b"web"}
        records.append(write_record(REGISTER, node | {b"Service": service}))
    state = b"".join(records)
    archive = b"".join(write_container(ArchiveMeta("1-1-1", 1, 1, (), len(state)), iter([state])))
    async with running_cluster(tmp_path, 1, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        url, timeout = f"{leader.url}/v1/snapshot", aiohttp.ClientTimeout()
        async with cluster.session.put(url, data=io.BytesIO(archive), timeout=timeout) as response:
            assert response.status == 200, await response.text()
        assert b'"s499999"' in await cluster.read(leader, "/v1/catalog/node/n4999")
        print("peak MiB:", leader.peak_mib)
        assert leader.peak_mib < 512
