"""Requests above the limits, reserved IDs and unsupported fields are rejected before they reach the log."""

import json
from typing import Any
from urllib.parse import quote

import pytest

from kvnode.common import limits
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Service
from tests.support.http.wire import Response
from tests.support.server import HttpNode

SERVICE, CHECK = "agent/service/register", "agent/check/register"
TTL = {"TTL": "24h"}
UNKNOWN = {f"x{number}": 1 for number in range(30_000)}
TEMPLATE = {"Type": "name_prefix_match"}


async def send(node: HttpNode, path: str, body: Any) -> Response:
    method = "POST" if path == "query" else "PUT"
    return await node.request(method, f"/v1/{path}", json.dumps(body).encode())


def catalog(**fields: Any) -> dict[str, Any]:
    return {"Node": "n", "Address": "a", **fields}


def query(template: dict[str, str] | None = None, **service: Any) -> dict[str, Any]:
    return {"Name": "q", "Template": template, "Service": {"Service": "s", **service}}


def txn(kind: str, record: dict[str, Any], verb: str = "set") -> list[Any]:
    return [{kind: {"Verb": verb, "Node": "kvnode-0", kind: record}}]


REJECTED = [
    (SERVICE, {"Name": "a", "Tags": ["t" * 490_000], "Checks": [TTL] * 1024}, "number of checks"),
    (SERVICE, {"Name": "a", "Tags": ["t" * 490_000], "Check": TTL}, "total size of one"),
    (SERVICE, {"Name": "a", "Tags": ["t"] * 70_000}, "number of values"),
    (SERVICE, {"Name": "a" * 250_000, "Checks": [TTL] * 200}, "name or ID"),
    (SERVICE, {"Name": "a", "Meta": {"k": "v" * 200_000}}, "total size of one"),
    (SERVICE, {"Name": "a", **UNKNOWN}, "unknown fields"),
    (SERVICE, {"Name": "a", "Checks": [TTL | {f"x{n}": 1} for n in range(99)]}, "unknown fields"),
    (CHECK, {"Name": "c", "Notes": "n" * 200_000, **TTL}, "total size of one"),
    ("catalog/register", catalog(Node="n" * 5000), "name or ID"),
    ("txn", [{"KV": {"Verb": "set", "Key": "k", **UNKNOWN}}], "unknown fields"),
    ("txn", txn("Service", {"Service": "s", "Tags": ["t" * 400_000]}), "total size of one"),
    ("session/create", {"Name": "n" * 66_000}, "name of a session"),
    ("session/create", {"NodeChecks": ["serfHealth"] * 1000}, "checks of a session"),
    ("query", query(TEMPLATE, Service="${name.full}" * 40_000), "size of a query"),
    ("query", query(TEMPLATE, Service="${name.full}" * 1000), "number of variables"),
    ("query", query(TEMPLATE | {"Regexp": "(a)" * 120_000}), "size of a query"),
    ("query", query(TEMPLATE | {"Regexp": r"\pL{40}"}), "compiled size"),
    ("event/fire/e?node=" + quote(r"\pL{40}"), "", "compiled size"),
    # Reserved IDs
    (CHECK, {"Name": "serfHealth", **TTL}, "reserved"),
    (SERVICE, {"Name": "a", "Check": {"CheckID": "SERFhealth", **TTL}}, "reserved"),
    (SERVICE, {"Name": "a", "Check": {"CheckID": "_node_maintenance", **TTL}}, "reserved"),
    (SERVICE, {"Name": "a", "Check": {"CheckID": "_service_maintenance:b", **TTL}}, "reserved"),
    (SERVICE, {"Name": "a", "ID": "consul"}, "reserved"),
    ("catalog/register", catalog(Check={"Name": "serfHealth", "ServiceID": "a"}), "reserved"),
    ("txn", txn("Check", {"Node": "n", "Name": "_node_maintenance", "ServiceID": "a"}), "reserved"),
    # Fields that would change the meaning
    ("session/create", {"Namespace": "team"}, "Namespace"),
    ("session/create", {"ServiceChecks": [{"ID": "c", "Namespace": "team"}]}, "Namespace"),
    ("query", query(Peer="p"), "Peer"),
    ("query", query(SamenessGroup="g"), "SamenessGroup"),
    ("query", query(Partition="p"), "Partition"),
    ("query", query(Failover={"Targets": [{"Peer": "p"}]}), "Targets"),
]


@pytest.mark.parametrize(
    ("path", "body", "reason"), REJECTED, ids=[f"{case[0]}: {case[2]}" for case in REJECTED]
)
async def test_request_is_rejected_before_the_log(
    node: HttpNode, path: str, body: Any, reason: str
) -> None:
    response = await send(node, path, body)
    assert response.status in (400, 409, 500)
    assert reason in response.text
    assert node.replica.commands == []


async def test_large_realistic_registration_is_accepted(node: HttpNode) -> None:
    rule = "traefik.http.routers.web{0}.rule=Host(`web{0}.example.com`) && PathPrefix(`/api`)"
    body = {
        "Name": "web",
        "Tags": [rule.format(number) for number in range(300)],
        "Meta": {f"key{number}": "v" * 512 for number in range(64)},
        "Checks": [TTL | {"Extra": 1}] * 16,
    }
    assert (await send(node, SERVICE, body)).status == 200


@pytest.mark.parametrize(
    "fields",
    [
        {"Meta": {"k" * 200: "v" * 600}},
        {"Meta": {f"k{number}": "v" for number in range(100)}},
        {"Tags": [f"t{number}" for number in range(1100)]},
        {"Tags": ["t" * 100_000]},
        {"TaggedAddresses": {f"a{number}": {"Address": "a", "Port": 1} for number in range(100)}},
    ],
)
async def test_only_the_total_size_of_a_service_is_limited(
    node: HttpNode, fields: dict[str, Any]
) -> None:
    assert (await send(node, SERVICE, {"Name": "a", "Check": TTL, **fields})).status == 200
    stored = (await node.request("GET", "/v1/agent/service/a")).json
    assert {name: stored[name] for name in fields} == fields


@pytest.mark.parametrize(("size", "kept"), [(100_000, 100_000), (140_000, 4096)])
async def test_output_is_truncated_if_the_check_would_not_fit(
    node: HttpNode, size: int, kept: int
) -> None:
    check = {"Node": "n", "Name": "a", "Output": "#" * size}
    await send(node, "catalog/register", catalog(Check=check))
    await send(node, "txn", txn("Check", check | {"Name": "b"}))
    stored = (await node.request("GET", "/v1/health/node/n")).json
    assert [each["Output"].count("#") for each in stored] == [kept, kept]


async def test_external_node_may_have_the_reserved_checks(node: HttpNode) -> None:
    checks = [{"Name": "serfHealth"}, {"Name": "_service_maintenance:s", "ServiceID": "s"}]
    body = catalog(Service={"Service": "s"}, Checks=checks)
    assert (await send(node, "catalog/register", body)).status == 200


async def test_stored_service_above_the_limits_can_be_read_and_deleted(node: HttpNode) -> None:
    name = "s" * (limits.NAME.maximum + 1)
    stored = Service("kvnode-0", name, name, ("t" * limits.CATALOG_RECORD.maximum,))
    node.replica.apply(Register("kvnode-0", service=stored))
    assert len((await node.request("GET", f"/v1/catalog/service/{name}")).json) == 1
    deletion = txn("Service", {"ID": name, "Service": name}, "delete")
    assert (await send(node, "txn", deletion)).status == 200
    assert (await node.request("GET", f"/v1/catalog/service/{name}")).json == []


async def test_filter_of_expensive_patterns_is_rejected(node: HttpNode) -> None:
    expression = " or ".join(rf"Node matches `\pL{{40}}{number}`" for number in range(125))
    response = await node.request("GET", f"/v1/catalog/nodes?filter={quote(expression)}")
    assert response.status == 400
    assert "compiled size" in response.text


async def test_filter_stops_at_an_item_that_is_too_expensive(node: HttpNode) -> None:
    await send(node, CHECK, {"Name": "c", "Notes": "a" * 100_000, **TTL})
    path = "/v1/health/state/any?filter="
    assert len((await node.request("GET", path + quote("Notes matches `^a+$`"))).json) == 1
    response = await node.request("GET", path + quote("Notes matches `(.*){200}x`"))
    assert response.status == 400
    assert "cost of matching" in response.text


async def test_template_output_is_limited_for_a_long_name(node: HttpNode) -> None:
    await send(node, "query", query(TEMPLATE, Service="${name.full}" * 200))
    assert (await node.request("GET", "/v1/query/qq/explain")).status == 200
    response = await node.request("GET", f"/v1/query/{'q' * 10_000}/execute")
    assert "values that a template inserts" in response.text


async def test_query_for_mesh_instances_finds_none(node: HttpNode) -> None:
    await send(node, "query", query(Service="consul", Connect=True))
    assert (await node.request("GET", "/v1/query/q/execute")).json["Nodes"] == []


async def test_session_depends_on_both_lists_of_checks(node: HttpNode) -> None:
    await send(node, CHECK, {"Name": "c", "Status": "passing", **TTL})
    await send(node, "session/create", {"NodeChecks": ["serfHealth"], "Checks": ["c"]})
    assert len((await node.request("GET", "/v1/session/list")).json) == 1
    await node.request("PUT", "/v1/agent/check/fail/c")
    assert (await node.request("GET", "/v1/session/list")).json == []
