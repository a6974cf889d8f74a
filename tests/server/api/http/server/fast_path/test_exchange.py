"""A plain request is counted, served and completed, even after a disconnect."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import request, talk
from tests.support.server import HttpNode, Start
from tests.support.waiting import until


async def test_read_that_need_not_wait_is_served_synchronously(
    node: HttpNode,
) -> None:
    await talk(node, request("PUT", "/v1/kv/a", b"1"))
    responses = await talk(node, request("GET", "/v1/kv/a?raw&stale") * 3, 3)
    assert [response.body for response in responses] == [b"1"] * 3
    assert node.replica.reads == []


async def test_disconnect_does_not_cancel_a_write(node: HttpNode) -> None:
    node.replica.held = []
    _, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1"))
    await until(lambda: node.replica.commands)
    writer.transport.abort()
    await asyncio.sleep(0.02)
    node.replica.release()
    await until(lambda: node.replica.store.count() == 1)
    assert (node.server.admission_control.requests, node.server.admission_control.body_bytes) == (
        0,
        0,
    )
    await until(lambda: not node.server.admission_control.connections)


@pytest.mark.parametrize("fast_path", [True, False])
async def test_requests_above_the_limit_get_an_error(start: Start, fast_path: bool) -> None:
    node = await start(requests_max=1, fast_path=fast_path)
    node.replica.held = []
    _, first = await node.connect()
    first.write(request("PUT", "/v1/kv/a", b"1"))
    await until(lambda: node.replica.commands)
    for path, status in (("/v1/kv/b", 500), ("/kv/b", 429)):
        response = (await talk(node, request("PUT", path, b"2")))[0]
        assert response.status == status
        assert "nothing was stored" in response.text
    node.replica.release()
    assert len(node.replica.commands) == 1
    first.close()
