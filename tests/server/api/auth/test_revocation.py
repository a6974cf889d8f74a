"""Streams and blocking queries end when their token loses its rights, although no data changes."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from kvnode.server.api.auth import revocation
from kvnode.server.core.acl.lookup import find_by_secret
from kvnode.server.core.acl.models import Policy, Token, put, token_rows
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.store import Store
from tests.support.acl.client import AclClient
from tests.support.clock import NodeClock, World
from tests.support.http.endpoint import MANAGEMENT
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine
from tests.support.waiting import HANG_S, until

RULES = 'agent_prefix "" { policy = "read" } operator = "read" key_prefix "" { policy = "read" }'


class Log:
    """Stands in for the node's log."""

    def __init__(self) -> None:
        self.lines: asyncio.Queue[bytes] = asyncio.Queue()
        self.closed = asyncio.Event()

    async def follow(self, *_):
        try:
            yield b"first\n"
            while True:
                yield await self.lines.get()
        finally:
            self.closed.set()


class Tenant:
    """A token that has ``RULES`` through a role."""

    async def start(self, start) -> None:
        self.log = Log()
        node = await start(
            {"follow_log": self.log.follow},
            acl_enabled=True,
            acl_default_policy="deny",
            acl_initial_management=MANAGEMENT,
            feed_heartbeat_s=0.02,
        )
        acl_client = self.acl_client = AclClient(node)
        self.policy = await acl_client.make("policy", Name="p", Rules=RULES)
        self.role = await acl_client.make("role", Name="r", Policies=[{"Name": "p"}])
        self.token = await acl_client.make("token", Roles=[{"Name": "r"}], ExpirationTTL="1h")

    async def get(self, path: str) -> asyncio.StreamReader:
        reader, writer = await self.acl_client.node.connect()
        secret = self.token["SecretID"]
        writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\nX-Consul-Token: {secret}\r\n\r\n".encode())
        return reader

    async def parked_query(self) -> asyncio.StreamReader:
        index = (await self.acl_client.request("PUT", "/v1/kv/a", b"1")).headers["x-kvnode-index"]
        reader = await self.get(f"/v1/kv/a?index={index}")
        await until(lambda: self.acl_client.node.replica.watches.count)
        return reader

    async def revoke(self, how: str, monkeypatch) -> None:
        if how == "token":
            await self.acl_client.request("DELETE", f"/v1/acl/token/{self.token['AccessorID']}")
        elif how == "role":
            await self.acl_client.request("DELETE", f"/v1/acl/role/{self.role['ID']}")
        elif how == "policy":
            await self.acl_client.make(f"policy/{self.policy['ID']}", Name="p")
        else:
            has_expired, later = Token.has_expired, datetime.now(UTC) + timedelta(hours=2)
            monkeypatch.setattr(Token, "has_expired", lambda token, _: has_expired(token, later))


@pytest.fixture
async def tenant(start, monkeypatch):
    monkeypatch.setattr(revocation, "INTERVAL_S", 0.005)
    made = Tenant()
    await made.start(start)
    return made


@pytest.mark.parametrize("how", ["token", "role", "policy", "expiry"])
async def test_idle_monitor_feed_and_blocking_query_end(tenant, how, monkeypatch):
    async with asyncio.timeout(10):
        query = await tenant.parked_query()
        monitor, feed = await tenant.get("/v1/agent/monitor"), await tenant.get("/v1/watch/")
        await monitor.readuntil(b"first\n")
        await feed.readuntil(b"event: ready")
        await tenant.revoke(how, monkeypatch)
        assert await monitor.readuntil(b"0\r\n\r\n") == b"\r\n0\r\n\r\n"
        assert b" 403 " in await query.readline()
        await feed.readuntil(b"event: cut")
    assert tenant.log.closed.is_set()


async def test_monitor_sends_no_line_after_the_deletion(tenant, monkeypatch):
    monkeypatch.setattr(revocation, "INTERVAL_S", 3600)
    async with asyncio.timeout(10):
        monitor = await tenant.get("/v1/agent/monitor")
        await monitor.readuntil(b"first\n")
        await tenant.revoke("token", monkeypatch)
        tenant.log.lines.put_nowait(b"late\n")
        assert b"late" not in await monitor.readuntil(b"0\r\n\r\n")


async def test_changes_of_other_tokens_do_not_end_a_request(tenant, monkeypatch):
    checked = asyncio.Event()
    version = revocation._version

    def noting(*row):
        checked.set()
        return version(*row)

    async with asyncio.timeout(10):
        query, monitor = await tenant.parked_query(), await tenant.get("/v1/agent/monitor")
        await monitor.readuntil(b"first\n")
        monkeypatch.setattr(revocation, "_version", noting)
        await tenant.acl_client.make("token")
        await checked.wait()
        await tenant.acl_client.request("PUT", "/v1/kv/a", b"2")
        assert b'"Value":"Mg=="' in await query.readuntil(b"}]")
        tenant.log.lines.put_nowait(b"second\n")
        await monitor.readuntil(b"second\n")


async def test_monitor_with_audit_events_ends_when_only_agent_read_remains(tenant):
    async with asyncio.timeout(10):
        monitor = await tenant.get("/v1/agent/monitor")
        await monitor.readuntil(b"first\n")
        rules = 'agent_prefix "" { policy = "read" }'
        await tenant.acl_client.make(f"policy/{tenant.policy['ID']}", Name="p", Rules=rules)
        tenant.log.lines.put_nowait(b"late\n")
        assert await monitor.readexactly(7) == b"\r\n0\r\n\r\n"


async def test_check_that_takes_several_steps_reaches_every_token(tenant, monkeypatch):
    monkeypatch.setattr(revocation, "_ROWS_PER_STEP", 1)
    monitors = []
    async with asyncio.timeout(HANG_S):
        for _ in range(3):
            tenant.token = await tenant.acl_client.make("token", Roles=[{"Name": "r"}])
            monitors.append(await tenant.get("/v1/agent/monitor"))
            await monitors[-1].readuntil(b"first\n")
        await tenant.revoke("role", monkeypatch)
        for monitor in monitors:
            await monitor.readuntil(b"0\r\n\r\n")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_token_is_not_checked_until_a_snapshot_replaces_the_discarded_state(is_deleted):
    """The empty store has no tokens, which does not mean that they were revoked."""
    token = Token("accessor", "secret")
    store, snapshot = Store(MemoryEngine()), Store(MemoryEngine())
    apply(store, AclWrite(0, tuple(token_rows(token))))
    if not is_deleted:
        apply(snapshot, AclWrite(0, tuple(token_rows(token))))
    apply(snapshot, KvSet(b"key", b""))
    apply(snapshot, AclWrite(1, (put(Policy("p", "p")),)))
    world = World()
    revocations = revocation.Revocations(
        SimpleNamespace(store=store),
        lambda secret: find_by_secret(store.engine, secret),
        NodeClock(world, "n0"),
    )
    calls = []
    revocations.subscribe(token.secret, "request", lambda: calls.append("revoked"))
    store.discard(MemoryEngine())
    world.run_until(3 * revocation.INTERVAL_S, 100)
    assert calls == []
    store.replace(snapshot.engine)
    world.run_until(6 * revocation.INTERVAL_S, 100)
    assert calls == (["revoked"] if is_deleted else [])
