"""Request boundaries and size limits hold however the bytes arrive."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import HOST, STATUS, request, talk, until_closed
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until


async def test_request_line_inside_headers_or_a_body_is_not_executed(node: HttpNode) -> None:
    inner = request("PUT", "/v1/kv/a", b"1")
    for before in (request("PUT", "/v1/event/fire/e", inner)[: -len(inner)], STATUS[:-2] + b"X: "):
        reader, writer = await node.connect()
        writer.write(STATUS)
        await read_response(reader)
        for piece in (before, inner):
            writer.write(piece)
            for _ in range(10):
                await asyncio.sleep(0)
        await read_response(reader)
        writer.close()
    assert (await talk(node, request("GET", "/kv/a")))[0].status == 404


@pytest.mark.parametrize(
    "message",
    [
        request("PUT", "/v1/kv/a?flags=3", b"hello\r\n\r\nGET / HTTP/1.1\r\n\r\n"),
        request("POST", "/kv/a", b"x" * 40),
        request("DELETE", "/v1/kv/a"),
        request("GET", "/v1/kv/a?raw"),
        request("PUT", "/v1/kv/a", b""),
    ],
)
async def test_a_request_may_arrive_split_at_every_byte(node: HttpNode, message: bytes) -> None:
    await talk(node, request("PUT", "/v1/kv/a", b"old"))
    whole = (await talk(node, message))[0]
    fast = node.server.recorder.fast
    for at in range(1, len(message)):
        reader, writer = await node.connect()
        writer.write(message[:at])
        await asyncio.sleep(0)
        writer.write(message[at:])
        response = await read_response(reader)
        assert (response.status, len(response.body) > 0) == (whole.status, len(whole.body) > 0)
        writer.close()
    assert node.server.recorder.fast == fast + len(message) - 1


async def test_a_request_may_arrive_byte_by_byte(node: HttpNode) -> None:
    reader, writer = await node.connect()
    message = request("PUT", "/v1/kv/a", b"hello") + request("GET", "/v1/kv/a?raw")
    for i in range(len(message)):
        writer.write(message[i : i + 1])
        await writer.drain()
        await asyncio.sleep(0)
    assert (await read_response(reader)).body == b"true"
    assert (await read_response(reader)).body == b"hello"
    writer.close()


@pytest.mark.parametrize(
    "data",
    [
        b"PUT /v1/kv/a HTTP/1.1\r\nContent-Length: 1\r\n\r\nx",
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\nx",
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxy",
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\nab\r\n0\r\n\r\n",
        b"PUT /v1/kv/a HTTP/9.9\r\nHost: x\r\nContent-Length: 1\r\n\r\nx",
        b"PUT /v1/kv/a\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n",
        b"nonsense\r\n\r\n",
    ],
)
async def test_a_malformed_request_stores_nothing(node: HttpNode, data: bytes) -> None:
    reader, writer = await node.connect()
    writer.write(data)
    writer.write_eof()
    raw = await until_closed(reader)
    assert raw.startswith(b"HTTP/1.1 400")
    writer.close()
    assert node.replica.commands == []


async def test_content_length_with_chunked_encoding_is_rejected(node: HttpNode) -> None:
    """This combination is the classic request-smuggling vector (RFC 9112 §6.1)."""
    data = (
        b"PUT /v1/kv/a HTTP/1.1\r\n"
        + HOST
        + b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"0\r\n\r\nGET /v1/kv/smuggled HTTP/1.1\r\n" + HOST + b"\r\n"
    )
    reader, writer = await node.connect()
    writer.write(data)
    assert (await read_response(reader)).status == 400
    writer.close()
    assert node.replica.commands == []


async def test_a_body_longer_than_announced_is_not_part_of_the_value(node: HttpNode) -> None:
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"12")[:-1] + b"2" + b"EXTRA\r\n\r\n")
    assert (await read_response(reader)).body == b"true"
    assert (await read_response(reader)).status == 400
    writer.close()
    assert node.replica.store.get(b"a").value == b"12"  # type: ignore[union-attr]


async def test_a_body_shorter_than_announced_stores_nothing(node: HttpNode) -> None:
    for extra in (b"", b"Expect: x\r\n"):
        _, writer = await node.connect()
        writer.write(request("PUT", "/v1/kv/a", b"123456", extra)[:-1])
        await until(lambda: node.server.admission_control.body_bytes > 0)
        writer.close()
        await writer.wait_closed()
        await until(lambda: node.server.admission_control.body_bytes == 0)
        assert node.replica.commands == []


async def test_long_url_is_414_and_long_headers_are_431(start: Start) -> None:
    node = await start(url_bytes_max=1000, header_bytes_max=2000)
    url = request("GET", "/v1/kv/" + "a" * 1000)
    head = request("GET", "/v1/kv/a", extra=b"X: " + b"y" * 2000 + b"\r\n")
    for data, status in ((url, 414), (head, 431), (url[:1001], 414), (head[:-4], 431)):
        reader, writer = await node.connect()
        writer.write(data)
        response = await read_response(reader)
        assert (response.status, response.headers["connection"]) == (status, "close")
        assert await until_closed(reader) == b""
        writer.close()


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("cut", [0, 2500, 3000, 3001, 3002, 4000, -1])
async def test_the_request_line_and_the_header_lines_each_have_their_own_limit(
    start: Start, cut: int, fast_path: bool
) -> None:
    """This holds on both servers, and wherever the bytes are split."""
    node = await start(url_bytes_max=3000, header_bytes_max=2000, fast_path=fast_path)
    line = b"GET /v1/kv/a?x=".ljust(2991, b"x") + b" HTTP/1.1"
    data = line + b"\r\nHost: x\r\nX: ".ljust(2000, b"y") + b"\r\n\r\n"
    reader, writer = await node.connect()
    writer.write(data[:cut])
    await talk(node, request("GET", "/health/live"))  # ensures that the first part has been read
    writer.write(data[cut:])
    assert (await read_response(reader)).status == 404
