"""Tests of ``?history`` and ``?as_of`` on both HTTP servers."""

import base64
from typing import Any

import pytest

from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from tests.support.server import HttpNode, Start


@pytest.fixture(params=[True, False], ids=["lean", "aiohttp"])
async def node(start: Start, request: pytest.FixtureRequest) -> HttpNode:
    return await start(fast_path=request.param)


def values(document: Any) -> list[tuple[int, str | None, bytes | None]]:
    return [
        (item["Index"], item["By"], item["Entry"] and base64.b64decode(item["Entry"]["Value"]))
        for item in document
    ]


async def test_history_lists_the_newest_revision_first(node: HttpNode) -> None:
    last = node.replica.apply(
        KvSet(b"a", b"1"), KvSet(b"a", b"2", 5), KvSet(b"b", b""), KvDelete(b"a")
    )
    response = await node.request("GET", "/v1/kv/a?history")
    assert response.status == 200
    assert values(response.json) == [
        (last, "delete", None),
        (last - 2, "put", b"2"),
        (last - 3, "put", b"1"),
    ]
    assert response.json[1]["Entry"] == {
        "LockIndex": 0, "Key": "a", "Flags": 5, "Value": "Mg==",
        "CreateIndex": last - 3, "ModifyIndex": last - 2,
    }  # fmt: skip
    assert response.headers["x-kvnode-oldest-index"] == "0"
    assert "x-kvnode-more" not in response.headers


async def test_history_is_limited_and_reports_more(node: HttpNode) -> None:
    node.replica.apply(*[KvSet(b"a", b"%d" % number) for number in range(30)])
    assert len((await node.request("GET", "/v1/kv/a?history")).json) == 20
    response = await node.request("GET", "/v1/kv/a?history&limit=2")
    assert [value for _, _, value in values(response.json)] == [b"29", b"28"]
    assert response.headers["x-kvnode-more"] == "true"
    assert len((await node.request("GET", "/v1/kv/a?history&limit=1000")).json) == 30


async def test_revision_older_than_the_history_has_no_cause(node: HttpNode) -> None:
    last = node.replica.apply(KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    node.replica.apply(TrimHistory(last - 1))
    response = await node.request("GET", "/v1/kv/a?history")
    assert values(response.json) == [(last, "put", b"2"), (last - 1, None, b"1")]
    assert response.headers["x-kvnode-oldest-index"] == str(last - 1)


async def test_history_of_an_unknown_key_is_404(node: HttpNode) -> None:
    node.replica.apply(KvSet(b"a", b"1"))
    response = await node.request("GET", "/v1/kv/b?history")
    assert (response.status, response.body) == (404, b"")


async def test_as_of_returns_the_earlier_value(node: HttpNode) -> None:
    last = node.replica.apply(
        KvSet(b"a", b"1"), KvSet(b"a", b"2"), KvDelete(b"a"), KvSet(b"a", b"4")
    )
    for back, value in ((0, b"4"), (2, b"2"), (3, b"1")):
        response = await node.request("GET", f"/v1/kv/a?as_of={last - back}")
        assert base64.b64decode(response.json[0]["Value"]) == value
        assert response.index == response.json[0]["ModifyIndex"]
        raw = await node.request("GET", f"/kv/a?as_of={last - back}")
        assert raw.body == value
        assert (await node.request("GET", f"/v1/kv/a?raw&as_of={last - back}")).body == value
    for back in (1, 4):
        assert (await node.request("GET", f"/v1/kv/a?as_of={last - back}")).status == 404


@pytest.mark.parametrize("path", ["/v1/kv/a", "/kv/a"])
async def test_index_outside_the_history_is_410(node: HttpNode, path: str) -> None:
    last = node.replica.apply(KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    node.replica.apply(TrimHistory(last))
    response = await node.request("GET", f"{path}?as_of={last - 1}")
    assert (response.status, response.text.strip()) == (
        410, f"index {last - 1} is compacted: the history begins at {last}"
    )  # fmt: skip
    assert (await node.request("GET", f"{path}?as_of=99999")).status == 410


@pytest.mark.parametrize(
    "query",
    [
        "history&as_of=1", "history&keys", "as_of=1&recurse&index=1", "as_of=", "as_of=-1", "as_of=x",
        "history&limit=0", "history&limit=1001", "history&limit=x", "history&index=5",
        "as_of=18446744073709551616",
    ],
)  # fmt: skip
async def test_invalid_parameters_are_rejected(node: HttpNode, query: str) -> None:
    node.replica.apply(KvSet(b"a", b"1"))
    for path in ("/v1/kv/a", "/kv/a"):
        assert (await node.request("GET", f"{path}?{query}")).status == 400


async def test_history_requires_a_key(node: HttpNode) -> None:
    assert (await node.request("GET", "/v1/kv/?history")).status == 400


async def test_plain_route_returns_the_same_history(node: HttpNode) -> None:
    node.replica.apply(KvSet(b"a", b"1"))
    own, consul = [await node.request("GET", f"{path}?history") for path in ("/kv/a", "/v1/kv/a")]
    assert own.json == consul.json
    pretty = await node.request("GET", "/v1/kv/a?history&pretty")
    assert pretty.json == consul.json
    assert pretty.body.startswith(b"[\n    {\n")
