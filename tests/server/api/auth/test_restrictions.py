"""The restrictions that an agent takes from its servers, and their effect on a running HTTP server."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvnode.errors import NoLeader
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.restrictions import Restrictions, inherit
from kvnode.server.config import SETTINGS, Config, load
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.acl.client import AclClient, secret_for
from tests.support.http.endpoint import MANAGEMENT
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode, Start
from tests.support.waiting import HANG_S, until

ALL = "deny+key-list+sessions"


@pytest.mark.parametrize(
    ("file", "servers", "expected"),
    [
        ("", [ALL], ALL),
        ("acl { enabled = true }", [ALL], ALL),
        ("", ["off", "off"], "off"),
        ("", ["off", "warn", "allow"], "warn"),
        ("", ["deny", "allow+key-list", "warn+sessions"], ALL),
        ("", ["future+option"], "deny"),
        ("acl { enabled = true }", ["off"], "allow+sessions"),
        ("acl { enabled = false }", [ALL], "off"),
        ('acl { default_policy = "allow" }', [ALL], "allow+key-list+sessions"),
        ("acl { enable_key_list_policy = false }", [ALL], "deny+sessions"),
        ("acl_protect_sessions = false", [ALL], "deny+key-list"),
        ('acl { enabled = true\ndefault_policy = "deny" }', ["allow+sessions"], "deny+sessions"),
    ],
)
def test_agent_takes_the_strictest_value_of_each_setting_that_it_lacks(
    file: str, servers: list[str], expected: str
) -> None:
    config = load(
        ["--data-dir=/d", "-server=false", "-bind=::1", f"-hcl=ui = true\n{file}"], {}
    ).config
    assert inherit(config, map(Restrictions.from_mode, servers)).mode == expected


def test_every_acl_setting_is_a_restriction_or_known_not_to_be_one() -> None:
    others = {"acl_audit", "acl_enable_token_persistence", "acl_unlimited_stale_reads"}
    names = {name for name, each in SETTINGS.items() if name.startswith("acl_") and not each.secret}
    assert names - others == set(Restrictions._fields)
    assert Restrictions.of(Config()) == Restrictions()


async def endless_log(*_: object) -> AsyncIterator[bytes]:
    yield b"first\n"
    await asyncio.Event().wait()


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
async def agent(start: Start, request: pytest.FixtureRequest) -> HttpNode:
    """A node whose ACLs are disabled until ``restrict``."""
    replica = ObservedReplica()
    replica.apply(KvSet(b"vault/a", b"secret"))
    access = AccessControl(replica, Config(acl_initial_management=MANAGEMENT))
    context = {"access": access, "follow_log": endless_log}
    return await start(context, replica, fast_path=request.param, feed_heartbeat_s=0.02)


def restrict(agent: HttpNode, mode: str) -> None:
    agent.server.access.restrict(Restrictions.from_mode(mode))


async def test_requests_follow_the_restrictions_in_both_directions(agent: HttpNode) -> None:
    async def observe() -> list[object]:
        read = await agent.request("GET", "/v1/kv/vault/a")
        own = await agent.request("GET", "/v1/agent/self", token=MANAGEMENT)
        paths = ("/v1/kv/?recurse", "/v1/kv/?keys&stale", "/v1/snapshot", "/v1/acl/token/self")
        return [
            read.status,
            read.headers.get("x-consul-default-acl-policy"),
            own.json["DebugConfig"]["ACLsEnabled"],
            (await agent.request("PUT", "/v1/kv/vault/b")).status,
            (await agent.request("GET", "/v1/kv/vault/a", token="unknown")).status,
            b"kvnode-0" in (await agent.request("GET", "/ui/api/nodes")).body,
            [b"vault" in (await agent.request("GET", path)).body for path in paths[:2]],
            [(await agent.request("GET", path)).status for path in paths[2:]],
        ]

    expected = {
        "off": [200, "allow", False, 200, 200, True, [True, True], [200, 401]],
        "allow": [200, "allow", True, 200, 403, True, [True, True], [403, 403]],
        "deny": [403, "deny", True, 403, 403, False, [False, False], [403, 403]],
    }
    for mode in ("off", "deny", "allow", "deny", "off", "allow", "off"):
        restrict(agent, mode)
        assert await observe() == expected[mode], mode


async def test_key_list_policy_and_session_protection_take_effect(agent: HttpNode) -> None:
    restrict(agent, "deny")
    rules = 'key_prefix "" { policy = "read" } session_prefix "" { policy = "write" }'
    secret = await secret_for(AclClient(agent), rules)
    agent.token = MANAGEMENT
    for mode, status in (("deny", 200), (ALL, 403), ("deny", 200)):
        restrict(agent, mode)
        session = (await agent.request_json("PUT", "/v1/session/create", {"LockDelay": "0s"}))["ID"]
        assert await agent.request_json("PUT", f"/v1/kv/lock/{session}?acquire={session}")
        listed = await agent.request("GET", "/v1/kv/vault/?keys", token=secret)
        destroyed = await agent.request("PUT", f"/v1/session/destroy/{session}", token=secret)
        assert (listed.status, destroyed.status) == (status, status)


@pytest.mark.parametrize("before", ["off", "allow"])
@pytest.mark.parametrize("is_changed", [False, True], ids=["idle", "changed"])
async def test_open_requests_end_when_the_restrictions_deny_them(
    agent: HttpNode, before: str, is_changed: bool
) -> None:
    restrict(agent, before)
    blocking = f"/v1/kv/vault/a?raw&wait=10m&index={agent.replica.store.data_index}"
    connections = []
    for path in (blocking, "/v1/watch/vault/", "/v1/agent/monitor"):
        connections.append(await agent.connect())
        connections[-1][1].write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    query, feed, monitor = (reader for reader, _ in connections)
    async with asyncio.timeout(HANG_S):
        await feed.readuntil(b"event: ready")
        await monitor.readuntil(b"first\n")
        await until(lambda: agent.replica.watches.count == 2)
        restrict(agent, "deny")
        if is_changed:
            agent.replica.apply(KvSet(b"vault/a", b"new"))
        assert await query.readline() == b"HTTP/1.1 403 Forbidden\r\n"
        assert b"vault/a" not in await feed.readuntil(b"event: cut")
        await monitor.readuntil(b"0\r\n\r\n")


async def test_no_data_is_served_before_the_restrictions_are_known(agent: HttpNode) -> None:
    agent.server.access.is_known = False
    served = set()
    for route in agent.server.router.routes:
        if not route.before_acls:
            response = await agent.request(
                route.method, route.path + "x" * route.path.endswith("/")
            )
            if response.headers.get("x-kvnode-error-reason") != "awaiting_data":
                served.add(route.path)
    assert not served
    with pytest.raises(NoLeader, match="ACL settings"):
        agent.server.access.dns_store()
    for path in ("/health/live", "/v1/agent/self", "/v1/status/leader", "/metrics"):
        assert (await agent.request("GET", path)).status == 200
    assert (await agent.request("GET", "/health/ready")).body.startswith(b"not ready: acls")
