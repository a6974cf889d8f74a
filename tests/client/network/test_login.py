"""Login through an auth method, against a node with ACLs."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, PermissionDenied
from tests.support.acl.client import AclClient, acl_client
from tests.support.acl.logins import CONFIG, prepare, signed
from tests.support.server import start

__all__ = ["acl_client", "start"]
pytestmark = pytest.mark.parametrize("acl_client", [True], ids=["fast"], indirect=True)


@pytest.fixture
def pod(acl_client: AclClient, tmp_path: Path) -> Callable[[], KvnodeClient]:
    """A factory for a client with a Kubernetes service account token."""
    file = tmp_path / "token"
    file.write_text(signed() + "\n", encoding="utf-8-sig")

    def make() -> KvnodeClient:
        port = acl_client.node.server.port
        return KvnodeClient(
            f"127.0.0.1:{port}", timeout_s=5, auth_method="m", auth_token_file=str(file)
        )

    return make


async def tokens(acl_client: AclClient) -> list[str]:
    """Return the accessor IDs of the tokens that logins created."""
    response = await acl_client.request("GET", "/v1/acl/tokens")
    return [each["AccessorID"] for each in json.loads(response.body) if each.get("AuthMethod")]


async def test_client_logs_in_and_out_automatically(
    acl_client: AclClient, pod: Callable[[], KvnodeClient]
) -> None:
    await prepare(acl_client, CONFIG)
    async with pod() as kv:
        await asyncio.gather(*(kv.put("shop/a", "1") for _ in range(5)))
        with pytest.raises(PermissionDenied):
            await kv.put("other", "1")
        async with kv.changes("shop/", initial=True) as feed:
            assert (await anext(feed)).key == "shop/a"
        (token,) = await tokens(acl_client)
        await acl_client.request("DELETE", f"/v1/acl/token/{token}")
        assert await kv.put("shop/a", "2"), "the client logs in again after its token was deleted"
        assert await tokens(acl_client) != [token]
    assert await tokens(acl_client) == []


@pytest.mark.parametrize("path", ["/pods", "/kv/shop/a", "/kv/shop/v1/a"])
async def test_first_request_can_be_outside_v1(
    acl_client: AclClient, pod: Callable[[], KvnodeClient], path: str
) -> None:
    await prepare(acl_client, CONFIG)
    async with pod() as kv:
        with suppress(PermissionDenied):
            await kv.requester.request("GET", path, safe=True, allow_missing=True)
        assert len(await tokens(acl_client)) == 1
    assert await tokens(acl_client) == []
    assert (await acl_client.request("GET", "/v1/kv/?keys")).json == []


async def test_token_is_renewed_at_half_its_lifetime(
    acl_client: AclClient, pod: Callable[[], KvnodeClient]
) -> None:
    await prepare(acl_client, CONFIG, MaxTokenTTL="1m")
    async with pod() as kv:
        await kv.put("shop/a", "1")
        first = await tokens(acl_client)
        loop = asyncio.get_running_loop()
        login = kv.requester._pools.login
        assert 25 < login._renew_s - loop.time() < 31
        login._renew_s = loop.time()
        await kv.put("shop/a", "2")
        assert len(await tokens(acl_client)) == 2
        login._renew_s = loop.time()
        await acl_client.request("DELETE", "/v1/acl/auth-method/m")
        with pytest.raises(PermissionDenied, match="the auth method m denied the login"):
            await kv.put("shop/a", "3")
        assert first


async def test_missing_bearer_token_file_is_reported(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVNODE_AUTH_METHOD", "m")
    monkeypatch.setenv("KVNODE_AUTH_TOKEN_FILE", "/no/such/file")
    async with KvnodeClient(f"127.0.0.1:{acl_client.node.server.port}") as kv:
        with pytest.raises(
            BadRequest, match=r"cannot read the bearer token for the login: .*/no/such/file"
        ):
            await kv.get("shop/a")


async def test_commands_log_in_too(
    acl_client: AclClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await prepare(acl_client, CONFIG)
    (tmp_path / "token").write_text(signed())
    monkeypatch.setenv("KVNODE_HTTP_ADDR", f"127.0.0.1:{acl_client.node.server.port}")
    monkeypatch.setenv("KVNODE_AUTH_TOKEN_FILE", str(tmp_path / "token"))
    command = ["kv", "put", "shop/a", "1"]
    rejected = await asyncio.to_thread(CliRunner().invoke, app, command)
    assert "Permission denied" in rejected.output
    done = await asyncio.to_thread(CliRunner().invoke, app, [*command, "--auth-method", "m"])
    assert done.exit_code == 0, done.output
    assert await tokens(acl_client) == []
