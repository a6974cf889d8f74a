"""Requests create no reference cycles, so their objects are freed immediately.

A node rarely runs a full garbage collection, so a cycle that survives for a while stays in memory for a
long time. In compiled modules, every nested ``def`` creates a cycle; ``test_compiled.py`` runs these
tests on them.
"""

import asyncio
import gc
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.server.api.http.server.raw_http import request, talk
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

TOKEN = "11111111-1111-4111-8111-111111111111"
SHOWN = b"X-Consul-Token: %b\r\n" % TOKEN.encode()
RULES = {"acl_enabled": True, "acl_default_policy": "deny", "acl_initial_management": TOKEN}
BODIES = {
    "/v1/kv/a": "value",
    "/v1/kv/a?cas=x": "refused",
    "/v1/txn": [{"KV": {"Verb": "set", "Key": "b"}}],
    "/v1/txn?stale": [{"KV": {"Verb": "get-tree", "Key": ""}}],
    "/v1/catalog/register": {"Node": "n", "Address": "10.0.0.1"},
    "/v1/session/create": {},
    f"/v1/session/renew/{TOKEN}": "",
    "/v1/event/fire/e": "",
    "/v1/acl/token": {},
    "/v1/acl/policy": {"Name": "p"},
    "/v1/acl/role": {"Name": "r"},
}
LISTS = ["/v1/kv/a", "/v1/kv/?recurse", "/v1/catalog/nodes", "/v1/session/list"]


@contextmanager
def no_cycles() -> Iterator[None]:
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        found = Counter(
            getattr(each, "__qualname__", type(each).__name__)
            for each in gc.garbage
            if str(getattr(each, "__module__", "")).startswith("kvnode.")
        )
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not found


@pytest.fixture(params=[{}, RULES, {"fast_path": False}], ids=["lean", "rules", "full"])
async def node(start: Start, request: pytest.FixtureRequest) -> HttpNode:
    return await start(**request.param)


async def test_reads_writes_and_errors_create_no_cycles(node: HttpNode) -> None:
    paths = [*LISTS, "/v1/kv/none", "/v1/health/service/s", "/v1/event/list", "/nothing"]
    paths += ["/v1/agent/services", "/v1/agent/service/s"]
    requests = [("PUT", path, json.dumps(body).encode()) for path, body in BODIES.items()]
    requests += [("GET", path, None) for path in paths]
    with no_cycles():
        for method, path, body in requests:
            for shown in (SHOWN, b""):
                await talk(node, request(method, path, body, shown))
        await until(lambda: not node.server.admission_control.connections)


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.parametrize("waits_for_majority", [True, False])
@pytest.mark.usefixtures("short_linger")
async def test_blocking_queries_create_no_cycles(
    node: HttpNode, path: str, waits_for_majority: bool
) -> None:
    wait = "1ms" if waits_for_majority else "1m"
    target = f"{path}{'&' if '?' in path else '?'}index=1000&wait={wait}"
    with no_cycles():
        reader, writer = await node.connect()
        writer.write(request("GET", target, extra=SHOWN))
        await (
            read_response(reader)
            if waits_for_majority
            else until(lambda: node.server.admission_control.parked)
        )
        writer.close()
        await until(
            lambda: (
                not node.server.admission_control.connections
                and not node.server.admission_control.parked
            )
        )


@pytest.mark.usefixtures("short_linger")
async def test_change_feed_creates_no_cycles(node: HttpNode) -> None:
    with no_cycles():
        reader, writer = await node.connect()
        writer.write(request("GET", "/v1/watch/", extra=SHOWN))
        for number in range(3):
            await until(lambda: node.replica.watches.count)
            await talk(node, request("PUT", f"/v1/kv/{number}", b"", SHOWN))
            await asyncio.wait_for(reader.readuntil(b"event: set"), 10)
        writer.close()
        await until(
            lambda: not node.server.admission_control.connections and not node.replica.watches.count
        )


async def test_lock_queue_creates_no_cycles(node: HttpNode) -> None:
    node.token = TOKEN
    sessions = [(await node.request_json("PUT", "/v1/session/create"))["ID"] for _ in range(2)]
    with no_cycles():
        for session in sessions:
            await node.request_json("PUT", f"/v1/kv/lock?acquire={session}&queue=1ms")
        await node.request_json("GET", "/v1/session/locks?waiters")
        await node.request_json("GET", "/v1/session/locks?held")
        await node.request_json("GET", "/v1/health/changes")
        await node.request_json("GET", "/v1/changes")
        await node.request_json("GET", "/v1/session/creators")
        for session in sessions:
            await node.request_json("PUT", f"/v1/session/destroy/{session}")
        await until(lambda: not node.replica.lock_turns.queues.place_count)
