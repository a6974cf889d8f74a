"""The client's defaults from environment variables."""

from pathlib import Path

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, PermissionDenied
from tests.support.acl.client import AclClient, acl_client
from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import start

__all__ = ["acl_client", "start"]


@pytest.mark.parametrize("acl_client", [True], ids=["fast"], indirect=True)
@pytest.mark.parametrize("prefix", ["KVNODE", "CONSUL"])
async def test_omitted_arguments_come_from_the_environment(
    acl_client: AclClient,
    prefix: str,
    refusing: str,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    (tmp_path / "token").write_text(MANAGEMENT + "\r\n", encoding="utf-8-sig")
    monkeypatch.setenv(
        f"{prefix}_HTTP_ADDR", f"{refusing}, 127.0.0.1:{acl_client.node.server.port}"
    )
    monkeypatch.setenv(f"{prefix}_HTTP_TOKEN_FILE", str(tmp_path / "token"))
    async with KvnodeClient() as kv:
        assert await kv.put("a", "1")
    for anonymous in (
        KvnodeClient(token=""),
        KvnodeClient(f"127.0.0.1:{acl_client.node.server.port}"),
    ):
        async with anonymous:
            with pytest.raises(PermissionDenied):
                await anonymous.put("a", "2")


@pytest.mark.parametrize("variable", ["KVNODE_CACERT", "KVNODE_HTTP_TOKEN_FILE"])
def test_files_in_the_environment_are_read_only_without_an_address(
    variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, "/missing/file")
    monkeypatch.setenv("KVNODE_HTTP_ADDR", "https://localhost:1")
    with pytest.raises(BadRequest, match="/missing/file"):
        KvnodeClient()
    KvnodeClient("https://localhost:1")
