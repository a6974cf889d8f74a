"""A key expires at its deadline in a real cluster across elections, an outage, a restore and an upgrade."""

import asyncio
import random
import time

import pytest

from kvnode.server.replication.replica.clocks.key_timers import GRACE_S
from tests.support import released
from tests.support.engine_files import files_containing
from tests.support.processes import running_cluster

pytestmark = pytest.mark.integration
TTL_S = 8


@pytest.mark.gate
async def test_key_expires_although_no_leader_lasts_for_its_ttl(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader, sent = await cluster.leader(), time.monotonic()
        await cluster.write(leader, f"lease?ttl={TTL_S}s", "v")

        async def is_gone_under_another_leader():
            nonlocal leader, elected
            if time.monotonic() - elected > TTL_S / 4:
                leader = cluster.others(leader)[0]
                await cluster.make_leader(leader)
                elected = time.monotonic()
            return await cluster.get(leader, "lease") is None

        elected = sent
        await cluster.until(is_gone_under_another_leader, "the key has expired")
        assert time.monotonic() - sent >= TTL_S


async def put(cluster, key, ttl_s):
    """Write a key, and return its deadline."""
    deadline = time.monotonic() + ttl_s
    await cluster.write(await cluster.leader(), f"{key}?ttl={ttl_s}s", "v")
    return deadline


async def expiry(cluster, key):
    async def is_gone():
        return await cluster.get(await cluster.leader(), key) is None

    await cluster.until(is_gone, f"{key} has expired", 120)
    return time.monotonic()


@pytest.mark.gate
@pytest.mark.timeout(300)
@pytest.mark.parametrize("event", ["outage", "restore"])
async def test_deadline_of_the_last_release_survives_an_upgrade_and_then(event, tmp_path):
    """The margins are wide, but smaller than the time that a restarted timer would add."""
    async with running_cluster(tmp_path, environment=released.environment()) as cluster:
        await cluster.ready()
        deadline = await put(cluster, "long", 130)
        await asyncio.sleep(20)
        for node in cluster.nodes:
            assert node.stop() == 0
            node.environment = {}
            node.start()
            await cluster.ready()
        leader = await cluster.leader()
        await leader.request_json("POST", "/upgrade/finalize")
        await put(cluster, "overdue", 35)
        await asyncio.sleep(2)
        if event == "outage":
            for node in cluster.nodes:
                node.kill()
            await asyncio.sleep(36)
            returned = time.monotonic()
            for node in cluster.nodes:
                node.start()
            leader = await cluster.leader()
        else:
            archive = (await leader.request("GET", "/v1/snapshot")).body
            await asyncio.sleep(36)
            returned = time.monotonic()
            assert (await leader.request("PUT", "/v1/snapshot", archive)).status == 200
        leader.kill()
        assert returned + GRACE_S <= await expiry(cluster, "overdue")
        assert deadline <= await expiry(cluster, "long") < deadline + 18


@pytest.mark.gate
async def test_expired_value_leaves_the_files_of_every_node(tmp_path):
    secret = random.Random(1).randbytes(30).hex()
    async with running_cluster(tmp_path, flags=["--history-keep-s=3"]) as cluster:
        await cluster.ready()

        def files():
            return [files_containing(node.data, [secret.encode()]) for node in cluster.nodes]

        await cluster.write(await cluster.leader(), "password", secret)
        await cluster.until(lambda: all(files()), "every node has the value")
        await cluster.write(await cluster.leader(), "password", "rotated")
        await cluster.until(lambda: not any(files()), "no file has the value")
