"""Clients that were written for an agent of their own work through the cluster's address, or are reported."""

import asyncio

import pytest

from kvnode.client import KvnodeClient
from kvnode.server.agent.tasks.cluster_address import LOCK_SCAN_INTERVAL_S
from kvnode.server.core.catalog import advice
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.features import Feature
from tests.support.balanced import ACLS, Balanced, warning_of
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")

ADDRESSES = [f"127.0.0.{number}" for number in range(11, 15)]
DEREGISTER = "agent/service/deregister/web-1"
CHECK = {"Name": "alive", "TTL": "1h", "Status": "passing"}
TEAM = """
service "web" { policy = "write" }
node_prefix "kvnode-" { policy = "write" }
session_prefix "kvnode-" { policy = "write" }
key_prefix "" { policy = "write" }
"""


@pytest.fixture
async def servers(virtual_time):
    async with Balanced(direct_clients=True, **ACLS) as balanced:
        await balanced.handed_over()
        yield balanced


@pytest.fixture
async def replicas(servers):
    """Clients that connect from ``ADDRESSES``, through all servers."""
    token = await servers.token(TEAM)
    return [
        servers.client(number % 3, source=address, token=token)
        for number, address in enumerate(ADDRESSES)
    ]


@pytest.fixture
def no_earlier_instances(monkeypatch):
    """Apply entries as below feature level 8, which leaves the records of an older release."""
    monkeypatch.setattr(Feature.EARLIER_INSTANCES, "level", LEVEL + 1)


async def passing(servers):
    return [address for *_, address in await servers.lb(0).instances("?passing")]


async def register_with_check(client, number, status="passing"):
    await client.register(f"web-{number}", ADDRESSES[number], Check=None)
    return await client.put(
        "agent/check/register", CHECK | {"ServiceID": f"web-{number}", "Status": status}
    )


# -- a shared check ID ----------------------------------------------------------------------------


async def test_no_instance_loses_its_check_to_another_behind_a_proxy(servers):
    for number in (0, 1, 2, 0, 1, 2):
        response = await register_with_check(servers.lb(number), number, "critical")
    assert '"alive"' in warning_of(response)
    assert len(await servers.lb(0).get("health/checks/web")) == 3
    assert warning_of(await servers.lb(0).put("agent/check/deregister/alive")) == advice.CHECK_KEPT
    assert await passing(servers) == []
    [finding] = await servers.findings()
    assert 'check ID "alive"' in finding
    await servers.lb(1).put("agent/check/pass/alive")
    assert await passing(servers) == [ADDRESSES[2]]


async def test_recognized_client_keeps_its_own_check_and_sessions(servers, replicas):
    await register_with_check(replicas[0], 0)
    before = await replicas[0].lock("before", Checks=["alive"])
    await register_with_check(replicas[1], 1, "critical")
    after = await replicas[0].lock("after", Checks=["alive"])
    assert await passing(servers) == [ADDRESSES[0]]
    await replicas[1].put(DEREGISTER)
    await register_with_check(replicas[2], 2)
    assert [await replicas[0].holder(key) for key in ("before", "after")] == [before, after]
    await replicas[0].put("agent/check/fail/alive")
    assert await passing(servers) == [ADDRESSES[2]]
    assert await replicas[0].get("session/list") == []
    await replicas[0].put("agent/check/deregister/alive")
    assert [one["ServiceID"] for one in await replicas[0].get("health/checks/web")] == ["web-2"]


async def test_check_still_moves_between_the_services_of_one_node(servers):
    for number in range(2):
        assert warning_of(await register_with_check(servers.pod(1), number)) == ""
    assert list(await servers.pod(1).get("agent/checks")) == ["alive"]


# -- a shared service ID --------------------------------------------------------------------------


@pytest.mark.usefixtures("no_earlier_instances")
async def test_displaced_replicas_leave_their_successor_alone(servers, replicas):
    for client, address in zip(replicas, ADDRESSES, strict=True):
        response = await client.register(address=address)
    assert "instance-id" in warning_of(response)
    for client in (*replicas[:3], servers.client(1, "kvnode-1:8500", ADDRESSES[0])):
        for path in (
            "agent/service/maintenance/web-1?enable=true",
            "agent/check/deregister/service:web-1",
            DEREGISTER,
        ):
            assert advice.DISPLACED in warning_of(await client.put(path))
    assert await servers.client(0, source=ADDRESSES[0], token="").status(DEREGISTER) == 403
    assert await passing(servers) == [ADDRESSES[3]]
    [finding] = await servers.findings()
    assert '"web-1"' in finding
    await servers.lb(1).put(DEREGISTER)
    assert await passing(servers) == []


@pytest.mark.parametrize(
    ("number", "verb", "output"),
    [(0, "fail", ""), (0, "pass", "x"), (1, "fail", "x")],
)
@pytest.mark.usefixtures("no_earlier_instances")
async def test_only_a_takeover_clears_the_output_of_a_failed_check(number, verb, output):
    async with Balanced() as servers:
        clients = [servers.client(0, source=address) for address in ADDRESSES[:2]]
        for client, address in zip(clients, ADDRESSES, strict=False):
            await client.register(address=address)
        await clients[1].put(f"agent/check/{verb}/service:web-1?note=x")
        await clients[number].register(address=ADDRESSES[number])
        [check] = await clients[0].get("health/checks/web")
        assert check["Output"] == output


async def test_deregistration_that_races_with_the_successor_leaves_it_alone(servers, replicas):
    await replicas[1].register(address=ADDRESSES[1])
    await asyncio.gather(replicas[0].register(address=ADDRESSES[0]), replicas[1].put(DEREGISTER))
    assert await passing(servers) == [ADDRESSES[0]]


async def test_replica_without_a_check_stays_displaced_until_it_registers_again(servers, replicas):
    await replicas[0].register(address=ADDRESSES[0], Check=None)
    await replicas[1].register(address=ADDRESSES[1], Check=None)
    await replicas[1].put(DEREGISTER)
    await replicas[2].register(address=ADDRESSES[2], Check=None)
    await replicas[0].put(DEREGISTER)
    assert await passing(servers) == [ADDRESSES[2]]
    await replicas[0].register(address=ADDRESSES[0])
    await replicas[0].put(DEREGISTER)
    assert await passing(servers) == []


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_proxy_on_the_host_of_an_instance_is_not_displaced(servers, replicas, order):
    for number in order:
        await replicas[0].register(address=ADDRESSES[number])
    await replicas[0].put(DEREGISTER)
    assert await passing(servers) == []


async def test_repeated_registration_and_replacing_a_failed_instance_are_not_reported(
    servers, replicas
):
    await replicas[0].register(address=ADDRESSES[0])
    await replicas[0].await_cluster_record()
    before = await replicas[0].get("health/service/web")
    await replicas[1].register(address=ADDRESSES[0])
    assert await replicas[0].get("health/service/web") == before
    await asyncio.sleep(35)  # the TTL, in virtual time
    await replicas[1].register(address=ADDRESSES[1])
    assert await servers.findings() == []


async def test_restore_keeps_the_sources():
    async with Balanced() as old:
        for number, address in enumerate(ADDRESSES[:2]):
            client = old.client(number, source=address)
            await client.register("shared", address)
            await register_with_check(client, number)
        await client.put("agent/check/register", CHECK | {"Name": "own"})
        archive = (await old.lb(0).request("GET", "snapshot")).body
        saved = records_of(old)
    async with Balanced() as new:
        await new.lb(0).put("snapshot", archive)
        restored = records_of(new)
    assert restored == saved


def records_of(servers):
    catalog = servers.cluster.leader().replica.store.catalog()
    records = (*catalog.services("_cluster"), *catalog.checks("_cluster"))
    return tuple(record._replace(create_index=0, modify_index=0) for record in records)


# -- a service without an address -----------------------------------------------------------------


async def test_direct_client_is_listed_at_its_source_address(servers, replicas):
    assert warning_of(await replicas[0].register(address="")) == ""
    await replicas[1].put("agent/check/pass/service:web-1")
    await replicas[1].register(
        "local", "", Check={"TCP": f"localhost:{servers.port(0)}", "Interval": "1h"}
    )
    await servers.pod(2).register("own", "")
    assert await replicas[0].instances() == [
        ("_cluster", "web-1", ADDRESSES[0]),
        ("kvnode-1", "local", ""),
        ("kvnode-2", "own", ""),
    ]


async def test_port_without_an_address_is_rejected_with_the_remedy():
    async with Balanced(**ACLS) as servers:
        body = {"Name": "web", "Port": 80}
        assert await servers.lb(0, token="").status("agent/service/register", body) == 403
        assert await servers.findings() == []
        response = await servers.lb(0).request("PUT", "agent/service/register", body)
        assert (response.status, response.text) == (400, advice.ADDRESS_REQUIRED)
        assert await servers.lb(0).instances() == []
        [finding] = await servers.findings()
        assert '"web" was rejected' in finding
        assert "direct_clients" in finding


async def test_address_is_optional_at_a_node_or_with_a_probe_of_localhost():
    async with Balanced() as servers:
        assert warning_of(await servers.pod(2).register("own", "")) == ""
        probe = {"TCP": f"localhost:{servers.port(0)}", "Interval": "1h"}
        await servers.lb(1).register("local", "", Check=probe)
        assert await servers.lb(0).instances() == [
            ("kvnode-1", "local", ""),
            ("kvnode-2", "own", ""),
        ]
        assert await servers.findings() == []


async def test_missing_address_without_a_port_is_reported_with_the_setting():
    async with Balanced() as servers:
        assert "direct_clients" in warning_of(await servers.lb(0).register(address="", Port=0))
        [finding] = await servers.findings()
        assert "direct_clients" in finding
        assert "direct_clients" in warning_of(await servers.lb(1).put(DEREGISTER))


# -- a session without a TTL ----------------------------------------------------------------------


async def test_only_locks_that_nothing_would_release_are_reported(servers):
    client = servers.lb(1)
    await client.put("agent/check/register", CHECK)
    for sender, fields in (
        (client, {"TTL": "1h"}),
        (client, {"Checks": ["alive"]}),
        (servers.pod(1), {}),
    ):
        response = await sender.put("session/create", fields)
        assert warning_of(response) == ""
        await sender.put(f"kv/{response.json['ID']}?acquire={response.json['ID']}")
    assert warning_of(await client.put("session/create")) == advice.ENDLESS_SESSION
    session = await client.lock("jobs/leader")
    await asyncio.sleep(LOCK_SCAN_INTERVAL_S)
    [finding] = await servers.findings()
    assert '"jobs/leader"' in finding
    await client.put(f"session/destroy/{session}")
    await asyncio.sleep(1.5 * LOCK_SCAN_INTERVAL_S)
    assert await servers.findings() == []


async def test_findings_hide_names_that_the_reader_may_not_read(servers):
    await servers.lb(0).lock("payroll")
    for address in ADDRESSES[:2]:
        await servers.lb(2).register("payroll", address)
    await asyncio.sleep(LOCK_SCAN_INTERVAL_S)
    operator = await servers.token('operator = "read"')
    assert len(await servers.findings(operator)) == 2
    for path in ("/pods?format=json", "/ui/api/cluster"):
        assert "payroll" not in str(await servers.get(path, operator))
    owner = await servers.token(TEAM + 'operator = "read"')
    assert str(await servers.findings(owner)).count("payroll") == 2


async def test_session_that_only_its_node_can_end_is_not_handed_over():
    async with Balanced(cluster_hosts=()) as servers:
        for name, fields in {"node": {}, "ttl": {"TTL": "1h"}, "none": {"Checks": []}}.items():
            await servers.lb(1).lock(name, Name=name, **fields)
        await servers.set_cluster_hosts()
        nodes = {one["Name"]: one["Node"] for one in await servers.lb(0).get("session/list")}
        assert nodes == {"node": "kvnode-1", "ttl": "_cluster", "none": "_cluster"}


# -- a check without a service --------------------------------------------------------------------


async def test_sessions_depend_on_the_applications_check_through_any_server(servers, replicas):
    await replicas[0].put("agent/check/register", CHECK)
    for client in replicas[:3]:
        await client.put("session/create", {"Checks": ["serfHealth", "alive"]})
        await client.put("session/create", {"Checks": ["alive"], "Node": "kvnode-1"})
        assert list(await client.get("agent/checks")) == ["alive"]
    assert await servers.pod(0).get("agent/checks") == {}
    assert warning_of(await replicas[0].put("agent/check/register", CHECK)) == ""
    assert "share" in warning_of(await replicas[1].put("agent/check/register", CHECK))
    assert len(await replicas[0].get("session/list")) == 6
    await replicas[2].put("agent/check/fail/alive")
    assert await replicas[0].get("session/list") == []


async def test_shared_check_is_noticed_behind_a_proxy_by_its_session():
    async with Balanced() as servers:
        for number in (0, 1):
            assert warning_of(await servers.lb(number).put("agent/check/register", CHECK)) == ""
        await servers.lb(0).lock(Checks=["alive"])
        assert "share" in warning_of(await servers.lb(2).put("agent/check/register", CHECK))


FAILING = {"Node": "_cluster", "CheckID": "alive", "Name": "alive", "Status": "critical"}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("agent/check/register", CHECK | {"Status": "critical"}),
        ("catalog/register", {"Node": "_cluster", "SkipNodeUpdate": True, "Check": FAILING}),
        ("txn", [{"Check": {"Verb": "set", "Check": FAILING}}]),
    ],
)
async def test_check_without_a_service_neither_fails_nor_wakes_services(servers, path, body):
    client = servers.lb(1)
    await client.register()
    await client.await_cluster_record()
    index = (await client.request("GET", "health/service/web")).index
    watcher = asyncio.create_task(servers.client(2).instances(f"?index={index}"))
    await client.put(path, body)
    assert await passing(servers) == ["192.0.2.1"]
    await client.get("agent/health/service/id/web-1")
    await client.get("agent/health/service/name/web")
    await client.request("POST", "query", {"Name": "q", "Service": {"Service": "web"}})
    assert len((await client.get("query/q/execute"))["Nodes"]) == 1
    assert not any(one["Instances"]["critical"] for one in await servers.get("/ui/api/services"))
    await client.register("proxy", name="proxy", Check={"AliasService": "web-1"})
    await until(lambda: client.get("health/service/proxy?passing"))
    await client.put("agent/check/deregister/alive")
    assert (await client.request("GET", "health/service/web")).index == index
    assert not watcher.done()
    await client.put(DEREGISTER)
    assert await watcher == []


# -- a catalog deregistration under a server's name -----------------------------------------------


@pytest.mark.parametrize("node", ["kvnode-0", "KVNODE-1", "kvnode-2"])
async def test_catalog_deregistration_under_a_servers_name_only_warns(servers, replicas, node):
    client = replicas[0]
    await client.register(address=ADDRESSES[0])
    session = await client.lock(Checks=["service:web-1"])
    await servers.kill(2)
    for record in ({"CheckID": "service:web-1"}, {"ServiceID": "web-1"}):
        response = await client.put("catalog/deregister", {"Node": node} | record)
        assert (response.json, await client.holder()) == (True, session)
        assert warning_of(response) == advice.KEPT_IN_CLUSTER
    await client.put("catalog/deregister", {"Node": "_cluster", "ServiceID": "web-1"})
    assert await passing(servers) == []


async def test_catalog_deregistration_of_a_servers_own_instance_spares_the_clusters(servers):
    await servers.lb(0).register()
    await servers.pod(1).register(address="192.0.2.2")
    for number, node, is_warned in (
        (0, "external", False),
        (0, "kvnode-0", True),
        (0, "kvnode-1", False),
        (1, "kvnode-1", True),
        (2, "kvnode-1", True),
    ):
        body = {"Node": node, "ServiceID": "web-1"}
        assert (
            bool(warning_of(await servers.lb(number).put("catalog/deregister", body))) == is_warned
        )
    stranger = servers.lb(0, await servers.token('service "bank" { policy = "write" }'))
    assert warning_of(await stranger.put("catalog/deregister", body)) == ""
    await servers.pod(0).put("catalog/deregister", {"Node": "kvnode-2", "ServiceID": "web-1"})
    assert await passing(servers) == ["192.0.2.1"]


async def test_python_client_keeps_its_instance_and_lock_when_it_changes_servers():
    async with Balanced(cluster_hosts=("lb", "127.0.0.1")) as servers:
        await servers.handed_over()
        addresses = [f"127.0.0.1:{servers.port(number)}" for number in (2, 1)]
        async with (
            KvnodeClient(addresses) as client,
            client.service("web", service_id="web-1", address=ADDRESSES[0]),
        ):
            session = await servers.lb(0).lock(Checks=["service:web-1"])
            await servers.kill(2)
            await asyncio.sleep(20)  # two TTLs, in virtual time
            assert await servers.lb(0).holder() == session
