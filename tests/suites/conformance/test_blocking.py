"""Tests of when blocking queries wake, and when they do not."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

from tests.suites.conformance.targets import Target
from tests.support.http.wire import Kv, Response, Wire

LONG = "wait=30s"
"""A wait time that is far longer than any passing test needs."""
SHORT = "wait=300ms"


class PendingQuery:
    """A blocking query on a connection of its own."""

    def __init__(self, wire: Wire, target: str) -> None:
        self._task = asyncio.create_task(wire("GET", target))

    async def still_waits(self, kv: Kv) -> bool:
        """Whether the query still blocks after all earlier requests have been handled."""
        for _ in range(3):
            await kv.get("settle")
        return not self._task.done()

    async def response(self) -> Response:
        return await asyncio.wait_for(self._task, 10)


@pytest.fixture
async def other(node: Target) -> AsyncIterator[Wire]:
    client = Wire(node.host, node.port)
    yield client
    await client.close()


async def test_a_key_wakes_when_it_changes(kv: Kv, other: Wire) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    parked = PendingQuery(other, kv.path("a", f"index={index}&{LONG}"))
    await kv.put("b", "unrelated")
    assert await parked.still_waits(kv)
    await kv.put("a", "2")
    response = await parked.response()
    assert response.status == 200
    assert response.json[0]["Value"] == "Mg=="
    assert response.index == response.json[0]["ModifyIndex"] > index


async def test_query_with_an_old_index_returns_immediately(kv: Kv) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    response = await asyncio.wait_for(kv.get("a", f"index={index - 1}&{LONG}"), 10)
    assert response.index == index


async def test_index_zero_never_waits(kv: Kv) -> None:
    await kv.put("a", "1")
    assert (await asyncio.wait_for(kv.get("a", f"index=0&{LONG}"), 10)).status == 200


async def test_identical_write_does_not_wake_a_query(kv: Kv, other: Wire) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    parked = PendingQuery(other, kv.path("a", f"index={index}&{LONG}"))
    await kv.put("a", "1")
    assert await parked.still_waits(kv)
    await kv.put("a", "2")
    await parked.response()


async def test_timeout_returns_the_current_state(kv: Kv) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    began = time.monotonic()
    response = await kv.get("a", f"index={index}&{SHORT}")
    assert time.monotonic() - began >= 0.3
    assert response.status == 200
    assert response.index == index


async def test_future_index_blocks_until_the_timeout(kv: Kv, other: Wire) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    began = time.monotonic()
    parked = PendingQuery(other, kv.path("a", f"index={index + 10_000}&wait=300ms"))
    await kv.put("a", "2")
    response = await parked.response()
    assert time.monotonic() - began >= 0.3, "the write must not wake the query"
    assert response.index < index + 10_000


async def test_a_deleted_key_wakes_with_404_and_the_deletes_index(kv: Kv, other: Wire) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    parked = PendingQuery(other, kv.path("a", f"index={index}&{LONG}"))
    assert await parked.still_waits(kv)
    await kv.delete("a")
    response = await parked.response()
    assert response.status == 404
    assert response.index > index


async def test_missing_key_wakes_only_when_it_is_created(kv: Kv, other: Wire) -> None:
    missing = await kv.get("a")
    assert missing.status == 404
    parked = PendingQuery(other, kv.path("a", f"index={missing.index}&{LONG}"))
    assert await parked.still_waits(kv)
    await kv.put("b", "unrelated")
    assert await parked.still_waits(kv)
    await kv.put("a", "1")
    assert (await parked.response()).status == 200


@pytest.mark.parametrize("shape", ["recurse", "keys"])
async def test_a_prefix_wakes_on_any_change_under_it(kv: Kv, other: Wire, shape: str) -> None:
    await kv.put("p/a", "1")
    index = (await kv.get("p/", shape)).index
    parked = PendingQuery(other, kv.path("p/", f"{shape}&index={index}&{LONG}"))
    await kv.put("q", "unrelated")
    assert await parked.still_waits(kv)
    await kv.put("p/b", "2")
    response = await parked.response()
    assert response.status == 200
    assert len(response.json) == 2
    assert response.index > index


async def test_an_empty_prefix_result_wakes_only_for_its_prefix(kv: Kv, other: Wire) -> None:
    """Consul wakes such a query on every write, which is useless to the client."""
    empty = await kv.get("p/", "recurse")
    assert empty.status == 404
    parked = PendingQuery(other, kv.path("p/", f"recurse&index={empty.index}&{LONG}"))
    assert await parked.still_waits(kv)
    await kv.put("q", "unrelated")
    assert await parked.still_waits(kv)
    await kv.put("p/a", "1")
    assert (await parked.response()).status == 200


async def test_deleting_the_tree_wakes_the_key_and_the_prefix(
    kv: Kv, other: Wire, node: Target
) -> None:
    await kv.put("p/a", "1")
    index = (await kv.get("p/", "recurse")).index
    third = Wire(node.host, node.port)
    prefix = PendingQuery(other, kv.path("p/", f"recurse&index={index}&{LONG}"))
    key = PendingQuery(third, kv.path("p/a", f"index={index}&{LONG}"))
    assert await prefix.still_waits(kv)
    await kv.delete("p/", "recurse")
    for response in (await prefix.response(), await key.response()):
        assert response.status == 404
        assert response.index > index
    await third.close()


@pytest.mark.parametrize("mode", ["stale", "consistent"])
async def test_every_consistency_mode_supports_blocking(kv: Kv, other: Wire, mode: str) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    parked = PendingQuery(other, kv.path("a", f"{mode}&index={index}&{LONG}"))
    assert await parked.still_waits(kv)
    await kv.put("a", "2")
    response = await parked.response()
    assert response.headers["x-consul-effective-consistency"] == mode
    assert response.json[0]["Value"] == "Mg=="


async def test_raw_read_supports_blocking(kv: Kv, other: Wire) -> None:
    await kv.put("a", "1")
    index = (await kv.get("a")).index
    parked = PendingQuery(other, kv.path("a", f"raw&index={index}&{LONG}"))
    await kv.put("a", "2")
    assert (await parked.response()).body == b"2"
