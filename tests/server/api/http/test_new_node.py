"""A node that has never caught up gives no client its empty or half-replayed store."""

import asyncio

import pytest
from dnslib import RCODE, DNSRecord

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.clock import LoopWorld
from tests.support.cluster import SimulatedCluster
from tests.support.waiting import until

UUID = "11111111-1111-4111-8111-111111111111"
ABOUT_THE_NODE = (
    "/health", "/metrics", "/openapi.json", "/pods", "/times", "/usage", "/v1/status/", "/v1/agent/self",
    "/v1/agent/members", "/v1/agent/metrics", "/v1/agent/host", "/v1/agent/version", "/v1/agent/monitor",
    "/v1/operator/raft/configuration", "/upgrade", "/ui/api/cluster", "/ui/api/activity",
)  # fmt: skip
CONSTANT = {
    "/", "/ui/", "/v1/acl/", "/v1/acl/replication", "/v1/catalog/datacenters", "/v1/coordinate/datacenters",
    "/v1/coordinate/nodes", "/v1/coordinate/node/",
}  # fmt: skip


@pytest.fixture
async def cluster(virtual_time):
    """Three servers with a key, and a fourth machine that has started but cannot reach them."""
    cluster = SimulatedCluster(3, world=LoopWorld()).found()
    cluster.submit(cluster.led_by(0), KvSet(b"k", b"old"))
    new = cluster.add("new")
    cluster.isolate(new)
    new.start()
    return cluster


async def dns_code(machine, name="absent.service.consul") -> str:
    server = DnsServer(machine.replica, DnsSettings(), lambda: machine.replica.store)
    response = server.answer(bytes(DNSRecord.question(name).pack()), is_tcp=False)
    is_immediate = isinstance(response, bytes)
    code = RCODE[DNSRecord.parse(response if is_immediate else await response).header.rcode]
    assert is_immediate == (code != "SERVFAIL"), "a forwarder takes the first response"
    return code


async def join(cluster):
    new = cluster.machines[3]
    cluster.network.heal()
    await until(lambda: new.record.first_catch_up_index > 0)
    return new


async def stale_read(start, machine):
    node = await start(replica=machine.replica)
    return await node.request("GET", "/v1/kv/k?stale&raw")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("acls", [False, True])
async def test_no_route_serves_the_store_before_the_node_has_joined(start, cluster, acls) -> None:
    for machine in cluster.machines[:3]:
        machine.kill()
    node = await start(replica=cluster.machines[3].replica, acl_enabled=acls)
    served = set()
    for route in node.server.router.routes:
        if route.method == "GET" and not route.path.startswith(ABOUT_THE_NODE):
            path = route.path + UUID * route.path.endswith("/")
            response = await node.request("GET", f"{path}?stale", headers={"X-Consul-Token": UUID})
            if response.status not in (400, 401, 500, 501, 503):
                served.add(route.path)
    assert served <= CONSTANT


async def test_new_node_describes_itself_but_fails_dns(start, cluster) -> None:
    new = cluster.machines[3]
    node = await start(replica=new.replica)
    for path in ("/v1/agent/self", "/health/live", "/v1/operator/raft/configuration?stale"):
        assert (await node.request("GET", path)).status == 200, path
    assert [each["Name"] for each in (await node.request("GET", "/v1/agent/members")).json] == [
        "new"
    ]
    response = await stale_read(start, new)
    assert (response.status, response.headers["x-kvnode-error-reason"]) == (500, "awaiting_data")
    assert await dns_code(new) == await dns_code(new, "1.0.0.10.in-addr.arpa") == "SERVFAIL"

    await join(cluster)
    assert await dns_code(new) == "NXDOMAIN"
    assert (await node.request("GET", "/v1/kv/absent?stale")).status == 404


async def test_agent_request_waits_until_the_node_has_joined(start, cluster) -> None:
    node = await start(replica=cluster.machines[3].replica)
    request = asyncio.create_task(node.request("GET", "/v1/agent/services"))
    await until(lambda: node.server.admission_control.requests)
    await join(cluster)
    assert (await request).status == 200


async def test_half_replayed_store_stays_hidden_across_a_restart(start, cluster) -> None:
    leader, new = cluster.machines[0], cluster.machines[3]
    for _ in range(12):
        cluster.submit(leader, KvSet(b"large", bytes(400_000)))
    cluster.submit(leader, KvSet(b"k", b"current"))
    cluster.network.heal()
    cluster.until(lambda: new.replica.store.get(b"k"))
    assert new.replica.is_new

    new.kill()
    cluster.isolate(new)
    new.start()
    assert new.replica.store.get(b"k").value == b"old"
    assert await dns_code(new) == "SERVFAIL"
    assert (await stale_read(start, new)).status == 500

    new.journal.hold = True
    cluster.network.heal()
    await until(lambda: new.replica.raft.leader_id)
    assert (await stale_read(start, new)).status == 500
    new.journal.hold = False
    new.journal.release()
    assert (await stale_read(start, new)).text == "current"


@pytest.mark.parametrize("is_released", [False, True])
async def test_node_that_restarts_with_its_data_needs_no_leader(
    start, cluster, is_released
) -> None:
    new = await join(cluster)
    new.kill()
    if is_released:
        new.record = new.record._replace(first_catch_up_index=0)
    cluster.isolate(new)
    new.start()
    assert (await stale_read(start, new)).text == "old"
    assert await dns_code(new) == "NXDOMAIN"


async def test_store_that_lost_its_first_catch_up_is_hidden_again(start, cluster) -> None:
    new = cluster.machines[3]
    empty = new.engines.copy_disk()
    await join(cluster)
    new.kill()
    new.engines.restore(empty)
    cluster.isolate(new)
    new.start()
    assert (await stale_read(start, new)).status == 500
