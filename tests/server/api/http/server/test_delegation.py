"""A delegated request receives exactly its own bytes, and leaves the connection usable."""

import asyncio

from kvnode.server.api.http.server.delegation import _ChunkedBody
from tests.server.api.http.server.raw_http import request, talk, until_closed
from tests.support.http.wire import read_response
from tests.support.server import HttpNode
from tests.support.waiting import until

HEAD = request("PUT", "/v1/kv/a", None, b"Transfer-Encoding: chunked\r\n")


def test_end_of_a_chunked_body_is_found_wherever_it_is_split() -> None:
    for trailer in (b"", b"X: y\r\n"):
        body = b"9\r\n\r\n0\r\n\r\n\r\n\r\n0\r\n%b\r\n" % trailer
        data = body + b"\r\n\r\nGET / HTTP/1.1\r\n\r\n"
        for at in range(len(data)):
            chunks = _ChunkedBody()
            assert chunks.measure(data[:at]) + chunks.measure(data[at:]) == len(body)
            assert chunks.is_complete


async def test_body_that_turns_out_malformed_is_rejected_immediately(node: HttpNode) -> None:
    reader, writer = await node.connect()
    writer.write(HEAD + b"1\r\nv\r\n")
    await until(lambda: node.server.admission_control.body_bytes)
    writer.write(b"zz\r\n")
    response = await read_response(reader)
    assert (response.status, "malformed" in response.text) == (400, True)
    assert await until_closed(reader) == b""
    await until(lambda: not node.server.admission_control.requests)
    assert node.replica.commands == []


async def test_unread_body_is_not_taken_for_a_request(node: HttpNode) -> None:
    inner = request("PUT", "/v1/kv/a", b"1")
    responses = await talk(node, request("PUT", "/nothing", inner) + request("GET", "/kv/a"), 2)
    assert [response.status for response in responses] == [404, 404]
    assert node.replica.commands == []


async def test_http10_connection_stays_open_only_on_request(node: HttpNode) -> None:
    reader, writer = await node.connect()
    get = b"GET /v1/status/leader HTTP/1.0\r\n%b\r\n"
    writer.write(get % b"Connection: Keep-Alive\r\n" + get % b"" * 2)
    assert (await asyncio.wait_for(reader.read(), 10)).count(b"HTTP/1.0 200 OK") == 2
