"""The client's defaults from environment variables."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, PermissionDenied
from tests.acl.conftest import MANAGEMENT, AclClient, ruled, start

__all__ = ["ruled", "start"]


@pytest.mark.parametrize("ruled", [True], ids=["fast"], indirect=True)
@pytest.mark.parametrize("prefix", ["KVNODE", "CONSUL"])
async def test_omitted_arguments_come_from_the_environment(
    ruled: AclClient, prefix: str, refusing: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text(MANAGEMENT + "\r\n", encoding="utf-8-sig")
    monkeypatch.setenv(f"{prefix}_HTTP_ADDR", f"{refusing}, 127.0.0.1:{ruled.node.server.port}")
    monkeypatch.setenv(f"{prefix}_HTTP_TOKEN_FILE", str(tmp_path / "token"))
    async with KvnodeClient() as kv, KvnodeClient(token="") as anonymous:
        assert await kv.put("a", "1")
        with pytest.raises(PermissionDenied):
            await anonymous.put("a", "2")


@pytest.mark.parametrize("variable", ["KVNODE_CACERT", "KVNODE_HTTP_TOKEN_FILE"])
def test_unreadable_file_is_named(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(variable, "/missing/file")
    with pytest.raises(BadRequest, match="/missing/file"):
        KvnodeClient("https://localhost:1")
