"""Login at a node that is slow or sends a malformed response."""

import asyncio
from pathlib import Path

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.errors import RemoteProtocolError
from tests.client.scripted_server import TOKEN, Handler, serving

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture
def proof(tmp_path: Path) -> str:
    """The file with the bearer token."""
    file = tmp_path / "token"
    file.write_text("proof")
    return str(file)


def handler_with_login(login: Handler) -> Handler:
    """Return a handler that passes logins to ``login``, and echoes the token of every other request."""

    async def handler(request: web.Request) -> web.StreamResponse:
        if request.path.endswith("/login"):
            return await login(request)
        return web.json_response(request.headers["X-Consul-Token"])

    return handler


async def test_login_keeps_the_path_of_a_proxy(proof: str) -> None:
    paths = []

    async def login(request: web.Request) -> web.StreamResponse:
        paths.append(request.path)
        return web.json_response(TOKEN)

    async with (
        serving(handler_with_login(login)) as url,
        KvnodeClient(f"{url}team/store", auth_method="m", auth_token_file=proof) as kv,
    ):
        await kv.requester.request("GET", "/pods")
    assert paths == ["/team/store/v1/acl/login"]


async def test_slow_renewal_does_not_delay_other_requests(proof: str) -> None:
    received, released = asyncio.Event(), asyncio.Event()
    released.set()

    async def login(_request: web.Request) -> web.StreamResponse:
        received.set()
        await released.wait()
        return web.json_response(TOKEN)

    async with (
        serving(handler_with_login(login)) as url,
        KvnodeClient(url, auth_method="m", auth_token_file=proof) as kv,
    ):
        assert await kv.leader() == "s3cret"
        received.clear()
        released.clear()
        assert kv.requester._pools.login is not None
        kv.requester._pools.login._renew_s = 0
        renewing = asyncio.create_task(kv.leader())
        await received.wait()
        assert await kv.leader() == "s3cret"
        assert not renewing.done()
        released.set()
        await renewing


async def test_malformed_login_response_is_not_quoted(proof: str) -> None:
    """A malformed response may still contain a secret."""

    async def login(_request: web.Request) -> web.StreamResponse:
        return web.json_response({**TOKEN, "CreateTime": None})

    async with (
        serving(handler_with_login(login)) as url,
        KvnodeClient(url, auth_method="m", auth_token_file=proof) as kv,
    ):
        with pytest.raises(RemoteProtocolError, match="expected an ACL token") as caught:
            await kv.leader()
        assert "s3cret" not in str(caught.value)
