"""Commands that send many requests."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest
from aiohttp import web

from kvnode.cli.concurrency import CONCURRENCY, map_concurrently
from kvnode.client import KvnodeClient, SyncKvnodeClient
from kvnode.client.network import plain
from kvnode.errors import PeerUnreachable
from tests.cli.shared_nodes import Run
from tests.client.scripted_server import refused_address, serving

NODE = {"X-Kvnode-Node": "a"}


async def test_results_keep_the_order_of_the_items() -> None:
    async def double(number: int) -> int:
        for _ in range(40 - number):
            await asyncio.sleep(0)
        return 2 * number

    assert await map_concurrently(double, range(40)) == list(range(0, 80, 2))


async def test_error_lets_the_running_calls_finish_and_starts_no_more() -> None:
    finished = []

    async def call(number: int) -> None:
        await asyncio.sleep(0)
        if number == 0:
            raise ValueError("the first")
        await asyncio.sleep(0)
        finished.append(number)

    with pytest.raises(ValueError, match="the first"):
        await map_concurrently(call, range(100))
    assert finished == list(range(1, CONCURRENCY))


def test_sessions_are_destroyed_over_a_few_connections(run: Run, cluster_of_one: str) -> None:
    with SyncKvnodeClient(cluster_of_one) as kv:
        for _ in range(5 * CONCURRENCY):
            kv.request("PUT", "/v1/session/create")
        with mock.patch.object(plain, "connect", wraps=plain.connect) as connect:
            assert run("session", "destroy", "--all").exit_code == 0
        assert not kv.sessions()
    assert connect.call_count == CONCURRENCY + 1  # the last one checks for hidden sessions


def command_client(*addresses: str) -> KvnodeClient:
    kv = KvnodeClient(addresses, patient=False)
    kv.requester.use_plain_sender()
    return kv


async def test_retry_lets_a_balancer_choose_another_node() -> None:
    connections = []

    async def balancer(request: web.Request) -> web.Response:
        connections.append(request.transport)
        if request.transport is connections[0]:
            return web.Response(status=500, text="No cluster leader", headers=NODE)
        return web.json_response("b:8300", headers=NODE)

    async with serving(balancer) as address, command_client(address) as kv:
        await kv.leader()
    assert len(connections) == 2


async def test_reused_connection_that_breaks_is_no_outage() -> None:
    connections = []

    async def proxy(request: web.Request) -> web.Response:
        if request.transport and request.transport in connections:
            request.transport.abort()
        connections.append(request.transport)
        return web.json_response("a:8300", headers=NODE)

    async with serving(proxy) as address, command_client(address) as kv:
        assert await kv.leader() == await kv.leader()
        with pytest.raises(PeerUnreachable) as unsafe:
            await kv.requester.request("PUT", "/v1/event/fire/a")
    assert (unsafe.value.took_effect, len(connections)) == ("unknown", 4)


async def test_outcome_stays_unknown_if_the_retry_cannot_connect() -> None:
    async def crashing(request: web.Request) -> web.Response:
        if request.transport and request.method == "PUT":
            request.transport.abort()
        return web.json_response("a:8300", headers=NODE)

    async with serving(crashing) as address, command_client(address, refused_address()) as kv:
        await kv.leader()
        with pytest.raises(PeerUnreachable) as failure:
            await kv.put("a", "1")
    assert failure.value.took_effect == "unknown"
