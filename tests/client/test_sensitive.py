"""Reads of sensitive marks, and purges, against scripted servers."""

import asyncio

import pytest
from aiohttp import web

from kvnode.errors import BadRequest
from tests.client.scripted_server import client, serving

KVNODE = {"X-Kvnode-Node": "n1"}
CONSUL = {"X-Consul-Default-Acl-Policy": "allow"}


@pytest.mark.parametrize(
    ("server", "headers", "body", "has_no_marks"),
    [
        (KVNODE, {"X-Kvnode-Reason": "unknown_route"}, "Invalid URL path", True),
        (CONSUL, {}, "Invalid URL path", True),
        (CONSUL, {}, "", True),
        (KVNODE, {}, "", False),
        (KVNODE, {}, "404 page not found", False),
    ],
)
async def test_only_the_servers_own_404_means_that_there_are_no_marks(
    server: dict[str, str], headers: dict[str, str], body: str, has_no_marks: bool
) -> None:
    async def handler(request: web.Request) -> web.Response:
        if request.path == "/v1/status/leader":
            return web.json_response("127.0.0.1:8300", headers=server)
        return web.Response(status=404, text=body, headers=headers)

    async with serving(handler) as address, client(address) as kv:
        if has_no_marks:
            assert await kv.sensitive_marks() == ()
        else:
            with pytest.raises(BadRequest):
                await kv.sensitive_marks()


@pytest.mark.parametrize("is_leaderless", [False, True])
async def test_purge_outlasts_the_timeout_and_is_retried_after_an_election(
    is_leaderless: bool,
) -> None:
    attempts = []

    async def handler(request: web.Request) -> web.Response:
        if request.method == "DELETE":
            attempts.append(request)
            if not is_leaderless:
                await asyncio.sleep(kv.requester.timeout_s * 1.5)
            elif len(attempts) == 1:
                return web.Response(status=503, text="No cluster leader", headers=KVNODE)
        return web.json_response({"Purged": 1}, headers=KVNODE)

    async with serving(handler) as address, client(address) as kv:
        await kv.requester.is_consul()
        kv.requester.timeout_s = 30 if is_leaderless else 0.1
        assert await kv.purge_history("pw") == 1
    assert len(attempts) == 1 + is_leaderless
