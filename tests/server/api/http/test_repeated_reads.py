"""A read from the caches of request lines and keys equals one that uses neither."""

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


async def set_token(node, rng, secret, rules, **fields):
    name = f"policy-{rng.getrandbits(32)}"
    token = {"AccessorID": "f" + secret[1:], "SecretID": secret, "Policies": [{"Name": name}]}
    await node.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    await node.request_json("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
    await node.request_json("PUT", "/v1/acl/token", token | fields)


async def read(node, target, headers, secret):
    response = await node.request("GET", target, headers=headers, token=secret)
    return response.outcome, [response.headers.get(name) for name in COMPARED]


def draw_rules(rng):
    names = [("key_prefix", ""), ("key_prefix", "a/"), ("key", "a/1"), ("key_prefix", "a/b/")]
    names += [("service_prefix", ""), ("node_prefix", "")]
    return "\n".join(
        f'{kind} "{name}" {{ policy = "{rng.choice(("read", "read", "deny"))}" }}'
        for kind, name in rng.sample(names, 4)
    )


async def change(node, rng, kind, archive):
    key, secret = rng.choice(KEYS), rng.choice(SECRETS)
    match kind:
        case "put":
            target = f"/v1/kv/{key}{rng.choice(('', '?ttl=1h'))}"
            await node.request_json("PUT", target, rng.random())
        case "delete":
            await node.request_json("DELETE", f"/v1/kv/{key}")
        case "tree":
            await node.request_json("DELETE", "/v1/kv/a/?recurse")
        case "move":
            await node.request("PUT", f"/v1/kv/{key}?move={rng.choice(KEYS)}&overwrite")
        case "purge":
            await node.request("DELETE", f"/history/{key}")
        case "check":
            check = {"Name": "up", "ServiceID": "web", "Status": rng.choice(("passing", "warning"))}
            entry = {"Node": "n", "Address": "a", "Service": {"Service": "web"}, "Check": check}
            await node.request_json("PUT", "/v1/catalog/register", entry)
        case "rules":
            await set_token(node, rng, secret, draw_rules(rng))
        case "expiry":
            rules = 'key_prefix "" { policy = "read" }'
            await set_token(node, rng, secret, rules, ExpirationTTL="1m")
            await compare_reads(node, rng, secret)
            node.replica.pass_time(62)
            await compare_reads(node, rng, secret)
        case "restore":
            assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
        case "leader":
            for error in (NoLeader(), None):
                node.replica.read_error = error
                await compare_reads(node, rng)


async def compare_reads(node, rng, *secrets):
    """Compare reads with those of a new request line on an empty cache. Then fill the cache again."""
    secrets = secrets or (MANAGEMENT, "", *SECRETS)
    requests = [
        (target, rng.choice(HEADERS) | {"traceparent": str(rng.random())}, rng.choice(secrets))
        for target in rng.sample(READS, 12)
    ]
    responses = [await read(node, *request) for request in requests]
    for (target, headers, secret), cached in zip(requests, responses, strict=True):
        node.replica.store.cache.clear()
        new_target = f"{target}{'&' if '?' in target else '?'}unique={rng.getrandbits(64)}"
        assert cached == await read(node, new_target, headers, secret), (target, headers, secret)
    for request in requests + [(target, {}, MANAGEMENT) for target in READS[:12:3] * 2]:
        await read(node, *request)


async def compare(start, seed):
    # One node serves both sides, because timers would give two clusters different indexes.
    rng, node = random.Random(seed), await start(acls=True)
    for key in KEYS:
        await node.request_json("PUT", f"/v1/kv/{key}", "first")
    for secret in SECRETS:
        await set_token(node, rng, secret, draw_rules(rng))
    archive = (await node.request("GET", "/v1/snapshot")).body
    await compare_reads(node, rng)
    kinds = ["put", "delete", "tree", "move", "purge", "check", "rules", "leader"] + ["put"] * 3
    for kind in rng.sample(kinds, len(kinds)) + rng.sample(["expiry", "restore", "put"], 3):
        await change(node, rng, kind, archive)
        await compare_reads(node, rng)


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


@pytest.mark.real_time
async def test_restore_empties_the_cache_of_keys(node):
    archive = (await node.request("GET", "/v1/snapshot")).body
    await node.request("PUT", "/v1/kv/a", "1")
    assert [(await node.request("GET", "/v1/kv/a")).status for _ in range(2)] == [200, 200]
    assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
    assert (await node.request("GET", "/v1/kv/a")).status == 404


async def test_repeated_reads_count_toward_the_rate_limit(start):
    node = await start(client_requests_mode="enforcing", client_reads_per_s=0.5)
    statuses = [(await node.request("GET", "/v1/kv/a")).status for _ in range(6)]
    assert statuses == [404] * 5 + [429]
