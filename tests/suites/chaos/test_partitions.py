"""Partitioned nodes serve only stale reads and do not disrupt the cluster (RC-15 to RC-18)."""

import asyncio
import sys
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_machines
from tests.support.chaos.sandbox_cluster import (
    HTTP_PORT,
    SandboxCluster,
    SandboxNode,
    sandbox_cluster,
)
from tests.support.http.plain_http import NoResponse, PlainConnection
from tests.support.http.wire import Response
from tests.support.processes import LONG_TIMEOUTS, Writers, check_no_write_lost
from tests.support.waiting import HANG_S

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]


async def try_request(
    cluster: SandboxCluster,
    node: SandboxNode,
    method: str,
    target: str,
    body: bytes = b"",
    *,
    wait: float = HANG_S,
) -> Response | None:
    """Send one request on a new connection. Return None if no response arrives in time."""
    connection = PlainConnection(cluster.sandbox.clients.socket, node.host, HTTP_PORT)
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
        old = await cluster.leader()
        others = cluster.others(old)
        await cluster.write(old, "k", "before")
        assert await cluster.get(old, "k") == "before"
        cut_at = old.log_end
        cluster.network.cut([old.machine], cluster.machines(others))
        # Send these immediately, while the node still considers itself the leader.
        requests = [
            try_request(cluster, old, "GET", "/v1/kv/k"),
            try_request(cluster, old, "GET", "/v1/kv/k?consistent"),
            try_request(cluster, old, "GET", "/kv/k"),
            try_request(cluster, old, "GET", "/v1/kv/?recurse"),
            try_request(cluster, old, "PUT", "/v1/kv/k", b"v1-route"),
            try_request(cluster, old, "PUT", "/kv/k", b"own-route"),
            try_request(cluster, old, "DELETE", "/kv/k"),
        ]
        early = asyncio.gather(*requests)
        stale = await try_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert (stale.status, stale.body) == (200, b"before")
        new = await cluster.leader(besides=old)
        await cluster.write(new, "k", "after")
        for response in await early:
            assert response is None or response.status in {500, 503, 504}, response
            if response is not None and response.status != 504:
                rejected = "retry-after" in response.headers or b"unknown" in response.body
                assert rejected or b"timed out" in response.body, response
        await cluster.until(
            lambda: old.events("became_pre_candidate", since=cut_at),
            "the old leader has stepped down",
        )
        late = await asyncio.gather(
            try_request(cluster, old, "GET", "/v1/kv/k"),
            try_request(cluster, old, "GET", "/kv/k"),
            try_request(cluster, old, "PUT", "/v1/kv/k", b"late"),
            try_request(cluster, old, "PUT", "/kv/k", b"late"),
        )
        for response, status in zip(late, (500, 503, 500, 503), strict=True):
            assert response is not None
            assert (response.status, response.body.strip()) == (status, b"No cluster leader")
            assert "retry-after" in response.headers
        stale = await try_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert (stale.status, stale.body) == (200, b"before")
        assert stale.headers["x-consul-knownleader"] == "false"
        assert int(stale.headers["x-consul-lastcontact"]) > 1000
        cluster.network.heal()
        await healthy(cluster)
        assert [await cluster.get(node, "k") for node in cluster.nodes] == ["after"] * 3
        stale = await try_request(cluster, old, "GET", "/v1/kv/k?stale&raw")
        assert stale is not None
        assert stale.headers["x-consul-knownleader"] == "true"
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.gate
@pytest.mark.parametrize("is_partial", [False, True], ids=["isolated", "cut from the leader"])
async def test_partitioned_follower_does_not_raise_the_term(
    tmp_path: Path, is_partial: bool
) -> None:
    """Its pre-votes are lost (RC-15), or rejected by a node that still hears the leader (RC-18)."""
    async with sandbox_cluster(tmp_path, start=False) as cluster:
        leader, middle, away = cluster.nodes
        leader.flags = middle.flags = [*away.flags, *LONG_TIMEOUTS]
        for node in cluster.nodes:
            node.start()
        await healthy(cluster)
        await cluster.make_leader(leader)
        await cluster.write(away, "k", "v")
        before, cut_at = await term(cluster, leader), away.log_end
        cluster.network.cut(
            [away.machine], cluster.machines([leader] if is_partial else [leader, middle])
        )
        # The follower's log is still complete, so that is no reason to reject this pre-vote.
        await cluster.until(lambda: away.events("became_pre_candidate", since=cut_at), "a pre-vote")
        async with Writers(cluster, 2, "w", paced=True) as writers:
            await writers.progress(150)  # at this pace, the follower times out again
            cluster.network.heal()
            await healthy(cluster)
            await writers.progress(100)
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
            assert await term(cluster, node) == before
        assert not away.events("became_candidate", since=cut_at)
        assert await cluster.leader() is leader
        await digests_equal(cluster)
        check_logs(cluster)


@pytest.mark.gate
@pytest.mark.parametrize("heard", [True, False])
async def test_leader_behind_a_one_way_partition_is_replaced(tmp_path: Path, heard: bool) -> None:
    """A leader that cannot receive steps down, and one that cannot send is deposed (RC-17)."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        leader = await cluster.leader()
        others = cluster.others(leader)
        async with Writers(cluster, 3, "w", paced=True) as writers:
            await writers.progress()
            sides = (cluster.machines(others), [leader.machine])
            cluster.network.cut(*(sides if heard else sides[::-1]), both=False)
            now = await cluster.leader(besides=leader)
            await cluster.write(now, "after", "1")
            await writers.progress()
        cluster.network.heal()
        await healthy(cluster)
        check_no_write_lost(writers, await cluster.dump(leader, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)


CLIENT = """
import asyncio, sys
from kvnode.client import KvnodeClient

async def main():
    async with KvnodeClient(sys.argv[1:], timeout_s=30) as kv:
        await kv.put("k", b"1")
        print("connected", flush=True)
        sys.stdin.read()
        await kv.put("k", b"2")

asyncio.run(main())
"""


@pytest.mark.gate
async def test_client_fails_over_when_its_node_becomes_unreachable(tmp_path: Path) -> None:
    """The keep-alive connection is never closed, but a write must not spend its whole timeout on it."""
    async with sandbox_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await healthy(cluster)
        away, *others = cluster.others(await cluster.leader())
        addresses = [f"http://{node.host}:{HTTP_PORT}" for node in (away, *others)]
        client = await asyncio.create_subprocess_exec(
            *cluster.sandbox.clients.wrapper(), sys.executable, "-c", CLIENT, *addresses,
            stdout=asyncio.subprocess.PIPE, stdin=asyncio.subprocess.PIPE,
        )  # fmt: skip
        assert client.stdout is not None
        assert await client.stdout.readline() == b"connected\n"
        rest = [node.machine for node in cluster.nodes if node is not away]
        cluster.network.cut([away.machine], [*rest, cluster.sandbox.clients])
        await client.communicate(b"the node is unreachable")
        assert client.returncode == 0
        assert await cluster.get(others[0], "k") == "2"
