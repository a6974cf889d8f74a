"""``kvnode session``."""

from __future__ import annotations

import pytest

from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT, Run


@pytest.mark.integration
def test_session_is_listed_until_it_is_destroyed(admin: Run, node_with_acls: str) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        session = kv.request("PUT", "/v1/session/create", json={"Name": "job"}).json()["ID"]
    assert admin("session list").stdout.splitlines()[1].split()[::5] == [session, "job"]
    assert "may not read" in admin("session list", token="").stderr
    admin("session destroy ''", 2)
    admin(f"session destroy {session[:8].upper()}")
    assert session not in admin("session list").stdout
    admin(f"session destroy {session}", 1)
