"""Equal responses are built once per change of the rows that they depend on (RC-67)."""

import asyncio
import json
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from kvnode.server.api.http.listing.catalog_lists import CatalogList
from kvnode.server.api.http.listing.json_stream import Document
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.catalog import Node, Service
from kvnode.server.core.store.encoding.records import RELEASE
from tests.support import server
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import read_response
from tests.support.server import Start
from tests.support.waiting import until

WATCHERS = 200


def registration(number: int) -> Command:
    node = Node("", "n1", "10.0.0.1")
    return Register("n1", node, Service("n1", "web-1", "web", port=number))


def session(number: int) -> Command:
    return SessionCreate(f"{number:08d}-" + "0" * 27, "", "n1", 0, RELEASE, "", 0, (), ())


async def write(node: server.HttpNode, command: Command) -> int:
    future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    node.replica.write(command, lambda result, _error: future.set_result(result.index))
    return await future


async def write_keys(node: server.HttpNode) -> None:
    for number in count():
        node.replica.write(KvSet(b"k", b"%d" % number), lambda *_: None)
        await asyncio.sleep(0)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("/v1/health/service/web", registration),
        ("/v1/catalog/services", registration),
        ("/v1/session/list", session),
    ],
)
async def test_response_is_built_once_per_change_for_all_watchers(
    start: Start, monkeypatch: pytest.MonkeyPatch, path: str, change: Callable[[int], Command]
) -> None:
    """Unrelated key writes between the responses must not invalidate the cache."""
    node = await start(list_budget_s=0.0)  # one watcher per iteration
    built: list[object] = []
    for kind in (Document, CatalogList):

        def counted(query: object, *args: Any, begin: Any = kind.begin) -> Any:
            built.append(query)
            return begin(query, *args)

        monkeypatch.setattr(kind, "begin", counted)
    index = await write(node, change(1))
    streams = [await node.connect() for _ in range(WATCHERS)]
    writing = asyncio.create_task(write_keys(node))
    for number in range(2, 5):
        request = f"GET {path}?index={index}&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n".encode()
        for _, writer in streams:
            writer.write(request)
        await until(lambda: node.server.admission_control.parked >= WATCHERS)
        built.clear()
        before = node.replica.store.applied_index
        index = await write(node, change(number))
        responses = [await read_response(reader) for reader, _ in streams]
        assert {response.index for response in responses} == {index}
        assert len({response.body for response in responses}) == 1
        assert json.loads(responses[0].body)
        assert node.replica.store.applied_index > before + WATCHERS / 2, "keys were written"
        assert len(built) == 1
    writing.cancel()


@pytest.mark.parametrize("path", ["/v1/health/service/web?stale", "/v1/catalog/services?stale"])
async def test_cached_response_follows_the_token_its_policy_and_the_catalog(
    start: Start, path: str
) -> None:
    client = AclClient(
        await start(acl_enabled=True, acl_default_policy="deny", acl_initial_management=MANAGEMENT)
    )
    await write(client.node, registration(1))
    reader = await client.token('service "web" { policy = "read" } node "n1" { policy = "read" }')
    other = await client.token('node "n1" { policy = "read" }')

    async def sees_service(token: dict[str, Any]) -> bool:
        response = await client.request("GET", path, secret=token["SecretID"])
        assert response.status == 200
        return "web" in response.text

    assert [await sees_service(token) for token in (reader, other) * 2] == [True, False] * 2
    for token, source in ((reader, other), (other, reader)):
        body = json.dumps({"Policies": source["Policies"]})
        assert (
            await client.request("PUT", f"/v1/acl/token/{token['AccessorID']}", body)
        ).status == 200
    assert [await sees_service(token) for token in (reader, other)] == [False, True]
    assert (await client.request("PUT", "/v1/catalog/deregister", b'{"Node": "n1"}')).status == 200
    assert not await sees_service(other)
