"""A released Python client that fails over between servers leaves the cluster's instance of its ID alone."""

import asyncio
import sys

import pytest

from tests.support import released
from tests.support.balanced import Balanced
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.real_time]

APPLICATION = """
import asyncio, sys
from kvnode.client import KvnodeClient

async def main():
    ttl = int(sys.argv[1])
    async with KvnodeClient(sys.argv[2:]) as client:
        async with client.service("web", service_id="web-1", address="192.0.2.2", port=80, ttl=ttl):
            print(flush=True)
            await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""
CLUSTERS = ("_cluster", "web-1", "192.0.2.1")


@pytest.mark.parametrize("next_request", ["heartbeat", "deregistration"])
async def test_failover_leaves_the_clusters_instance_alone(virtual_time, next_request, tmp_path):
    async with Balanced() as servers:
        client = servers.lb(0)
        await client.register(Check={"TTL": "1h", "Status": "warning"})
        await client.await_cluster_record()
        before = await client.get("health/service/web")
        ttl = "1" if next_request == "heartbeat" else "3600"
        addresses = [f"127.0.0.1:{servers.port(number)}" for number in (1, 2)]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", APPLICATION, ttl, *addresses,
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
            env=released.ambient() | {"TMPDIR": str(tmp_path)},
        )  # fmt: skip

        async def has_moved():
            return await client.instances() == [
                CLUSTERS,
                (f"kvnode-{3 - first}", "web-1", "192.0.2.2"),
            ]

        try:
            assert await process.stdout.readline()
            first = int((await client.instances())[1][0][-1])
            await servers.kill(first)
            if next_request == "heartbeat":
                await until(has_moved)
        finally:
            process.stdin.close()
            await process.wait()
        assert process.returncode == 0
        assert await client.get("health/service/web") == before
