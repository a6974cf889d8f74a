"""A key expires at its deadline in a real cluster whose leader keeps changing."""

import time

import pytest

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
