"""No response depends on keys that the token may not read, and "denied" differs from "empty"."""

import json
import random

import pytest

from kvnode.common.limits import HIDDEN_RANGES
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.permissions import with_hidden_ranges
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.codec import decode_foreign, encode
from tests.support.acl.client import secret_for, start_with_acls
from tests.support.store.memory import MemoryEngine

SHOP = 'key_prefix "shop/" { policy = "write" }\nkey_prefix "shop/secret/" { policy = "deny" }'


def txn(*operations: tuple[str, str]) -> bytes:
    return json.dumps([{"KV": {"Verb": verb, "Key": key}} for verb, key in operations]).encode()


def keys_of(response) -> list[str]:
    return [result["KV"]["Key"] for result in response.json["Results"]]


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}], ids=["plain", "idempotent"])
async def test_hidden_keys_do_not_count_toward_the_read_budget(start, headers) -> None:
    acl_client = await start_with_acls(start, txn_read_bytes_max=1024)
    secret = await secret_for(acl_client, SHOP)
    for key in ("bank/a", "shop/secret/a", "zoo"):
        await acl_client.request("PUT", f"/v1/kv/{key}", b"x" * 2000)
    await acl_client.request("PUT", "/v1/kv/shop/z", b"1")
    trees = [("get-tree", prefix) for prefix in ("b", "s", "shop/secret/", "z")]
    body = txn(("set", "shop/a"), *trees)
    written = await acl_client.node.request(
        "PUT", "/v1/txn", body, headers={"X-Consul-Token": secret} | headers
    )
    assert written.status == 200, written.body
    assert keys_of(written) == ["shop/a", "shop/a", "shop/z"]
    assert keys_of(await acl_client.request("PUT", "/v1/txn", txn(*trees), secret)) == [
        "shop/a",
        "shop/z",
    ]
    await acl_client.request("PUT", "/v1/kv/shop/z", b"x" * 2000)
    assert (await acl_client.request("PUT", "/v1/txn", body, secret)).status == 409, (
        "visible keys count"
    )


async def test_too_many_hidden_ranges_are_rejected(start) -> None:
    acl_client = await start_with_acls(start)
    rules = [f'key "a/{number}" {{ policy = "write" }}' for number in range(100)]
    secret = await secret_for(acl_client, "\n".join(rules))
    trees = [("get-tree", "a/")] * (HIDDEN_RANGES.maximum // 100 + 1)
    response = await acl_client.request("PUT", "/v1/txn", txn(("set", "a/1"), *trees), secret)
    assert (response.status, b"read longer prefixes" in response.body) == (400, True)


def test_ranges_agree_with_the_rules_for_every_key() -> None:
    rng = random.Random(31)
    names = [b"".join(rng.choices([b"a", b"b", b"\0"], k=rng.randrange(4))) for _ in range(200)]
    tails = (b"", b"\0", b"c", b"\xff")
    keys = sorted({name + tail for name in names for tail in tails} - {b""})
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(key, b"")) for index, key in enumerate(keys, 1)])
    for _ in range(150):
        rules = [
            Rule("key", name.decode(), rng.random() < 0.6, rng.choice([Access.DENY, Access.READ]))
            for name in rng.sample(names, rng.randrange(6))
        ]
        authorizer = Authorizer(rules, default_allow=rng.random() < 0.3)
        readable = [key for key in keys if authorizer.allows("key", Access.READ, key)]
        prefixes = [rng.choice(names) or b"\xff" for _ in range(3)]
        command = Txn(tuple(TxnOp(Verb.GET_TREE, prefix) for prefix in prefixes), 1 << 20)
        command = decode_foreign(encode(with_hidden_ranges(authorizer, command)), 1 << 20)
        expected = [[key for key in readable if key.startswith(prefix)] for prefix in prefixes]
        found = [pair.key for pair in store.evaluate(command).pairs]
        assert found == [key for tree in expected for key in tree], rules
        assert list(map(authorizer.reads_any_below, prefixes)) == list(map(bool, expected)), rules
        is_whole = [not any(authorizer.hidden_below(prefix)) for prefix in prefixes]
        assert list(map(authorizer.reads_all_below, prefixes)) == is_whole, rules


async def test_key_list_policy_covers_every_way_to_enumerate_keys(start) -> None:
    acl_client = await start_with_acls(start, acl_enable_key_list_policy=True)
    session = (await acl_client.request("PUT", "/v1/session/create")).json["ID"]
    await acl_client.request("PUT", f"/v1/kv/a/name?acquire={session}", b"1")
    requests = [
        ("GET", "/v1/kv/a/?keys", b""),
        ("PUT", "/v1/txn", txn(("get-tree", "a/"))),
        ("PUT", "/v1/txn", txn(("set", "mine/x"), ("get-tree", "a/"))),
        ("PUT", "/v1/kv/mine/?copy=a/&recurse", b""),
    ]
    rules = 'key_prefix "mine/" { policy = "write" }\nkey_prefix "a/" { policy = "%s" }'
    reader, lister = (
        await secret_for(acl_client, rules % "read"),
        await secret_for(acl_client, rules % "list"),
    )
    feeds = [("GET", f"/v1/watch/a/{query}", b"") for query in ("", "?initial", "?index=10")]
    for request in requests + feeds:
        assert b"Permission denied" in (await acl_client.request(*request, reader)).body, request
    for request in requests:
        assert (await acl_client.request(*request, lister)).status == 200, request
    assert (await acl_client.request("GET", "/v1/session/locks", secret=reader)).json == []
    assert len((await acl_client.request("GET", "/v1/session/locks", secret=lister)).json) == 1
    assert (await acl_client.request("GET", "/v1/kv/a/name", secret=reader)).status == 200
    await acl_client.request("PUT", f"/v1/session/destroy/{session}")
    assert (await acl_client.request("GET", "/ui/api/lock-delays", secret=reader)).json == []
    assert len((await acl_client.request("GET", "/ui/api/lock-delays", secret=lister)).json) == 1


async def test_unreadable_prefix_is_marked_by_the_rules_and_not_by_the_data(acl_client) -> None:
    secret = await secret_for(acl_client, SHOP)

    async def observe() -> list[tuple[int, bool]]:
        paths = ["bank/?recurse", "bank/?keys", "bank/?keys&count", "shop/secret/?recurse&limit=5"]
        paths += ["shop/?recurse", "s?keys"]
        responses = [
            await acl_client.request("GET", f"/v1/kv/{path}", secret=secret) for path in paths
        ]
        return [(each.status, "x-kvnode-denied" in each.headers) for each in responses]

    expected = [(404, True), (404, True), (200, True), (200, True), (404, False), (404, False)]
    assert await observe() == expected
    for key in ("bank/a", "shop/secret/a"):
        await acl_client.request("PUT", f"/v1/kv/{key}", b"1")
    assert await observe() == expected
    for path in ("/kv/bank/?keys", "/v1/watch/bank/", "/v1/watch/bank/?initial"):
        assert (await acl_client.request("GET", path, secret=secret)).status == 403, path
