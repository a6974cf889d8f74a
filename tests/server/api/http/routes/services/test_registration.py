"""Registrations as current clients send them."""

import asyncio
import json

import pytest

from kvnode.server.core.catalog.serializers import service_json
from kvnode.server.core.store.encoding.catalog import Service


async def put(node, path, **fields):
    response = await node.request("PUT", f"/v1/{path}", json.dumps(fields).encode())
    assert response.status == 200, response.text


@pytest.mark.parametrize("name", ["a://b", "/web", "a/../b", "a/./b", ".."])
async def test_id_is_not_normalized_like_a_path(node, name):
    await put(node, "agent/service/register", Name=name, Check={"TTL": "1m"})
    await put(node, f"agent/check/pass/service:{name}")
    escaped = name.replace("/", "%2F")
    assert (await node.request("GET", f"/v1/agent/service/{escaped}")).json["ID"] == name
    assert len((await node.request("GET", f"/v1/health/service/{escaped}?passing")).json) == 1
    await put(node, f"agent/service/deregister/{name}")
    assert (await node.request("GET", "/v1/agent/services")).json == {}


async def test_read_with_a_doubled_separator_is_redirected(node):
    assert (await node.request("GET", "/v1/health/service//web")).status == 301


@pytest.mark.parametrize(
    ("given", "stored"), [((0, 0), (1, 1)), ((70_000, 2), (1, 1)), ((3, 0), (3, 0))]
)
async def test_invalid_weights_become_the_defaults(node, given, stored):
    service = {"Service": "db", "Weights": {"Passing": given[0], "Warning": given[1]}}
    await put(node, "catalog/register", Node="db", Address="10.0.0.1", Service=service)
    assert node.replica.store.catalog().service("db", "db").weights == stored
    as_released = service_json(Service("db", "db", "db", weights=given))
    assert tuple(as_released["Weights"].values()) == stored


@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("catalog/node/db?", "deregister"),
        ("catalog/node-services/db?", "deregister"),
        ("health/state/any?node-meta=a:b", "register"),
    ],
)
async def test_blocking_query_wakes_when_its_node_changes(node, path, change):
    db = {"Node": "db", "Address": "10.0.0.1"}
    await put(node, "catalog/register", **db, NodeMeta={"a": "b"}, Check={"Name": "c"})
    before = await node.request("GET", f"/v1/{path}")
    reader, writer = await node.connect()
    writer.write(f"GET /v1/{path}&index={before.index} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    await put(node, f"catalog/{change}", **db)
    async with asyncio.timeout(10):
        assert b" 200 " in await reader.readline()
    after = await node.request("GET", f"/v1/{path}")
    assert after.index > before.index
    assert after.body != before.body
