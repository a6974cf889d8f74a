"""No request harms the cluster's node as a whole, and the servers maintain its record."""

import asyncio

import pytest

from kvnode.server.core.store.encoding.catalog import Node
from kvnode.server.replication.replica.clocks.cluster_record import META_GRACE_S, ClusterRecord
from tests.support.balanced import ACLS, Balanced
from tests.support.join_graphs import join_graph
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")

WEB = ("_cluster", "web-1", "192.0.2.1")
OTHER_ID = "40e4a748-2192-161a-0510-9bf59fe950b5"
RULES = """
node "kvnode-0" { policy = "write" }
node "other" { policy = "write" }
node "_CLUSTER" { policy = "write" }
service "web" { policy = "write" }
"""


def txn(kind, verb, record):
    return "txn", [{kind: {"Verb": verb, kind: record}}]


def harmful_requests(record):
    for name in ("_cluster", "_CLUSTER"):
        node = {"Node": name}
        yield "catalog/deregister", node
        yield "catalog/deregister", record | node
        yield "catalog/deregister", node | {"CheckID": "SERFhealth"}
        yield "catalog/register", node | {"Address": "a", "ID": OTHER_ID}
        yield txn("Node", "delete", node)
        yield txn("Node", "delete-cas", record | node)
        yield txn("Node", "set", node | {"Address": "a"})
        yield txn("Check", "delete", node | {"CheckID": "serfHealth"})
        for check_id in ("serfHealth", "_node_maintenance", "_node_unreachable"):
            yield "catalog/register", node | {"Address": "a", "Check": {"CheckID": check_id}}
            yield txn("Check", "set", node | {"CheckID": check_id})
    renamed = {"Node": "other", "Address": "a", "ID": record["ID"]}
    yield "catalog/register", renamed
    yield "catalog/register", renamed | {"SkipNodeUpdate": True}
    yield txn("Node", "cas", renamed)


async def node_record(client, name="_cluster"):
    return (await client.get(f"catalog/node/{name}"))["Node"]


async def test_no_request_removes_renames_or_fails_the_node():
    async with Balanced(**ACLS) as servers:
        await servers.handed_over()
        admin = servers.lb(0)
        await admin.register()
        session = await admin.lock()
        token = await servers.token(RULES)
        for path, body in harmful_requests(await node_record(admin)):
            for number in range(3):
                response = await servers.lb(number, token).request("PUT", path, body)
                assert response.status == 400, (body, response.body)
                assert b"of the whole cluster" in response.body
        assert await admin.status("agent/force-leave/_cluster?prune") == 500
        assert await admin.status("agent/check/fail/serfHealth") == 500
        await admin.put("agent/check/deregister/serfHealth")
        await admin.put("agent/maintenance?enable=true")
        assert await admin.instances("?passing") == [WEB]
        assert await admin.holder() == session


async def test_check_without_a_service_fails_no_service():
    async with Balanced() as servers:
        client = servers.lb(1)
        await client.register()
        check = {"Node": "_cluster", "CheckID": "disk", "Status": "passing"}
        await client.put(*txn("Check", "set", check))
        assert await client.status(*txn("Check", "set", check | {"Status": "critical"})) == 200
        assert await client.instances("?passing") == [WEB]


async def test_single_services_and_checks_stay_writable():
    async with Balanced() as servers:
        client = servers.lb(1)
        await client.register()
        await servers.handed_over()
        record = await node_record(client)
        service = {"Service": "web", "ID": "web-2", "Address": "192.0.2.2"}
        await client.put(
            "catalog/register", {"Node": "_cluster", "Address": "a", "Service": service}
        )
        await client.put(*txn("Node", "set", record))
        await client.put("catalog/deregister", {"Node": "_cluster", "CheckID": "service:web-1"})
        assert await client.get("health/checks/web") == []
        await client.put("catalog/deregister", {"Node": "_cluster", "ServiceID": "web-1"})
        assert await client.instances() == [("_cluster", "web-2", "192.0.2.2")]
        assert await node_record(client) == record


async def test_ignored_field_does_not_widen_a_delete():
    async with Balanced() as servers:
        client = servers.lb(1)
        node = {"Node": "db1"}
        registration = node | {
            "ID": OTHER_ID, "Address": "a", "NodeMeta": {"a": "b"}, "TaggedAddresses": {"lan": "a"},
            "Service": {"Service": "web"},
        }  # fmt: skip
        await client.put("catalog/register", registration)
        await client.put("kv/a")
        for path, body in (
            ("catalog/deregister", node | {"Name": "web"}),
            ("catalog/deregister", node | {"dc": "dc2"}),
            ("catalog/deregister", node | {"dc": "dc1", "Name": "dc1"}),
            ("catalog/deregister", node | {"ID": "web", "Address": "a"}),
            ("catalog/deregister", node | {"ID": OTHER_ID}),
            ("catalog/deregister", node | {"ServiceID": "", "Port": 80}),
            txn("Node", "delete", node | {"ServiceID": "web"}),
            ("txn", [{"Node": {"Verb": "delete", "Node": node, "Service": {"ID": "web"}}}]),
            ("txn", [{"KV": {"Verb": "delete-tree", "Prefix": "b/"}}]),
        ):
            response = await client.request("PUT", path, body)
            assert response.status == 400, body
            assert b"unknown field" in response.body
        assert await client.instances()
        assert await client.get("kv/a")
        await client.put("txn", [{"KV": {"Verb": "delete-tree", "Key": "b/", "Recurse": True}}])
        record = await node_record(client, "db1")
        for path, body in (
            ("catalog/deregister", record),
            ("catalog/deregister", node | {"dc": "dc1"}),
            txn("Node", "delete", node | {"DC": "DC1"}),
            ("catalog/deregister", node | {"Name": "", "Partition": "default"}),
            ("catalog/deregister", node | {"WriteRequest": {"Token": "t"}}),
            ("catalog/deregister", node | {"ServiceID": "web", "Name": "web"}),
            txn("Node", "delete", record),
        ):
            await client.put("catalog/register", registration)
            await client.put(path, body)
            assert await client.instances() == []


async def test_node_gets_a_live_address_and_the_shared_metadata():
    async with Balanced() as servers:
        client = servers.lb(1)
        await client.register(Check=None)
        records = [await node_record(client, machine.name) for machine in servers.machines]
        for record in records:
            meta = {"env": "prod", "rack": record["Node"]}
            await client.put(*txn("Node", "set", record | {"Meta": meta}))
        await servers.handed_over()
        await until(lambda: client.instances("?node-meta=env:prod"))
        record = await node_record(client)
        assert record["Meta"] == {"env": "prod"}
        assert record["Address"] == records[0]["Address"]
        await servers.kill(0)
        await asyncio.sleep(10)
        moved = await node_record(client)
        assert moved["Address"] in {each["Address"] for each in records[1:]}
        await servers.restart(0)
        await asyncio.sleep(10)
        assert await node_record(client) == moved


@pytest.mark.parametrize(
    ("hosts", "address"),
    [
        (("*", "consul", "kv.example.com:443", "192.0.2.9"), "kv.example.com"),
        (("[2001:db8::1]:8500",), "2001:db8::1"),
        (("*", "upstream", "localhost:8400", "127.0.0.1:8400"), "192.0.2.1"),
    ],
)
def test_address_is_the_first_host_that_any_machine_can_use(hosts, address):
    voters = [Node("", "a", "192.0.2.1")]
    assert (
        ClusterRecord(hosts).updated(Node("", "_cluster", ""), voters, ["a"], 0).address == address
    )


def test_new_server_has_time_to_write_its_metadata():
    meta = (("env", "prod"),)
    stored = Node("", "_cluster", "a", meta=meta)
    voters = [Node("", "a", "a", meta=meta), Node("", "new", "b")]
    record = ClusterRecord(())
    assert record.updated(stored, voters, ["a"], 0).meta == meta
    assert record.updated(stored, voters, ["a"], META_GRACE_S).meta == ()


def test_no_member_joins_under_the_name_of_the_node():
    cluster = join_graph({"a": "", "_Cluster": "a"}, expect=1, agents=["_Cluster"])
    for machine in cluster.machines:
        machine.start()
    cluster.until(lambda: "is reserved" in cluster.machines[1].replica.status().reason)


async def test_node_is_created_with_the_address_of_a_healthy_server(monkeypatch):
    monkeypatch.setattr(ClusterRecord, "updated", lambda _self, stored, *_: stored)
    async with Balanced() as servers:
        client = servers.lb(1)
        await servers.handed_over()
        await servers.kill(0)
        await asyncio.sleep(30)
        await client.register()
        expected = (await node_record(client, "kvnode-1"))["Address"]
        assert (await node_record(client))["Address"] == expected
