"""Partitioned nodes serve only stale reads and do not disrupt the cluster (RC-15 to RC-18)."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_logs, digests_equal, healthy
from tests.chaos.machines import ROOT, lacks_machines
from tests.chaos.plain_http import Connection, NoResponse, Response
from tests.chaos.sandbox_cluster import HTTP_PORT, SandboxCluster, SandboxNode, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost, retry_scenario

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(180),
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]


async def send_request(
    cluster: SandboxCluster,
    node: SandboxNode,
    method: str,
    target: str,
    body: bytes = b"",
    *,
    wait: float = 15,
) -> Response | None:
    """Send one request on a new connection. Return None if no response arrives in time."""
    connection = Connection(cluster.sandbox.clients.socket, node.host, HTTP_PORT)
    try:
        return await connection.request(method, target, body, timeout_s=wait)
    except NoResponse:
        return None
    finally:
        connection.close()


async def term(cluster: SandboxCluster, node: SandboxNode) -> int:
    facts = await cluster.status(node)
    assert facts is not None
    return int(facts["term"])


async def test_partitioned_leader_serves_no_linearizable_read_and_acknowledges_no_write(
    tmp_path: Path,
) -> None:
    """Requests fail or have an unknown outcome. ``?stale`` reads work and are marked (RC-17, RC-58)."""
    flags = ["--leader-wait-s=3", "--request-timeout-s=6"]
    async with sandbox_cluster(tmp_path, flags=flags) as cluster:
        await healthy(cluster)
        old = await cluster.lab_leader()
        others = cluster.followers(old)
        await cluster.write(old, "k", "before")
        cluster.network.cut([old.machine], cluster.machines(others))
        # Send these immediately, while the node still considers itself the leader.
        requests = [
            send_request(cluster, old, "GET", "/v1/kv/k"),
            send_request(cluster, old, "GET", "/v1/kv/k?consistent"),
            send_request(cluster, old, "GET", "/kv/k"),
            send_request(cluster, old, "GET", "/v1/kv/?recurse"),
            send_request(cluster, old, "PUT", "/v1/kv/k", b"v1-route"),
            send_request(cluster, old, "PUT", "/kv/k", b"own-route"),
            send_request(cluster, old, "DELETE", "/kv/k"),
        ]
        early = asyncio.gather(*requests)
        stale = await send_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert (stale.status, stale.body) == (200, b"before")
        new = await cluster.lab_leader()
        while new is old:
            new = await cluster.lab_leader()
        await cluster.write(new, "k", "after")
        for response in await early:
            assert response is None or response.status in {500, 503, 504}, response
            if response is not None and response.status != 504:
                rejected = "retry-after" in response.headers or b"unknown" in response.body
                assert rejected or b"timed out" in response.body, response
        # Send these after it has stepped down.
        late = await asyncio.gather(
            send_request(cluster, old, "GET", "/v1/kv/k"),
            send_request(cluster, old, "GET", "/kv/k"),
            send_request(cluster, old, "PUT", "/v1/kv/k", b"late"),
            send_request(cluster, old, "PUT", "/kv/k", b"late"),
        )
        for response, status in zip(late, (500, 503, 500, 503), strict=True):
            assert response is not None
            assert (response.status, response.body.strip()) == (status, b"No cluster leader")
            assert "retry-after" in response.headers
        stale = await send_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert (stale.status, stale.body) == (200, b"before")
        assert stale.headers["x-consul-knownleader"] == "false"
        assert int(stale.headers["x-consul-lastcontact"]) > 1000
        cluster.network.heal()
        await healthy(cluster)
        assert [await cluster.get(node, "k") for node in cluster.nodes] == ["after"] * 3
        stale = await send_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert stale.headers["x-consul-knownleader"] == "true"
        await digests_equal(cluster)
        check_logs(cluster)


async def test_returning_follower_does_not_raise_the_term(tmp_path: Path) -> None:
    """A partitioned follower's pre-votes go unanswered, so its term does not change (RC-15)."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        async with Writers(cluster, 2, "w", paced=True) as writers:
            await retry_scenario(partial(partition_and_heal_follower, cluster))
        for node in cluster.lab_nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        check_logs(cluster)


async def partition_and_heal_follower(cluster: SandboxCluster) -> list[str]:
    """Partition a follower, heal the network, and return any disruption that this caused."""
    away = cluster.followers(await cluster.lab_leader())[0]
    cluster.network.cut([away.machine], cluster.machines(cluster.followers(away)))
    before, cut_at = await term(cluster, away), away.log_end

    async def started_pre_vote() -> bool:
        return bool(away.events("became_pre_candidate", since=cut_at))

    await cluster.until(started_pre_vote, "the follower starts a pre-vote", 20.0)
    await asyncio.sleep(4.0)  # several election timeouts, each with a new pre-vote
    assert not away.events("became_candidate", since=cut_at)
    assert await term(cluster, away) == before
    leader, latest = await cluster.lab_leader(), await cluster.highest_term()
    cluster.network.heal()
    await healthy(cluster)
    await asyncio.sleep(2.5)  # long enough for any disruption to appear
    trouble = []
    terms = [await term(cluster, node) for node in cluster.lab_nodes]
    if terms != [latest] * 3:
        trouble.append(f"the terms are {terms} instead of {latest}")
    if await cluster.lab_leader() is not leader:
        trouble.append(f"{leader.name} is no longer the leader")
    return trouble


@pytest.mark.parametrize("heard", [True, False])
async def test_leader_behind_a_one_way_partition_is_replaced(tmp_path: Path, heard: bool) -> None:
    """A leader that cannot receive steps down, and one that cannot send is deposed (RC-17)."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        leader = await cluster.lab_leader()
        others = cluster.followers(leader)
        async with Writers(cluster, 3, "w", paced=True) as writers:
            await writers.first_after(0.0, 10.0)
            sides = (cluster.machines(others), [leader.machine])
            cluster.network.cut(*(sides if heard else sides[::-1]), both=False)
            deadline = time.monotonic() + 20
            while (now := await cluster.lab_leader()) is leader:
                assert time.monotonic() < deadline, cluster.tails()
                await asyncio.sleep(0.1)
            await cluster.write(now, "after", "1")
            await writers.first_after(time.monotonic(), 10.0)
        cluster.network.heal()
        await healthy(cluster)
        check_no_write_lost(writers, await cluster.dump(leader, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)


async def test_partial_partition_causes_no_repeated_elections(tmp_path: Path) -> None:
    """The leader and one follower cannot reach each other, but the third node reaches both (RC-18)."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        await retry_scenario(partial(cut_leader_from_one_follower, cluster))
        await digests_equal(cluster)
        check_logs(cluster)


async def cut_leader_from_one_follower(cluster: SandboxCluster) -> list[str]:
    """Write during a partial partition, heal the network, and return any disruption."""
    leader = await cluster.lab_leader()
    far, middle = cluster.followers(leader)
    before = await term(cluster, leader)
    prefix = f"w{time.monotonic_ns()}"
    cluster.network.cut([leader.machine], [far.machine])
    async with Writers(cluster, 3, prefix, paced=True) as writers:
        await writers.first_after(time.monotonic(), 10.0)
        await asyncio.sleep(8.0)
        gap = writers.longest_gap(writers.times[0])
    elections = await term(cluster, middle) - before
    cluster.network.heal()
    await healthy(cluster)
    check_no_write_lost(writers, await cluster.dump(far, f"{prefix}/"))
    if elections > 1 or gap >= 5.0:
        return [f"{elections} elections, and nothing was written for {gap:.1f} s"]
    return []


CLIENT = """
import asyncio, sys, time
from kvnode.client import KvnodeClient

async def main():
    async with KvnodeClient(sys.argv[1:], timeout_s=30) as kv:
        await kv.put("k", b"1")
        print("connected", flush=True)
        while True:
            began = time.monotonic()
            await kv.put("k", b"1")
            if time.monotonic() - began > 2:
                print(time.monotonic() - began, flush=True)
                return
            await asyncio.sleep(0.05)

asyncio.run(main())
"""


async def test_client_fails_over_when_its_node_becomes_unreachable(tmp_path: Path) -> None:
    """The keep-alive connection is never closed, but a write must not spend its whole timeout on it."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        away, *others = cluster.followers(await cluster.lab_leader())
        addresses = [f"http://{node.host}:{HTTP_PORT}" for node in (away, *others)]
        client = await asyncio.create_subprocess_exec(
            *cluster.sandbox.clients.wrapper(), sys.executable, "-c", CLIENT, *addresses,
            stdout=asyncio.subprocess.PIPE, env={**os.environ, "PYTHONPATH": str(ROOT)},
        )  # fmt: skip
        assert client.stdout is not None
        assert await client.stdout.readline() == b"connected\n"
        rest = [node.machine for node in cluster.lab_nodes if node is not away]
        cluster.network.cut([away.machine], [*rest, cluster.sandbox.clients])
        assert float(await client.stdout.readline()) < 20
        assert await client.wait() == 0
