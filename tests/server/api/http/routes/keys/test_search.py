"""``GET /search/``."""

import random
import re
from urllib.parse import quote

import pytest

from kvnode.common.gocompat.regexp import LinePattern
from kvnode.common.limits import MATCH_COST
from kvnode.server.api.http.listing import key_search
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT


async def pages(node, pattern, query=""):
    found, after = [], ""
    while after is not None:
        path = f"/search/shop/?pattern={quote(pattern)}&{query}{after and '&after=' + after}"
        response = await node.request("GET", path)
        assert response.status == 200, response.text
        found.append(response.json)
        after = response.headers.get("x-kvnode-next-after")
    return found


async def search(node, pattern, query=""):
    return {item["Key"]: item for page in await pages(node, pattern, query) for item in page}


def store(node, **values):
    node.replica.apply(*[KvSet(f"shop/{key}".encode(), value) for key, value in values.items()])


async def test_names_and_lines_are_found(start):
    node = await start()
    store(
        node, a=b"port: 1\r\nhost: DB-1\r\n", b=b"\xff\0db", db=b"", long="ü".encode() * 99 + b"-db"
    )
    node.replica.apply(KvSet(b"shop0", b"db"))
    assert list(await search(node, "db")) == ["shop/b", "shop/db", "shop/long"]
    assert list(await search(node, "db", "only=names")) == ["shop/db"]
    found = await search(node, "db", "ignore_case&only=values&limit=1")
    assert [item["Lines"] for item in found.values()] == [
        [{"Number": 2, "Before": "host: ", "Match": "DB", "After": "-1"}],
        [{"Number": 1, "Before": "\ufffd\0", "Match": "db", "After": ""}],
        [{"Number": 1, "Before": "…" + "ü" * 59 + "-", "Match": "db", "After": ""}],
    ]
    assert await search(node, r"1\s+host") == {}
    assert await search(node, "db", "after=z") == {}


@pytest.mark.parametrize(
    "query",
    ["", "pattern=", "pattern=(", "pattern=%ff", "pattern=a&only=x", "pattern=a&limit=0", "pattern=.{999}"],
)  # fmt: skip
async def test_invalid_request_is_rejected(start, query):
    response = await (await start()).request("GET", f"/search/?{query}")
    assert response.status == 400, response.text


async def test_windows_find_the_same_lines_as_a_search_of_each_line(start, monkeypatch):
    monkeypatch.setattr(key_search, "STEP_COST", 0)
    monkeypatch.setattr(key_search, "_WINDOW_BYTES_MIN", 64)
    node, chance = await start(), random.Random(1)
    values = {
        f"{n}": bytes(chance.choices(b"abc -\n", [9, 1, 1, 2, 60, n % 4], k=chance.randrange(400)))
        for n in range(200)
    }
    store(node, **values)
    for pattern in ("ab", "^a", "a$", "^$", r"\bb\b", "b.*c", "^-+a"):
        found = await search(node, pattern, "only=values")
        for key, value in values.items():
            lines = enumerate(value.decode().removesuffix("\n").split("\n"), 1)
            expected = [number for number, line in lines if re.search(pattern, line)]
            item = found.get(f"shop/{key}", {"Lines": [], "IsComplete": True})
            numbers = [line["Number"] for line in item["Lines"]]
            assert numbers == expected if item["IsComplete"] else set(numbers) <= set(expected)
            assert item["IsComplete"] or pattern[-2] in "*+"


async def test_steps_keys_and_pages_have_limited_cost(start, monkeypatch):
    costs = []

    def find(pattern, _text, start, end):
        costs.append(pattern.size * (end - start))

    monkeypatch.setattr(LinePattern, "find", find)
    node = await start()
    store(node, a=b"a" * 500_000, b=b"a" * 500_000, c=b"a")
    found = await pages(node, "[ab]*a.{500}c")
    assert [[item["IsComplete"] for item in page] for page in found] == [[False], [False], []]
    assert max(costs) <= MATCH_COST.maximum
    assert sum(costs) <= 2 * (key_search.KEY_COST + 2 * MATCH_COST.maximum)


async def test_large_value_is_searched_completely_for_a_simple_pattern(start):
    node = await start()
    store(node, a=b"x" * 500_000 + b"db-1.internal", b=b"x" * 500_000, c=b"db-1.internal\n" * 101)
    found = await search(node, r"db-\d\.internal", "ignore_case")
    assert {key: (len(item["Lines"]), item["IsComplete"]) for key, item in found.items()} == {
        "shop/a": (1, True),
        "shop/c": (100, False),
    }


async def test_hidden_keys_are_neither_searched_nor_named(start, monkeypatch):
    monkeypatch.setattr(key_search, "PAGE_COST", 1)
    node = await start(
        acl_enabled=True, acl_default_policy="deny", acl_initial_management=MANAGEMENT
    )
    client = AclClient(node)
    secret = (await client.token('key_prefix "shop/b" { policy = "read" }'))["SecretID"]
    store(node, a=b"x", b1=b"-", b2=b"x", c=b"x")
    first = await client.request("GET", "/search/?pattern=x", secret=secret)
    assert (first.json, first.headers["x-kvnode-next-after"]) == ([], "shop/b1")
    last = await client.request("GET", "/search/?pattern=x&after=shop/b1", secret=secret)
    assert [item["Key"] for item in last.json] == ["shop/b2"]
    assert "x-kvnode-next-after" not in last.headers
    assert (await client.request("GET", "/search/shop/a?pattern=x", secret=secret)).status == 403
