"""``/usage/denials`` lists every client that the default policy ``deny`` would reject, and no other."""

import asyncio
import json

import pytest

from kvnode.server.api.auth.denials import Denials
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.restrictions import Restrictions
from kvnode.server.config import Config
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import read_response
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

FIRST, SECOND = "127.0.0.2", "127.0.0.3"
APP = 'key_prefix "app/" { policy = "write" }'
DISCOVERY = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'


class Site:
    """A node under ``warn``, with a clock that the test advances."""

    def __init__(self) -> None:
        self.now = 0.0
        self.replica = ObservedReplica()
        config = Config(
            acl_enabled=True,
            acl_default_policy="warn",
            acl_initial_management=MANAGEMENT,
            acl_unlimited_stale_reads=True,
        )
        self.access = AccessControl(self.replica, config, lambda: self.now)
        self.node = None

    async def admin(self, method, path, body=""):
        data = body if isinstance(body, str) else json.dumps(body)
        response = await self.node.request(
            method, path, data, headers={"X-Consul-Token": MANAGEMENT}
        )
        assert response.status == 200, response.body
        return response.json

    async def token(self, name, rules):
        await self.admin("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
        return await self.admin(
            "PUT", "/v1/acl/token", {"Description": name, "Policies": [{"Name": name}]}
        )

    async def open(self, address, line, secret=""):
        streams = await asyncio.open_connection(
            "127.0.0.1", self.node.server.port, local_addr=(address, 0)
        )
        head = f"{line} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {secret}\r\n"
        streams[1].write(f"{head}Content-Length: 0\r\n\r\n".encode())
        return streams

    async def send(self, address, line, secret=""):
        reader, writer = await self.open(address, line, secret)
        response = await read_response(reader)
        writer.close()
        return response.status

    async def lacking(self, query=""):
        clients = (await self.admin("GET", f"/usage/denials{query}"))["Clients"]
        return {(each["Address"], each["Description"]): each["Lacks"] for each in clients}


async def idle_log(*_):
    yield b"first\n"
    await asyncio.Event().wait()


@pytest.fixture
async def site(start):
    site = Site()
    site.node = await start({"access": site.access, "follow_log": idle_log}, site.replica)
    await site.admin("PUT", "/v1/kv/app/a", "1")
    service = {"Node": "h", "Address": "192.0.2.1", "Service": {"Service": "web"}}
    await site.admin("PUT", "/v1/catalog/register", service)
    return site


REQUESTS = [
    ("GET /v1/kv/app/a", APP),
    ("GET /v1/kv/app/missing", APP),
    ("GET /v1/kv/app/?recurse", APP),
    ("GET /v1/kv/app/empty/?keys", APP),
    ("PUT /v1/kv/app/b", APP),
    ("DELETE /v1/kv/app/old/?recurse", APP),
    ("GET /batch", APP),
    ("GET /v1/health/service/web", DISCOVERY),
    ("GET /v1/catalog/nodes", DISCOVERY),
    ("GET /v1/catalog/services", DISCOVERY + ' service_prefix "" { policy = "read" }'),
    ("GET /v1/operator/raft/configuration", 'operator = "read"'),
]


@pytest.mark.parametrize(("line", "rules"), REQUESTS)
async def test_each_address_without_a_token_is_listed_for_as_long_as_it_asks(site, line, rules):
    """The second address and the repeated request can be served from a cache."""
    token = await site.token("complete", rules)
    for _ in range(2):
        site.now += 1000
        assert await site.lacking() == {}
        for address in (FIRST, SECOND):
            assert await site.send(address, line) in (200, 404)
            assert await site.send(address, line, token["SecretID"]) in (200, 404)
        assert set(await site.lacking()) == {(each, "Anonymous Token") for each in (FIRST, SECOND)}


async def test_public_routes_and_the_anonymous_tokens_rules_list_nobody(site):
    await site.admin("PUT", "/v1/acl/policy", {"Name": "public", "Rules": APP})
    anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
    await site.admin("PUT", anonymous, {"Policies": [{"Name": "public"}]})
    for line in (
        "GET /v1/status/leader",
        "GET /health/live",
        "PUT /v1/acl/bootstrap",
        "GET /v1/kv/app/?recurse",
    ):
        await site.send(FIRST, line)
    assert await site.lacking() == {}


async def test_token_is_listed_until_its_rules_cover_what_it_used(site):
    token = await site.token("shop", APP)
    for line in ("GET /v1/kv/shared/x", "PUT /v1/kv/other/y", "GET /v1/kv/app/a"):
        await site.send(FIRST, line, token["SecretID"])
    assert await site.lacking() == {
        (FIRST, "shop"): ["key:read on shared/x", "key:write on other/y"]
    }
    policy = f"/v1/acl/policy/{token['Policies'][0]['ID']}"
    rules = APP + ' key_prefix "shared/" { policy = "read" }'
    await site.admin("PUT", policy, {"Name": "shop", "Rules": rules})
    assert await site.lacking() == {(FIRST, "shop"): ["key:write on other/y"]}
    await site.admin("PUT", policy, {"Name": "shop", "Rules": 'key_prefix "" { policy = "write" }'})
    assert await site.lacking() == {}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "path", ["kv/app/a?", "kv/app/?recurse&", "health/service/web?", "catalog/nodes?"]
)
async def test_blocking_query_ends_early_so_that_its_client_is_listed(site, path):
    reader, writer = await site.open(FIRST, f"GET /v1/{path}index=999999&wait=10m")
    await until(lambda: site.node.server.admission_control.parked)
    site.now += 300
    await asyncio.sleep(30)
    assert not site.node.server.admission_control.parked
    assert (await read_response(reader)).status == 200
    writer.close()
    assert set(await site.lacking("?since=1m")) == {(FIRST, "Anonymous Token")}
    site.now += 300
    assert await site.lacking("?since=1m") == {}
    assert (await site.admin("GET", "/usage/denials?since=1m"))["HasOlder"]


async def test_blocking_query_keeps_its_wait_under_another_policy(site):
    site.access.restrict(Restrictions.from_mode("allow"))
    _, writer = await site.open(FIRST, "GET /v1/kv/app/a?index=999999&wait=10m")
    await until(lambda: site.node.server.admission_control.parked)
    await asyncio.sleep(60)
    assert site.node.server.admission_control.parked
    writer.close()


@pytest.mark.parametrize("path", ["/v1/agent/monitor", "/v1/watch/app/"])
async def test_idle_stream_stays_listed(site, path):
    reader, writer = await site.open(FIRST, f"GET {path}")
    await reader.readuntil(b"\r\n\r\n")
    site.now += 300
    await asyncio.sleep(30)
    assert set(await site.lacking("?since=1m")) == {(FIRST, "Anonymous Token")}
    writer.close()


@pytest.mark.parametrize(("rules", "lacks"), [("", [["key:write on app/lock"]]), (APP, [])])
async def test_destroying_a_session_needs_its_keys(site, rules, lacks):
    session = (await site.admin("PUT", "/v1/session/create", {"NodeChecks": []}))["ID"]
    await site.admin("PUT", f"/v1/kv/app/lock?acquire={session}")
    token = await site.token("sessions", rules + ' session_prefix "" { policy = "write" }')
    assert await site.send(FIRST, f"PUT /v1/session/destroy/{session}", token["SecretID"]) == 200
    assert list((await site.lacking()).values()) == lacks


async def test_rule_that_grants_too_little_keeps_the_row(site):
    token = await site.token("job", "")
    await site.send(FIRST, "PUT /v1/kv/app/x", token["SecretID"])
    policy = {"Name": "job", "Rules": APP.replace("write", "read")}
    await site.admin("PUT", f"/v1/acl/policy/{token['Policies'][0]['ID']}", policy)
    assert await site.lacking() == {(FIRST, "job"): ["key:write on app/x"]}


async def test_dns_is_one_client(site):
    assert site.access.dns_store().catalog().node("h") is not None
    assert await site.lacking() == {("DNS", "Anonymous Token"): ["node:read on h"]}


async def test_actual_denials_are_listed(site):
    site.access.restrict(Restrictions.from_mode("deny"))
    assert await site.send(FIRST, "GET /v1/kv/app/a") == 403
    assert await site.send(SECOND, "GET /v1/kv/app/a", "no-such-secret") == 403
    assert await site.lacking() == {
        (FIRST, "Anonymous Token"): ["key:read on app/a"],
        (SECOND, ""): ["a known token"],
    }


async def test_observation_starts_when_the_policy_becomes_warn(site):
    async def observed():
        (member,) = (await site.admin("GET", "/usage/denials"))["Members"]
        return member["DefaultPolicy"], member["ObservedSeconds"]

    for mode, seconds in (("deny", 100), ("allow", 200), ("warn", 0)):
        site.now += 100
        site.access.restrict(Restrictions.from_mode(mode))
        assert await observed() == (mode, seconds)


@pytest.mark.parametrize("rules", ['acl = "read"', 'operator = "read"'])
async def test_report_requires_both_permissions(site, rules):
    site.access.restrict(Restrictions.from_mode("deny"))
    token = await site.token("half", rules)
    assert await site.send(FIRST, "GET /usage/denials", token["SecretID"]) == 403


def reading(name):
    return Permission("key", Access.READ, name.encode())


def test_dropped_client_shortens_the_observed_period():
    now = 0.0
    denials = Denials(lambda: now)
    for number in range(5001):
        now += 1
        denials.add("", str(number), reading("a"))
    report = denials.report(10**6, 10, lambda *_: False)
    assert (report.observed_s, report.is_truncated, report.clients[0].address) == (
        5000,
        True,
        "5000",
    )


@pytest.mark.parametrize(("keys", "lacks"), [(16, []), (17, [("further permissions",)])])
def test_client_with_forgotten_permissions_stays_listed(keys, lacks):
    denials = Denials(lambda: 0.0)
    for number in range(keys):
        denials.add("", FIRST, reading(str(number)))
    assert [client.lacks for client in denials.report(1, 1, lambda *_: True).clients] == lacks
