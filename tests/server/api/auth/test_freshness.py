"""How long a node without a leader authorizes ``?stale`` reads with its local ACLs."""

from datetime import timedelta

import pytest

from kvnode.errors import NoLeader
from kvnode.server.api.auth import freshness
from tests.support.acl.client import AclClient, start_with_acls
from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import Start

PATHS = ("/v1/kv/a/x?stale", "/v1/kv/a/?stale&recurse", "/v1/catalog/nodes?stale")


async def test_node_without_a_leader_accepts_tokens_for_a_limited_time(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit is documented in docs/concepts/consistency.md."""
    await acl_client.request("PUT", "/v1/kv/a/x", b"1")
    rules = [f'{kind}_prefix "" {{ policy = "read" }}' for kind in ("key", "node", "agent")]
    secret = (await acl_client.token("\n".join([*rules, 'acl = "write"'])))["SecretID"]

    async def send(path: str, secret: str = secret) -> int:
        return int((await acl_client.request("GET", path, secret=secret)).status)

    manager = (await acl_client.make("token", Policies=[{"Name": "global-management"}]))["SecretID"]
    acl_client.node.replica.read_error = NoLeader()  # before the node has served any stale read
    assert [await send(path) for path in PATHS] == [200] * 3
    monkeypatch.setattr(freshness, "OUTAGE_S", -freshness.REFRESH_S)
    assert [await send(path) for path in (*PATHS, "/v1/snapshot?stale")] == [500] * 4
    for path in ("self", "services", "checks", "members"):
        assert await send(f"/v1/agent/{path}") == 200, "agent routes still use the local ACLs"
    assert await send("/v1/status/leader?stale") == 200
    assert await send("/v1/snapshot?stale", MANAGEMENT) == 200, "the last way to save the data"
    assert await send("/v1/snapshot?stale", manager) == 200
    assert await send("/v1/snapshot?stale", "unknown") == 500
    assert await send(PATHS[0], manager) == 500, "only the snapshot is exempt"
    rejected = await acl_client.request("GET", "/v1/snapshot?stale", secret=secret)
    assert rejected.body.startswith(b"No cluster leader")
    assert b"global-management" in rejected.body
    monkeypatch.setattr(freshness, "OUTAGE_S", 30.0)
    acl_client.node.replica.read_error = None
    assert [await send(path) for path in PATHS] == [200] * 3


async def test_unlimited_stale_reads_still_need_a_valid_token_and_cover_nothing_else(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    acl_client = await start_with_acls(start, acl_unlimited_stale_reads=True)
    replica = acl_client.node.replica
    await acl_client.request("PUT", "/v1/kv/a/x", b"1")
    await acl_client.make("policy", Name="a", Rules='key_prefix "a/" { policy = "write" }')
    token = await acl_client.make("token", Policies=[{"Name": "a"}], ExpirationTTL="1h")

    async def send(path: str, method: str = "GET", secret: str = token["SecretID"]) -> int:
        return int((await acl_client.request(method, path, secret=secret)).status)

    replica.read_error = replica.write_error = NoLeader()
    monkeypatch.setattr(freshness, "OUTAGE_S", -freshness.REFRESH_S)
    assert [await send(path) for path in PATHS] == [200] * 3
    assert await send("/v1/kv/a/x") == 500
    assert await send("/v1/kv/a/x?stale", "PUT") == 500
    assert await send("/v1/kv/b?stale") == 500, "no leader can confirm the denial"
    assert await send(PATHS[0], secret="") == 500
    later = replica.wall_clock.now() + timedelta(hours=2)
    monkeypatch.setattr(replica.wall_clock, "now", lambda: later)
    assert await send(PATHS[0]) == 500, "the token has expired"
