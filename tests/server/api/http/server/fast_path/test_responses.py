"""Responses are written in request order, with backpressure."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import request, talk, until_closed
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until


async def test_pipelined_requests_are_answered_in_order(node: HttpNode) -> None:
    data = b""
    for i in range(50):
        data += request("PUT", f"/v1/kv/k{i}", b"%d" % i) + request("GET", f"/v1/kv/k{i}?raw")
    responses = await talk(node, data, 100)
    assert [response.body for response in responses[::2]] == [b"true"] * 50
    assert [response.body for response in responses[1::2]] == [b"%d" % i for i in range(50)]


async def test_pipelined_reads_run_concurrently_and_respond_in_order(node: HttpNode) -> None:
    await talk(node, request("PUT", "/v1/kv/a", b"1") + request("PUT", "/v1/kv/b", b"2"), 2)
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/kv/a?raw") + request("GET", "/v1/kv/b?raw"))
    await until(lambda: len(node.replica.held or ()) == 2)
    first, second = node.replica.held
    second()
    await asyncio.sleep(0.01)
    first()
    node.replica.held = None
    assert (await read_response(reader)).body == b"1"
    assert (await read_response(reader)).body == b"2"
    writer.close()


async def test_connection_close_is_honoured(node: HttpNode) -> None:
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/kv/a", extra=b"Connection: close\r\n"))
    response = await read_response(reader)
    assert (response.status, response.headers["connection"]) == (404, "close")
    assert await until_closed(reader) == b""
    writer.close()


@pytest.mark.parametrize("fast_path", [True, False])
async def test_http_1_0_connection_stays_open_only_on_request(
    start: Start, fast_path: bool
) -> None:
    node = await start(fast_path=fast_path)
    reader, writer = await node.connect()
    writer.write(b"PUT /kv/a HTTP/1.0\r\nConnection: Keep-Alive\r\nContent-Length: 1\r\n\r\nv")
    assert (await read_response(reader)).headers["connection"] == "keep-alive"
    writer.write(b"GET /v1/kv/a?raw HTTP/1.0\r\n\r\n")
    response = await until_closed(reader)
    assert response.startswith(b"HTTP/1.0 200 OK\r\n")
    assert response.endswith(b"\r\n\r\nv")
    assert b"Connection:" not in response
    assert node.server.recorder.fast == 2 * fast_path
    writer.close()


async def test_client_that_does_not_read_is_disconnected(start: Start) -> None:
    node = await start(write_timeout_s=0.2)
    value = b"x" * 500_000
    await talk(node, request("PUT", "/v1/kv/a", value))
    reader, writer = await node.connect()
    writer.transport.pause_reading()  # type: ignore[attr-defined]
    writer.write(request("GET", "/v1/kv/a?raw") * 100)
    await until(lambda: not node.server.admission_control.connections)
    assert len(node.replica.reads) < 100, "the server kept starting requests for a stalled client"
    writer.close()
    del reader
