"""Failures on the connections that the command line keeps open."""

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.errors import PeerUnreachable
from tests.client.scripted_server import refused_address, serving

NODE = {"X-Kvnode-Node": "a"}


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
