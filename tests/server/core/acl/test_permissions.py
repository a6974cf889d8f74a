"""The permissions that are required to register or replace catalog records."""

import json
from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.errors import NoLeader, PermissionDenied
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.config import Config
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.errors import OperationsDenied
from kvnode.server.core.acl.permissions import authorize_operations, visible
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.catalog.local_health import LocalHealth
from kvnode.server.core.store import catalog_reads
from kvnode.server.core.store.commands.base import DECLARATIONS
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster_node import CLUSTER_NODE
from kvnode.server.core.store.commands.handover import TakeBack
from kvnode.server.core.store.commands.kv import KvSet, ReapTombstones
from kvnode.server.core.store.commands.permissions import to_register
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import AnyRecord, Check, Node, Service
from kvnode.server.core.store.results import TxnOutcome, TxnRecord
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.facade import Consistency
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine

PATH = "/v1/catalog/register"
RULES = """
service "mine" { policy = "write" }
node_prefix "" { policy = "write" }
node "there" { policy = "deny" }
"""
THERE = {"Node": "there", "Address": "10.0.0.9", "ID": "99999999-9999-4999-8999-999999999999"}
MINE = {"ID": "m", "Service": "mine"}


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (THERE | {"Service": MINE}, 200),
        ({"Node": "there", "SkipNodeUpdate": True, "Service": MINE}, 200),
        (THERE | {"Address": "10.0.0.1", "Service": MINE}, 403),
        ({"Node": "THERE", "Address": "10.0.0.1"}, 403),
        (THERE | {"Node": "other"}, 403),
        (THERE | {"Service": {"ID": "y", "Service": "mine"}}, 403),
        (THERE | {"Service": MINE, "Check": {"CheckID": "c", "ServiceID": "m"}}, 403),
        (THERE | {"Service": MINE, "Check": {"CheckID": "d", "ServiceID": "m"}}, 200),
    ],
    ids=repr,
)
async def test_registration_requires_write_on_the_replaced_records(
    acl_client: AclClient, body: Any, status: int
) -> None:
    theirs = {
        "Service": {"ID": "y", "Service": "yours"},
        "Check": {"CheckID": "c", "ServiceID": "y"},
    }
    assert (
        await acl_client.request("PUT", PATH, json.dumps(THERE | theirs).encode())
    ).status == 200
    secret = (await acl_client.token(RULES))["SecretID"]
    before = acl_client.node.replica.store.digest
    response = await acl_client.request("PUT", PATH, json.dumps(body).encode(), secret)
    assert response.status == status, response.body
    assert (acl_client.node.replica.store.digest == before) == (status == 403)


Y = {"ID": "y", "Service": "mine"}


@pytest.mark.parametrize(
    ("operations", "status"),
    [
        ([{"Node": {"Verb": "set", "Node": THERE}}], 200),
        ([{"Node": {"Verb": "set", "Node": THERE | {"Address": "10.0.0.1"}}}], 409),
        ([{"Node": {"Verb": "set", "Node": THERE | {"Node": "other"}}}], 409),
        ([{"Node": {"Verb": "delete", "Node": {"Node": "there"}}}], 409),
        ([{"Node": {"Verb": "get", "Node": {"Node": "there"}}}], 409),
        ([{"Service": {"Verb": "set", "Node": "there", "Service": MINE}}], 200),
        ([{"Service": {"Verb": "set", "Node": "there", "Service": Y}}], 409),
        ([{"Service": {"Verb": "delete", "Node": "there", "Service": Y}}], 409),
        ([{"Service": {"Verb": "get", "Node": "there", "Service": Y}}], 409),
        ([{"Check": {"Verb": "set", "Check": {"Node": "there", "CheckID": "d"}}}], 409),
        ([{"Check": {"Verb": "delete", "Check": {"Node": "there", "CheckID": "c"}}}], 409),
        (
            [
                {"Service": {"Verb": "set", "Node": "there", "Service": MINE}},
                {
                    "Check": {
                        "Verb": "set",
                        "Check": {"Node": "there", "CheckID": "d", "ServiceID": "m"},
                    }
                },
            ],
            200,
        ),
    ],
    ids=repr,
)
async def test_transaction_requires_write_on_the_replaced_records(
    acl_client: AclClient, operations: Any, status: int
) -> None:
    theirs = {
        "Service": {"ID": "y", "Service": "yours"},
        "Check": {"CheckID": "c", "ServiceID": "y"},
    }
    assert (
        await acl_client.request("PUT", PATH, json.dumps(THERE | theirs).encode())
    ).status == 200
    secret = (await acl_client.token(RULES))["SecretID"]
    body = json.dumps(operations).encode()
    response = await acl_client.request("PUT", "/v1/txn", body, secret)
    assert response.status == status, response.body
    if status == 409:
        assert response.json["Errors"] == [{"OpIndex": 0, "What": "Permission denied"}]


def test_transaction_results_are_filtered_before_they_are_returned() -> None:
    """A record can be registered after the transaction was authorized."""
    found = [
        Node("", "mine", "a"),
        Node("", "yours", "a"),
        Service("yours", "m", "mine"),
        Service("mine", "y", "yours"),
        Check("yours", "c", "", service_id="m", service_name="mine"),
        Check("yours", "c", ""),
    ]
    rules = [Rule(resource, "mine", False, Access.READ) for resource in ("node", "service")]
    records = tuple([TxnRecord(0, AnyRecord.of(record)) for record in found])
    outcome = visible(Authorizer(rules, default_allow=False), TxnOutcome((), (), records))
    assert outcome.records == (records[0], records[2], records[4])


async def test_skip_node_update_cannot_create_a_node_without_permission(
    acl_client: AclClient,
) -> None:
    secret = (await acl_client.token('service "mine" { policy = "write" }'))["SecretID"]
    body = {"Node": "new", "Address": "10.0.0.1", "SkipNodeUpdate": True}
    assert (await acl_client.request("PUT", PATH, json.dumps(body).encode(), secret)).status == 403


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/catalog/deregister", {"Node": "there", "ServiceID": "y"}),
        ("/v1/catalog/deregister", {"Node": "there", "CheckID": "c"}),
        (PATH, {"Node": "there", "SkipNodeUpdate": True, "Service": Y}),
        ("/v1/txn", [{"Service": {"Verb": "delete", "Node": "there", "Service": Y}}]),
    ],
    ids=repr,
)
async def test_lagging_node_authorizes_against_the_latest_names(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch, path: str, body: Any
) -> None:
    """The service was renamed, but this node has not applied that entry yet."""
    service = {"Service": Y, "Check": {"CheckID": "c", "ServiceID": "y"}}
    assert (
        await acl_client.request("PUT", PATH, json.dumps(THERE | service).encode())
    ).status == 200
    secret = (await acl_client.token(RULES))["SecretID"]
    replica = acl_client.node.replica
    read = replica.read

    def catch_up(consistency: Consistency, done: Any) -> None:
        if consistency is not Consistency.STALE:
            renamed = Register("there", service=Service("there", "y", "yours"))
            replica.apply(renamed)
        read(consistency, done)

    monkeypatch.setattr(replica, "read", catch_up)
    response = await acl_client.request("PUT", path, json.dumps(body).encode(), secret)
    assert response.status in (403, 409), response.body
    found = replica.store.catalog().service("there", "y")
    assert found is not None
    assert found.name == "yours"


def test_node_ids_are_resolved_with_one_scan_and_without_decoding(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes = [Node(f"Id-{at}" if at else "", f"n{at}", "10.0.0.1") for at in range(100)]
    store = Store(MemoryEngine())
    store.apply_batch([(at, Register(node.name, node)) for at, node in enumerate(nodes, 1)])
    decode = Mock(wraps=catalog_reads.decode_node)
    monkeypatch.setattr(catalog_reads, "decode_node", decode)
    needs = to_register(Register("new", Node("Id-7", "new", "")), store.engine)
    assert [need.name for need in needs] == [b"new", b"n7"]
    assert decode.call_count == 1

    scans, scan = [], MemoryEngine.scan
    monkeypatch.setattr(MemoryEngine, "scan", lambda *args: scans.append(args) or scan(*args))
    # Reads match a node ID in any case, but renames require an exact match.
    operations = [(Verb.SET, "Id-7"), (Verb.SET, "id-7"), (Verb.SET, "Id-77"), (Verb.SET, "")]
    operations += [(Verb.GET, "ID-7"), (Verb.GET, "Id-8"), (Verb.GET, "none")]
    ops = [TxnOp(verb, b"", record=AnyRecord(Node(id_, "new", ""))) for verb, id_ in operations]
    authorizer = Authorizer([Rule("node", "n7", False, Access.DENY)], default_allow=True)
    with pytest.raises(OperationsDenied) as denied:
        authorize_operations(authorizer, Txn(tuple(ops), 1000), store)
    assert denied.value.positions == (0, 4)
    assert len(scans) == 1


@pytest.mark.parametrize(
    ("alias", "status"),
    [
        ({"AliasService": "yours"}, 200),
        ({"AliasNode": "here", "AliasService": "mine"}, 200),
        ({"AliasNode": "here", "AliasService": "yours"}, 403),
        ({"AliasNode": "there"}, 403),
    ],
    ids=repr,
)
async def test_alias_of_another_node_requires_read_on_its_target(
    acl_client: AclClient, alias: Any, status: int
) -> None:
    secret = (await acl_client.token(RULES))["SecretID"]
    body = json.dumps({"Name": "mine", "Check": alias}).encode()
    assert (
        await acl_client.request("PUT", "/v1/agent/service/register", body, secret)
    ).status == status


async def test_isolated_node_notes_only_authorized_ttl_updates(start: Any) -> None:
    local = LocalHealth()
    settings = {"acl_default_policy": "deny", "acl_initial_management": MANAGEMENT}
    client = AclClient(await start({"local_health": local}, acl_enabled=True, **settings))
    body = json.dumps({"Name": "yours", "Check": {"TTL": "1h", "Status": "passing"}}).encode()
    await client.request("PUT", "/v1/agent/service/register", body)
    other = (await client.token(RULES))["SecretID"]
    local.set_isolated(True)
    client.node.replica.write_error = client.node.replica.read_error = NoLeader("No cluster leader")
    for secret, status in ((other, 200), (MANAGEMENT, 503)):
        await client.request("PUT", "/v1/agent/check/fail/service:yours", b"", secret)
        assert (await client.request("GET", "/v1/agent/health/service/id/yours")).status == status


@pytest.mark.parametrize(
    ("resource", "name", "is_allowed"),
    [
        ("service", "web", True),
        ("node", "n1", True),
        ("service", "id", False),
        ("node", "n2", False),
    ],
)
def test_taking_a_service_back_requires_write_on_it_or_on_the_member(
    resource: str, name: str, is_allowed: bool
) -> None:
    store = Store(MemoryEngine())
    service = Service(CLUSTER_NODE, "id", "web", former_node="n1")
    apply(store, Register(CLUSTER_NODE, Node("", CLUSTER_NODE, "10.0.0.1"), service))
    assert store.catalog().service(CLUSTER_NODE, "id")
    authorizer = Authorizer([Rule(resource, name, False, Access.WRITE)], default_allow=False)
    needs = DECLARATIONS[TakeBack].permissions(TakeBack("n1", "id"), store.engine)
    assert all(map(authorizer.grants, needs)) is is_allowed


async def test_no_token_may_send_a_command_that_only_nodes_propose(acl_client: AclClient) -> None:
    config = Config(acl_enabled=True, acl_initial_management=MANAGEMENT)
    access = AccessControl(acl_client.node.replica, config)
    assert access.permit(Caller(MANAGEMENT), KvSet(b"a", b""), is_caught_up=True)
    with pytest.raises(PermissionDenied):
        access.permit(Caller(MANAGEMENT), ReapTombstones(1), is_caught_up=True)
