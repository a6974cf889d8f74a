"""When ``cluster_hosts`` is first set, each server hands its services and sessions to the cluster."""

import asyncio

import pytest

from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.errors import PeerUnreachable
from kvnode.server.agent.tasks.cluster_address import resolve_hosts
from kvnode.server.core.store.commands.handover import HANDOVER_ITEMS_MAX, HandOver
from tests.support.balanced import ACLS, Balanced
from tests.support.waiting import until

WEB = ("_cluster", "web-1", "192.0.2.1")
HEARTBEAT = "agent/check/pass/service:web-1"


@pytest.fixture
async def old(virtual_time):
    async with Balanced(cluster_hosts=()) as balanced:
        yield balanced


async def test_services_and_sessions_carry_over(old):
    count = HANDOVER_ITEMS_MAX + 2
    for number in range(count):
        await old.lb(2).register(f"web-{number}")
    sessions = [await old.lb(2).lock(f"lock-{number}", TTL="1h") for number in range(count)]
    bound = await old.lb(2).lock(ServiceChecks=[{"ID": "service:web-1"}])
    await old.set_cluster_hosts()
    await old.remove(2)
    assert [node for node, *_ in await old.lb(0).instances("?passing")] == ["_cluster"] * count
    assert [await old.lb(0).holder(f"lock-{number}") for number in range(count)] == sessions
    await old.lb(1).put(HEARTBEAT)
    assert await old.lb(0).holder() == bound
    await old.lb(0).put("agent/check/fail/service:web-1")
    assert await old.lb(0).holder() is None


async def test_records_that_depend_on_the_node_stay(old):
    client = old.pod(1)
    old.configured.add("from-file")
    await client.register("from-file")
    await client.register("no-address", address="")
    await client.register("sidecar", Check={"TCP": "localhost:1", "Interval": "24h"})
    await client.register("tied")
    await client.put("agent/check/register", {"Name": "disk", "TTL": "1m", "Status": "passing"})
    session = await client.lock(NodeChecks=["disk"], ServiceChecks=[{"ID": "service:tied"}])
    await old.set_cluster_hosts()
    assert [node for node, *_ in await client.instances()] == ["kvnode-1"] * 4
    assert await client.holder() == session
    await old.lb(1).put("agent/check/pass/service:tied")


async def test_program_that_addresses_one_node_gets_its_service_back(old):
    client = old.pod(1)
    for service_id in ("web-1", "web-2", "web-3"):
        await client.register(service_id)
    session = await client.lock(ServiceChecks=[{"ID": "service:web-1"}])
    listed = await client.get("agent/services")
    await old.set_cluster_hosts()
    assert await client.get("agent/services") == listed
    assert len(await client.get("agent/checks")) == 3
    assert await old.pod(2).get("agent/services") == {}
    await old.pod(2).put(HEARTBEAT)
    assert [node for node, *_ in await client.instances()] == ["_cluster"] * 3
    later = await client.lock("later", ServiceChecks=[{"ID": "service:web-1"}])

    await client.put(HEARTBEAT)
    await client.register("web-2", address="192.0.2.2")
    await client.put("agent/service/deregister/web-3")
    expected = [("kvnode-1", "web-1", "192.0.2.1"), ("kvnode-1", "web-2", "192.0.2.2")]
    assert await client.instances("?passing") == expected
    assert [await client.holder(key) for key in ("lock", "later")] == [session, later]

    await old.kill(1)
    await old.restart(1)
    await old.handed_over()
    assert await old.pod(0).instances() == expected, "the handover happens once"


async def test_cleanup_of_released_clients_spares_the_instance(old):
    """After a heartbeat through another node, they deregister the instance from the previous one."""
    await old.lb(1).register()
    await old.set_cluster_hosts()
    await old.lb(2).put(HEARTBEAT)
    await old.lb(2).put("catalog/deregister", {"Node": "kvnode-1", "ServiceID": "web-1"})
    assert await old.lb(0).instances("?passing") == [WEB]


@pytest.mark.parametrize("current", range(3))
async def test_stale_copies_of_an_id_are_dropped(old, current):
    first, second = [number for number in range(3) if number != current]
    await old.lb(first).register()
    await old.lb(current).register()
    await old.lb(second).register(address="192.0.2.9", Check={"TTL": "1s"})
    await asyncio.sleep(2)
    await old.set_cluster_hosts()
    assert await old.lb(0).instances() == await old.lb(0).instances("?passing") == [WEB]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("ending", ["register", "deregister"])
async def test_distinct_instances_with_one_id_stay_until_it_is_used_again(old, ending):
    for number in range(3):
        await old.lb(number).register(address=f"192.0.2.{3 - number}")
    await old.set_cluster_hosts()
    for _ in range(3):
        await asyncio.sleep(15)
        for number in range(3):
            await old.lb(number).put(HEARTBEAT)
    own = [("kvnode-0", "web-1", "192.0.2.3"), ("kvnode-1", "web-1", "192.0.2.2")]
    assert await old.lb(0).instances("?passing") == [WEB, *own]
    if ending == "register":
        await old.lb(1).register()
    else:
        await old.lb(1).put("agent/service/deregister/web-1")
    assert await old.lb(0).instances() == ([WEB] if ending == "register" else [])


async def test_two_tenants_with_one_id_keep_their_instances(virtual_time):
    async with Balanced(cluster_hosts=(), **ACLS) as old:
        rules = 'service "%s" { policy = "write" }'
        tenants = [
            old.lb(number, await old.token(rules % name))
            for number, name in enumerate(("web", "api"))
        ]
        await tenants[0].register()
        await tenants[1].register(name="api")
        await old.set_cluster_hosts()
        for tenant in tenants:
            await tenant.put(HEARTBEAT)
        await tenants[1].put("agent/service/deregister/web-1")
        assert len(await old.lb(2).instances("?passing")) == 1
        assert await old.lb(2).get("health/service/api") == []


@pytest.mark.parametrize(
    ("path", "expected"), [("service/deregister/web-1", []), ("check/fail/service:web-1", [WEB])]
)
async def test_write_that_the_handover_overtakes_is_repeated(
    virtual_time, monkeypatch, path, expected
):
    async with Balanced() as servers:
        await servers.pod(1).register()
        await servers.handed_over()
        replica = servers.machines[1].replica
        write = replica.write

        def overtaken(command, done):
            monkeypatch.undo()
            replica.write_internal(
                HandOver("kvnode-1", ("web-1",)), lambda *_: write(command, done)
            )

        monkeypatch.setattr(replica, "write", overtaken)
        await servers.lb(1).put(f"agent/{path}")
        assert await servers.lb(0).instances() == expected
        assert await servers.lb(0).instances("?passing") == []


async def test_alias_keeps_its_target_when_only_one_of_them_moves(old):
    client = old.pod(1)
    await client.register("moves", name="db")
    await client.register("stays", name="db", address="")
    await client.register("web-1", Check={"AliasService": "stays", "Status": "passing"})
    await client.register("web-2", address="", Check={"AliasService": "moves", "Status": "passing"})
    await old.set_cluster_hosts()
    await asyncio.sleep(3)
    assert await client.instances("?passing") == [WEB, ("kvnode-1", "web-2", "")]


async def test_names_of_the_cluster_are_resolved_until_that_succeeds(virtual_time):
    hosts, outcomes = ClusterHosts(["lb"], ["a"]), iter([None, "192.0.2.1"])

    async def resolve(name):
        if (address := next(outcomes, None)) is None:
            raise PeerUnreachable("no DNS")
        return [name._replace(host=address)]

    task = asyncio.create_task(resolve_hosts(hosts, resolve))
    await until(lambda: hosts.includes("192.0.2.1:8500"))
    await asyncio.sleep(200)
    assert hosts.includes("192.0.2.1:8500"), "a failed lookup keeps the addresses"
    assert task.cancel()
