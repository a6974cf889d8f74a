"""A node that caches request lines and keys responds exactly like one that caches nothing."""

import random

import pytest

from kvnode.errors import NoLeader
from kvnode.server.api.http.routes.keys import kv
from kvnode.server.api.http.runner import Runner
from kvnode.server.core.store.cache.read_cache import ReadCache
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.http.endpoint import MANAGEMENT

KEYS = ("a/1", "a/2", "a/b/1", "b/1")
READS = (
    *[f"/v1/kv/{key}{query}" for key in KEYS for query in ("", "?consistent", "?stale")],
    "/v1/kv/a/1?raw", "/v1/kv/a/1?pretty", "/v1/kv/a/1?ttl", "/kv/a/1", "/v1/kv/a/?recurse", "/v1/kv/?keys",
    "/v1/kv/a/?keys&limit=2", "/v1/kv/a/1?dc=other", "/v1/health/service/web?passing",
    "/v1/catalog/services?cached",
)  # fmt: skip
SECRETS = [f"{digit * 8}-2222-4222-8222-222222222222" for digit in "234"]
HEADERS = ({}, {}, {}, {"X-Consul-Namespace": "other"}, {"X-Consul-Namespace": "default"})
COMPARED = ("x-consul-index", "content-type", "x-kvnode-error", "x-kvnode-denied", "x-kvnode-ttl")


class Pair:
    """Two clusters that get the same requests. The second reuses no operation and no result."""

    def __init__(self, cached, plain):
        self.nodes = self.cached, self.plain = cached, plain
        self.policies = {}
        self.archives = []

    async def write(self, method, target, body=""):
        responses = [await node.request(method, target, body) for node in self.nodes]
        assert responses[0].status == responses[1].status, target

    async def set_token(self, secret, rules, **fields):
        name = f"policy-{len(self.policies)}"
        self.policies[name] = rules
        token = {"AccessorID": "f" + secret[1:], "SecretID": secret, "Policies": [{"Name": name}]}
        await self.write("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        for node in self.nodes:
            await node.request_json("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
            await node.request_json("PUT", "/v1/acl/token", token | fields)

    async def read(self, target, headers, secret):
        self.plain.replica.store.cache.clear()
        seen = []
        for node in self.nodes:
            response = await node.request("GET", target, headers=headers, token=secret)
            seen.append((response.outcome, [response.headers.get(name) for name in COMPARED]))
        assert seen[0] == seen[1], (target, headers, secret)


def draw_rules(rng):
    names = [("key_prefix", ""), ("key_prefix", "a/"), ("key", "a/1"), ("key_prefix", "a/b/")]
    names += [("service_prefix", ""), ("node_prefix", "")]
    return "\n".join(
        f'{kind} "{name}" {{ policy = "{rng.choice(("read", "read", "deny"))}" }}'
        for kind, name in rng.sample(names, 4)
    )


async def change(pair, rng, kind):
    key, secret = rng.choice(KEYS), rng.choice(SECRETS)
    match kind:
        case "put":
            await pair.write("PUT", f"/v1/kv/{key}{rng.choice(('', '?ttl=1h'))}", str(rng.random()))
        case "delete":
            await pair.write("DELETE", f"/v1/kv/{key}")
        case "tree":
            await pair.write("DELETE", "/v1/kv/a/?recurse")
        case "move":
            await pair.write("PUT", f"/v1/kv/{key}?move={rng.choice(KEYS)}&overwrite")
        case "purge":
            await pair.write("DELETE", f"/history/{key}")
        case "check":
            check = {"Name": "up", "ServiceID": "web", "Status": rng.choice(("passing", "warning"))}
            entry = {"Node": "n", "Address": "a", "Service": {"Service": "web"}, "Check": check}
            for node in pair.nodes:
                await node.request_json("PUT", "/v1/catalog/register", entry)
        case "rules":
            await pair.set_token(secret, draw_rules(rng))
        case "expiry":
            await pair.set_token(secret, 'key_prefix "" { policy = "read" }', ExpirationTTL="1m")
            await compare_reads(pair, rng, secret)
            for node in pair.nodes:
                node.replica.pass_time(62)
            await compare_reads(pair, rng, secret)
        case "restore":
            for node, archive in zip(pair.nodes, pair.archives, strict=True):
                assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
        case "leader":
            for error in (NoLeader(), None):
                for node in pair.nodes:
                    node.replica.read_error = error
                await compare_reads(pair, rng)


async def compare_reads(pair, rng, *secrets):
    for target in rng.sample(READS, 12):
        headers = rng.choice(HEADERS) | {"traceparent": str(rng.random())}
        await pair.read(target, headers, rng.choice(secrets or (MANAGEMENT, "", *SECRETS)))


async def compare(start, seed):
    rng = random.Random(seed)
    pair = Pair(await start(acls=True), await start(acls=True, fast_path=False))
    for key in KEYS:
        await pair.write("PUT", f"/v1/kv/{key}", "first")
    for secret in SECRETS:
        await pair.set_token(secret, draw_rules(rng))
    pair.archives = [(await node.request("GET", "/v1/snapshot")).body for node in pair.nodes]
    kinds = ["put", "delete", "tree", "move", "purge", "check", "rules", "leader"] + ["put"] * 3
    for kind in rng.sample(kinds, len(kinds)) + rng.sample(["expiry", "restore", "put"], 3):
        for target in READS[:12:3] * 2:
            await pair.read(target, {}, MANAGEMENT)
        await change(pair, rng, kind)
        await compare_reads(pair, rng)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 40)]]
)
async def test_cached_reads_equal_uncached_ones(start, seed):
    await compare(start, seed)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.interpreted
@pytest.mark.parametrize(("owner", "name"), [(ReadCache, "note"), (kv, "authorizer_of")])
async def test_comparison_catches_a_planted_bug(start, monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, lambda *_: None)
    with pytest.raises(AssertionError, match="/kv/"):
        await compare(start, 0)


@pytest.mark.interpreted
@pytest.mark.parametrize("target", ["/v1/kv/a", "/v1/kv/?recurse", "/v1/health/service/a?passing"])
async def test_repeated_read_is_not_parsed_again(node, monkeypatch, target):
    await node.request("PUT", "/v1/kv/a", "1")
    first = [await node.request("GET", target) for _ in range(2)]
    monkeypatch.setattr(Runner, "dispatch", None)
    monkeypatch.setattr(kv, "entry_json", None)
    again = await node.request("GET", target, headers={"traceparent": "new"})
    assert again.outcome == first[0].outcome == first[1].outcome
    assert len(node.replica.reads) == 3


async def test_overwritten_value_leaves_the_cache_without_another_read(node):
    await node.request("PUT", "/v1/kv/a", "secret")
    for _ in range(2):
        await node.request("GET", "/v1/kv/a")
    keys = node.replica.store.cache.keys
    node.replica.apply(KvSet(b"b", b"another key"))
    assert keys.get(b"a") is not None
    node.replica.apply(KvSet(b"a", b"harmless"))
    assert (keys.get(b"a"), keys.size) == (None, 0)


async def test_repeated_reads_count_toward_the_rate_limit(start):
    node = await start(client_requests_mode="enforcing", client_reads_per_s=0.5)
    statuses = [(await node.request("GET", "/v1/kv/a")).status for _ in range(6)]
    assert statuses == [404] * 5 + [429]
