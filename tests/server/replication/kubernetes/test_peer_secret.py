"""The line ``allow-none`` goes only when no member needs it and the upgrade is final."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from kvnode.errors import ApiServerFailed
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import ApiServer, peer_secret
from kvnode.server.replication.kubernetes.secrets import Secrets
from kvnode.server.replication.transport.secret import parse_secrets
from tests.support.deployment import api_server

SECRET = "0123456789abcdef"
OPTIONAL, PRESENTED = f"allow-none\n{SECRET}", f"{SECRET}\nallow-none"


class Release:
    """A pod that follows the Secret one request late, and an agent with a file of its own."""

    def __init__(self, server: api_server.ApiServer) -> None:
        self.server = server
        rights = [(verb, "secrets", "") for verb in ("create", "get", "patch")]
        folder = str(server.account("job", *rights))
        config = Config(kubernetes_api=server.url, kubernetes_credentials=folder)
        self.secrets = Secrets(ApiServer(config))
        self.agent: dict[str, Any] = {"peer_secret_use": "presented"}
        self.agent_error = ""
        self.upgrade = {"level": 8, "next_level": 8}
        self.files = [OPTIONAL]
        """What the pod has read so far."""

    @property
    def text(self) -> str:
        return self.server.secret("peers")["secret"].decode()

    async def get(self, path: str) -> Any:
        if path == "/upgrade":
            return self.upgrade
        pod = {"peer_secret_use": parse_secrets(self.files[-1], "pod").use}
        self.files.append(self.text)
        return [
            {"Name": "agent", "Server": False, "Settings": self.agent, "Error": self.agent_error},
            {"Name": "kv-0", "Server": True, "Settings": pod, "Error": ""},
        ]

    async def require(self, timeout_s: float = 60) -> str:
        return await peer_secret.require_peer_secret(
            self.secrets, "peers", "secret", self.get, timeout_s
        )


@pytest.fixture
async def release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Release]:
    monkeypatch.setattr(peer_secret, "POLL_S", 0)
    async with api_server.ApiServer(tmp_path) as server:
        release = Release(server)
        await release.secrets.store("peers", {"secret": OPTIONAL.encode()})
        yield release


async def test_line_goes_after_every_member_presents_the_secret(release: Release) -> None:
    assert "removed allow-none" in await release.require()
    assert release.files[-2:] == [PRESENTED, PRESENTED]
    assert release.text.strip() == SECRET
    release.files.clear()
    assert "already required" in await release.require()
    assert not release.files, "the cluster need not be running"


@pytest.mark.parametrize(
    ("part", "value", "reason"),
    [
        ("agent", {"peer_secret_use": "none"}, "agent has no peer secret"),
        ("agent_error", "no response", "agent did not report"),
        ("upgrade", {"level": 8, "next_level": 9}, "not finalized"),
    ],
)
async def test_secret_is_unchanged_while_a_member_or_a_rollback_needs_the_line(
    release: Release, part: str, value: Any, reason: str
) -> None:
    setattr(release, part, value)
    assert reason in await release.require()
    assert release.text == OPTIONAL


async def test_line_stays_last_until_an_agent_presents_the_secret(release: Release) -> None:
    release.agent["peer_secret_use"] = "accepted"
    assert "secret of agent is still allow-none" in await release.require(timeout_s=0)
    assert release.text == PRESENTED
    release.agent["peer_secret_use"] = "required"
    assert "removed allow-none" in await release.require()


async def test_concurrent_edit_is_not_overwritten(release: Release) -> None:
    get = release.get

    async def edit_and_get(path: str) -> Any:
        await release.secrets.store("peers", {"secret": b"another secret of the operator"})
        return await get(path)

    with pytest.raises(ApiServerFailed, match="changed by another client"):
        await peer_secret.require_peer_secret(release.secrets, "peers", "secret", edit_and_get, 0)
    assert release.text == "another secret of the operator"
