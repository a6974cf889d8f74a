"""Tests of the user event routes, ``/v1/event``."""

import asyncio
import uuid
from base64 import b64decode
from typing import Any

import pytest

from kvnode.errors import NoLeader
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Node as RegisteredNode
from kvnode.server.core.store.encoding.catalog import Service
from kvnode.server.replication.replica.facade import Consistency, ReadView
from tests.support.http.wire import Response, Wire
from tests.support.server import HttpNode, Start
from tests.support.store import memory
from tests.support.waiting import until
from tests.support.work import ROWS, ROWS_MAX, Counted, measure

LIST = "/v1/event/list"


async def fire(node: HttpNode, name: str, payload: bytes = b"", query: str = "") -> dict[str, Any]:
    response = await node.request("PUT", f"/v1/event/fire/{name}{query}", payload)
    assert response.status == 200, response.text
    found: dict[str, Any] = response.json
    return found


async def names(node: HttpNode, query: str = "") -> list[str]:
    return [event["Name"] for event in (await node.request("GET", LIST + query)).json]


async def test_fired_event_is_listed(node: HttpNode) -> None:
    fired = await fire(node, "deploy", b"\xffhello")
    assert list(fired) == [
        "ID", "Name", "Payload", "NodeFilter", "ServiceFilter", "TagFilter", "Version", "LTime",
    ]  # fmt: skip
    assert uuid.UUID(fired["ID"])
    assert (fired["Name"], fired["Version"], fired["LTime"]) == ("deploy", 1, 0)
    assert b64decode(fired["Payload"]) == b"\xffhello"
    response = await node.request("GET", LIST)
    assert response.json == [fired | {"LTime": response.json[0]["LTime"]}]
    assert response.json[0]["LTime"] > 0


async def test_an_empty_payload_is_null(node: HttpNode) -> None:
    assert (await fire(node, "deploy"))["Payload"] is None


async def test_list_is_filtered_by_name(node: HttpNode) -> None:
    for name in ("a", "b", "a"):
        await fire(node, name)
    assert await names(node) == ["a", "b", "a"]
    assert await names(node, "?name=a") == ["a", "a"]
    assert await names(node, "?name=none") == []


async def test_index_is_derived_from_the_last_event_id(node: HttpNode) -> None:
    """Consul's watchers use this number to find the last event that they saw."""
    empty = await node.request("GET", LIST)
    assert (empty.status, empty.body, empty.index) == (200, b"[]", 1)
    digits = (await fire(node, "deploy"))["ID"].replace("-", "")
    response = await node.request("GET", LIST)
    assert response.index == int(digits[:16], 16) ^ int(digits[16:], 16)
    assert response.headers["x-consul-knownleader"] == "true"


@pytest.mark.parametrize(
    ("query", "listed"),
    [
        ("?service=^web$&tag=^v[12]$", True),
        ("?service=^web$&tag=v3", False),
        ("?node=kvnode-0", True),
        ("?node=^kv.*-[0-9]$", True),
        ("?node=other", False),
        ("?service=consul", True),
        ("?service=db", False),
        ("?service=consul&tag=leader", False),
        ("?node=kvnode&service=consul", True),
    ],
)
async def test_event_is_listed_only_on_nodes_that_match_its_filters(
    node: HttpNode, query: str, listed: bool
) -> None:
    for service, tags in (("consul", ()), ("web", ("v2", "blue"))):
        replica = node.replica
        command = Register(
            "kvnode-0",
            RegisteredNode("", "kvnode-0", "10.0.0.1"),
            Service("kvnode-0", service, service, tags),
        )
        replica.apply(command)
    await fire(node, "deploy", b"", query)
    assert (await names(node) == ["deploy"]) is listed


async def test_filters_of_a_list_are_ignored_as_in_consul(node: HttpNode) -> None:
    """py-consul sends them and expects the same events."""
    await fire(node, "deploy")
    assert await names(node, "?service=web&node=other&dc=x") == ["deploy"]
    assert await names(node, "?tag=x&node=[") == ["deploy"]


@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("/v1/event/fire/", 400, "Missing name"),
        ("/v1/event/fire/d?node=%5B", 500,
         "Invalid node filter: error parsing regexp: missing closing ]: `[`"),
        ("/v1/event/fire/d?service=a**", 500, "Invalid service filter: error parsing regexp: "),
        ("/v1/event/fire/d?tag=x", 500, "Cannot provide tag filter without service filter"),
        ("/v1/event/fire/d?dc=other", 500, "No path to datacenter"),
        ("/v1/event/fire/d?ns=other", 400, "Bad request: Invalid query parameter"),
    ],
)  # fmt: skip
async def test_invalid_event_is_not_fired(
    node: HttpNode, path: str, status: int, text: str
) -> None:
    response = await node.request("PUT", path)
    assert response.status == status
    assert response.text.startswith(text)
    assert node.replica.commands == []


async def test_size_limit_error_names_its_setting(start: Start) -> None:
    node = await start(event_bytes_max=20)
    assert (await node.request("PUT", "/v1/event/fire/abcde", b"x" * 15)).status == 200
    response = await node.request("PUT", "/v1/event/fire/abcde", b"x" * 16)
    assert response.status == 500
    assert "exceeds configured limit of 20 bytes" in response.text
    assert "event_bytes_max" in response.text


async def test_pathological_pattern_is_matched_quickly(node: HttpNode) -> None:
    """Python's backtracking matcher would take exponential time on this pattern."""
    await fire(node, "deploy", b"", "?node=" + "(k*)*" * 8 + "!")
    async with asyncio.timeout(2):
        assert await names(node) == []


async def test_only_stale_list_works_without_a_leader(node: HttpNode) -> None:
    node.replica.write_error = node.replica.read_error = NoLeader("No cluster leader")
    response = await node.request("PUT", "/v1/event/fire/d")
    assert (response.status, response.text) == (500, "No cluster leader")
    assert (await node.request("GET", LIST)).status == 500
    assert (await node.request("GET", f"{LIST}?stale")).status == 200


async def test_list_honors_max_stale(node: HttpNode) -> None:
    node.replica.stale_view = ReadView(True, 6000)
    response = await node.request("GET", f"{LIST}?max_stale=10s")
    assert response.headers["x-consul-lastcontact"] == "6000"
    response = await node.request("GET", f"{LIST}?max_stale=5s")
    assert response.headers["x-consul-effective-consistency"] == "leader"
    assert node.replica.reads[-2:] == [Consistency.STALE, Consistency.DEFAULT]


# -- blocking


async def parked(node: HttpNode, query: str) -> tuple[Wire, asyncio.Task[Response]]:
    """Start a blocking query on a second connection and wait until it blocks."""
    wire = Wire(node.wire.host, node.wire.port)
    task = asyncio.create_task(wire("GET", f"{LIST}?{query}"))
    await until(lambda: node.server.admission_control.parked == 1)
    return wire, task


async def test_blocking_list_wakes_on_a_new_event(node: HttpNode) -> None:
    await fire(node, "a")
    index = (await node.request("GET", LIST)).index
    wire, waiting = await parked(node, f"index={index}&wait=10s")
    await node.request("PUT", "/v1/kv/unrelated", b"1")
    await asyncio.sleep(0.05)
    assert not waiting.done()
    await fire(node, "b")
    response = await asyncio.wait_for(waiting, 5)
    assert [event["Name"] for event in response.json] == ["a", "b"]
    assert response.index != index
    assert node.server.admission_control.parked == 0
    await wire.close()


async def test_blocking_list_ignores_events_for_other_names_or_nodes(node: HttpNode) -> None:
    await fire(node, "a")
    index = (await node.request("GET", f"{LIST}?name=a")).index
    wire, waiting = await parked(node, f"name=a&index={index}&wait=10s")
    await fire(node, "b")
    await fire(node, "a", b"", "?node=other")
    await asyncio.sleep(0.05)
    assert not waiting.done()
    assert node.server.admission_control.parked == 1
    await fire(node, "a")
    assert [event["Name"] for event in (await asyncio.wait_for(waiting, 5)).json] == ["a", "a"]
    assert node.server.admission_control.parked == node.server.admission_control.requests == 0
    await wire.close()


async def test_blocking_list_with_a_different_index_returns_immediately(node: HttpNode) -> None:
    """The client's index need not be smaller, because event indexes are not monotonic."""
    await fire(node, "a")
    async with asyncio.timeout(2):
        response = await node.request("GET", f"{LIST}?index={2**64 - 1}&wait=10s")
    assert [event["Name"] for event in response.json] == ["a"]


async def test_blocking_list_returns_the_current_events_on_timeout(node: HttpNode) -> None:
    response = await node.request("GET", f"{LIST}?index=1&wait=20ms")
    assert (response.status, response.body, response.index) == (200, b"[]", 1)


async def test_irrelevant_events_do_not_extend_the_timeout(node: HttpNode) -> None:
    wire, waiting = await parked(node, "name=a&index=1&wait=500ms")
    async with asyncio.timeout(10):
        while not waiting.done():
            await fire(node, "b")
            await asyncio.sleep(0.05)
    assert (await waiting).json == []
    await wire.close()


@pytest.mark.usefixtures("short_linger")
async def test_disconnect_cancels_a_blocking_list(node: HttpNode) -> None:
    wire, waiting = await parked(node, "index=1&wait=60s")
    waiting.cancel()
    await wire.close()
    await until(lambda: node.server.admission_control.parked == 0)
    assert node.replica.event_watches.count == 0


async def test_service_filters_are_evaluated_over_several_loop_iterations(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds for a blocking query, which must still wait for a new event."""
    monkeypatch.setattr("kvnode.server.api.http.routes.services.events.INLINE_STEPS_MAX", 20)
    node = await start(list_budget_s=0.0)
    replica = node.replica
    for number in range(ROWS):
        command = Register("kvnode-0", service=Service("kvnode-0", f"s{number}", f"web{number}"))
        replica.apply(command)
    await fire(node, "a", b"", "?service=^web99$")
    await fire(node, "b", b"", "?service=db")
    counted = Counted()
    for kind in (memory.MemoryEngine, memory.MemorySnapshot):
        counted.watch(kind, monkeypatch)
    response = await measure(counted, lambda: node.request("GET", f"{LIST}?index=1&wait=10s"))
    assert [event["Name"] for event in response.json] == ["a"]
    assert counted.most <= ROWS_MAX < counted.all
    wire, waiting = await parked(node, f"index={response.index}&wait=10s")
    await fire(node, "c", b"", "?service=^web7$")
    assert [event["Name"] for event in (await waiting).json] == ["a", "c"]
    await wire.close()
