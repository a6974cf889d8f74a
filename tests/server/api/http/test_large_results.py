"""Reads and writes with large results wait for memory instead of failing."""

import asyncio

import aiohttp
import pytest

from kvnode.server.core.store.commands.kv import KvSet
from tests.support.waiting import until


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
async def node(start, request):
    node = await start(fast_path=request.param)
    node.replica.apply(KvSet(b"large", bytes(50_000)), KvSet(b"small", b"1"))
    return node


async def transact(node, key, tree, **headers):
    body = [{"KV": {"Verb": "cas", "Key": key}}, {"KV": {"Verb": "get-tree", "Key": tree}}]
    url = f"http://127.0.0.1:{node.server.port}/v1/txn"
    async with aiohttp.request("PUT", url, json=body, headers=headers) as response:
        assert response.status == 200
        assert len((await response.json())["Results"]) == 2


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "0123456789abcdef"}])
async def test_only_a_transaction_with_a_large_result_waits_for_memory(node, headers):
    memory = node.server.memory
    everything = memory.charge("other", 1 << 30)
    large = asyncio.create_task(transact(node, "a", "large", **headers))
    await until(lambda: memory.is_exhausted)
    await transact(node, "b", "small")
    assert node.replica.store.get(b"a") is None
    memory.release(everything)
    await large
    await until(lambda: memory.reserved == 0)


@pytest.mark.parametrize("query", ["", "?recurse", "?index=1"])
async def test_large_read_waits_for_memory_and_returns_the_newer_state(node, query):
    memory = node.server.memory
    everything = memory.charge("other", 1 << 30)
    read = asyncio.ensure_future(node.request("GET", "/v1/kv/large" + query))
    await until(lambda: memory.is_exhausted)
    index = node.replica.apply(KvSet(b"large", bytes(60_000)))
    memory.release(everything)
    assert (await read).json[0]["ModifyIndex"] == index
    assert memory.reserved == 0


async def test_read_that_gets_no_memory_fails_as_overloaded(node, monkeypatch):
    monkeypatch.setattr("kvnode.server.api.http.large_results.READ_WAIT_S", 0.1)
    node.server.memory.charge("other", 1 << 30)
    assert (await node.request("GET", "/kv/large")).status == 429
