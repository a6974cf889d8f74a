"""Blocking queries and feeds whose token loses permissions, or that see only hidden keys change."""

import asyncio
import json

import pytest

WATCHES = ["/v1/kv/a/x?index={}", "/v1/kv/a/?recurse&index={}", "/v1/kv/a/?keys&index={}"]


async def start_blocking_query(acl_client, path, secret):
    """Start a blocking query on its own connection."""
    reader, writer = await acl_client.node.connect()
    head = f"GET {path} HTTP/1.1\r\nHost: x\r\nX-Consul-Token: {secret}\r\n\r\n"
    writer.write(head.encode())
    await asyncio.sleep(0.05)
    return reader


async def read_response(reader) -> str:
    async with asyncio.timeout(5):
        return (await reader.readuntil(b"\r\n")).decode()


@pytest.mark.parametrize("path", WATCHES)
async def test_blocking_query_is_denied_when_its_token_is_deleted(acl_client, path):
    index = (await acl_client.request("PUT", "/v1/kv/a/x", b"1")).headers["x-kvnode-index"]
    token = await acl_client.token('key_prefix "a/" { policy = "read" }')
    reader = await start_blocking_query(acl_client, path.format(index), token["SecretID"])
    await acl_client.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    await acl_client.request("PUT", "/v1/kv/a/x", b"2")
    assert "403" in await read_response(reader)


@pytest.mark.parametrize("path", WATCHES[1:])
async def test_changes_of_hidden_keys_do_not_wake_a_query(acl_client, path):
    await acl_client.request("PUT", "/v1/kv/a/hidden", b"1")
    index = (await acl_client.request("PUT", "/v1/kv/a/x", b"1")).headers["x-kvnode-index"]
    rules = 'key_prefix "a/" { policy = "read" } key "a/hidden" { policy = "deny" }'
    secret = (await acl_client.token(rules))["SecretID"]
    reader = await start_blocking_query(acl_client, path.format(index), secret)
    for _ in range(3):
        await acl_client.request("PUT", "/v1/kv/a/hidden", b"2")
        await acl_client.request("DELETE", "/v1/kv/a/hidden")
    task = asyncio.create_task(read_response(reader))
    await asyncio.sleep(0.1)
    assert not task.done()
    await acl_client.request("PUT", "/v1/kv/a/y", b"1")
    assert "200" in await task


async def test_hidden_prefix_looks_like_an_unknown_one(acl_client):
    secret = (await acl_client.token('key_prefix "a/" { policy = "read" }'))["SecretID"]
    await acl_client.request("PUT", "/v1/kv/b/x", b"1")
    first = await acl_client.request("GET", "/v1/kv/b/?keys", secret=secret)
    assert first.status == 404
    unknown = await acl_client.request("GET", "/v1/kv/none/?keys", secret=secret)
    assert (unknown.status, unknown.body, unknown.index) == (404, b"", first.index)


async def test_feed_shows_only_visible_keys_and_ends_when_its_token_is_deleted(acl_client):
    token = await acl_client.token('key_prefix "a/" { policy = "read" }')
    reader = await start_blocking_query(acl_client, "/v1/watch/", token["SecretID"])
    for key in ("b/x", "a/x"):
        await acl_client.request("PUT", f"/v1/kv/{key}", b"1")
    async with asyncio.timeout(5):
        stream = await reader.readuntil(b'"Key":"a/x"')
        assert b"b/x" not in stream
        await acl_client.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        await acl_client.request("PUT", "/v1/kv/a/x", b"2")
        rest = await reader.readuntil(b"event: cut")
    assert b'"Value":"Mg=="' not in rest


async def test_acl_change_invalidates_a_cached_service_list(acl_client):
    """Responses are cached, but only until the ACLs change."""
    service = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web"}}
    await acl_client.request("PUT", "/v1/catalog/register", json.dumps(service).encode())
    rules = 'node_prefix "" { policy = "read" } service "web" { policy = "%s" }'
    policy = await acl_client.make("policy", Name="web", Rules=rules % "read")
    secret = (await acl_client.make("token", Policies=[{"ID": policy["ID"]}]))["SecretID"]
    for access, seen in (("read", 1), ("deny", 0), ("read", 1)):
        await acl_client.make(f"policy/{policy['ID']}", Name="web", Rules=rules % access)
        for _ in range(2):
            response = await acl_client.request("GET", "/v1/health/service/web", secret=secret)
            assert len(json.loads(response.body)) == seen
