"""A program that logs in by its own identity, against a node with access rules."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, PermissionDenied
from tests.acl.conftest import Ruled, ruled, start
from tests.acl.test_login import CONFIG, prepare, signed

__all__ = ["ruled", "start"]
pytestmark = pytest.mark.parametrize("ruled", [True], ids=["fast"], indirect=True)


@pytest.fixture
def pod(ruled: Ruled, tmp_path: Path) -> Callable[[], KvnodeClient]:
    """A client in a pod, which Kubernetes gave a token."""
    file = tmp_path / "token"
    file.write_text(signed() + "\n", encoding="utf-8-sig")

    def make() -> KvnodeClient:
        port = ruled.node.server.port
        return KvnodeClient(
            f"127.0.0.1:{port}", timeout_s=5, auth_method="m", auth_token_file=str(file)
        )

    return make


async def tokens(ruled: Ruled) -> list[str]:
    """Those that came from logging in."""
    answer = await ruled.ask("GET", "/v1/acl/tokens")
    return [each["AccessorID"] for each in json.loads(answer.body) if each.get("AuthMethod")]


async def test_a_pod_logs_in_and_out_by_itself(
    ruled: Ruled, pod: Callable[[], KvnodeClient]
) -> None:
    await prepare(ruled, CONFIG)
    async with pod() as kv:
        await asyncio.gather(*(kv.put("shop/a", "1") for _ in range(5)))
        with pytest.raises(PermissionDenied):
            await kv.put("other", "1")
        async with kv.changes("shop/", initial=True) as feed:
            assert (await anext(feed)).key == "shop/a"
        (token,) = await tokens(ruled)
        await ruled.ask("DELETE", f"/v1/acl/token/{token}")
        assert await kv.put("shop/a", "2"), "who was forgotten logs in again"
        assert await tokens(ruled) != [token]
    assert await tokens(ruled) == []


async def test_it_renews_its_token_in_time(ruled: Ruled, pod: Callable[[], KvnodeClient]) -> None:
    await prepare(ruled, CONFIG, MaxTokenTTL="1m")
    async with pod() as kv:
        await kv.put("shop/a", "1")
        first = await tokens(ruled)
        loop = asyncio.get_running_loop()
        login = kv.requester._login
        assert 25 < login._renew_s - loop.time() < 31
        login._renew_s = loop.time()
        await kv.put("shop/a", "2")
        assert len(await tokens(ruled)) == 2
        login._renew_s = loop.time()
        await ruled.ask("DELETE", "/v1/acl/auth-method/m")
        with pytest.raises(PermissionDenied, match="the auth method m lets nobody in"):
            await kv.put("shop/a", "3")
        assert first


async def test_who_proves_nothing_is_told_why(
    ruled: Ruled, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVNODE_AUTH_METHOD", "m")
    monkeypatch.setenv("KVNODE_AUTH_TOKEN_FILE", "/no/such/file")
    async with KvnodeClient(f"127.0.0.1:{ruled.node.server.port}") as kv:
        with pytest.raises(BadRequest, match=r"nothing to log in with: .*/no/such/file"):
            await kv.get("shop/a")


async def test_commands_log_in_too(
    ruled: Ruled, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await prepare(ruled, CONFIG)
    (tmp_path / "token").write_text(signed())
    monkeypatch.setenv("KVNODE_HTTP_ADDR", f"127.0.0.1:{ruled.node.server.port}")
    monkeypatch.setenv("KVNODE_AUTH_TOKEN_FILE", str(tmp_path / "token"))
    command = ["kv", "put", "shop/a", "1"]
    refused = await asyncio.to_thread(CliRunner().invoke, app, command)
    assert "Permission denied" in refused.output
    done = await asyncio.to_thread(CliRunner().invoke, app, [*command, "--auth-method", "m"])
    assert done.exit_code == 0, done.output
    assert await tokens(ruled) == []
