"""Byte-level tests of the fast path over real sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from tests.conformance.wire import WireResponse, read_wire_response
from tests.http.conftest import Node, Start

HOST = b"Host: x\r\n"


def request(method: str, path: str, body: bytes | None = None, extra: bytes = b"") -> bytes:
    length = b"" if body is None else b"Content-Length: %d\r\n" % len(body)
    line = f"{method} {path} HTTP/1.1\r\n".encode()
    return line + HOST + length + extra + b"\r\n" + (body or b"")


async def talk(node: Node, data: bytes, responses: int = 1) -> list[WireResponse]:
    reader, writer = await node.connect()
    writer.write(data)
    read = [await read_wire_response(reader) for _ in range(responses)]
    writer.close()
    return read


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110  # there is no event to wait for
            await asyncio.sleep(0)


async def until_closed(reader: asyncio.StreamReader) -> bytes:
    try:
        return await asyncio.wait_for(reader.read(), 5)
    except ConnectionResetError:
        return b""


STATUS = request("GET", "/v1/status/leader")
SESSION = request("PUT", "/v1/session/create", b'{"Name": "n"}')
CHUNKED = (
    request("PUT", "/v1/txn", None, b"Transfer-Encoding: chunked\r\n") + b"2\r\n[]\r\n0\r\n\r\n"
)
DELEGATED = request("GET", "/health/leader")


async def test_plain_requests_use_the_fast_path(node: Node) -> None:
    plain = [
        request("PUT", "/v1/kv/a", b"1"),
        request("GET", "/kv/a", extra=b"Connection: Upgrade\r\nUpgrade: h2c\r\n"),
        request("GET", "/v1/health/service/s?passing", extra=b"Sec-Fetch-Site: none\r\n"),
        request("PUT", "/v1/txn", b"[]"),
        SESSION,
        STATUS,
        request("GET", "/nothing"),
    ]
    responses = await talk(node, b"".join(plain), len(plain))
    assert [response.status for response in responses] == [200] * 6 + [404]
    assert node.server.recorder.fast == len(plain)


@pytest.mark.parametrize("pieces", [[DELEGATED], [DELEGATED[:30], DELEGATED[30:]], [CHUNKED]])
async def test_connection_stays_on_the_fast_path_after_a_delegated_request(
    start: Start, pieces: list[bytes]
) -> None:
    node = await start(client_connections_max=1, http_connections_max=1)
    reader, writer = await node.connect()
    for number in range(3):
        for piece in pieces:
            writer.write(piece)
            for _ in range(5):
                await asyncio.sleep(0)
        assert (await read_wire_response(reader)).status == 200
        writer.write(request("PUT", "/v1/kv/a", b"%d" % number))
        assert (await read_wire_response(reader)).body == b"true"
        assert node.server.admission_control.connections == 1
    assert node.server.recorder.fast == 3
    writer.close()
    await until(lambda: not node.server.admission_control.connections)
    assert (await talk(node, request("GET", "/kv/a")))[0].body == b"2"


async def test_request_line_inside_headers_or_a_body_is_not_executed(node: Node) -> None:
    inner = request("PUT", "/v1/kv/a", b"1")
    for before in (request("PUT", "/v1/event/fire/e", inner)[: -len(inner)], STATUS[:-2] + b"X: "):
        reader, writer = await node.connect()
        writer.write(STATUS)
        await read_wire_response(reader)
        for piece in (before, inner):
            writer.write(piece)
            for _ in range(10):
                await asyncio.sleep(0)
        await read_wire_response(reader)
        writer.close()
    assert (await talk(node, request("GET", "/kv/a")))[0].status == 404


async def test_read_that_need_not_wait_is_served_synchronously(
    node: Node,
) -> None:
    await talk(node, request("PUT", "/v1/kv/a", b"1"))
    node.replica.view_now = node.replica.view
    responses = await talk(node, request("GET", "/v1/kv/a?raw") * 3, 3)
    assert [response.body for response in responses] == [b"1"] * 3
    assert node.replica.reads == []


async def test_liveness_is_served_on_the_fast_path_even_under_overload(start: Start) -> None:
    lean, full = await start(), await start(fast_path=False)
    lean.server.admission_control.body_bytes = lean.server.admission_control.bytes_max
    ours, theirs = [(await talk(node, request("GET", "/health/live")))[0] for node in (lean, full)]
    assert (ours.status, ours.body) == (200, theirs.body)
    assert lean.server.recorder.counts == full.server.recorder.counts
    assert (lean.server.recorder.fast, lean.server.admission_control.requests) == (1, 0)


async def test_fast_path_can_be_disabled(start: Start) -> None:
    node = await start(fast_path=False)
    assert (await talk(node, request("PUT", "/v1/kv/a", b"1")))[0].body == b"true"
    assert node.server.recorder.fast == 0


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
async def test_a_request_may_arrive_split_at_every_byte(node: Node, message: bytes) -> None:
    await talk(node, request("PUT", "/v1/kv/a", b"old"))
    whole = (await talk(node, message))[0]
    fast = node.server.recorder.fast
    for at in range(1, len(message)):
        reader, writer = await node.connect()
        writer.write(message[:at])
        await asyncio.sleep(0)
        writer.write(message[at:])
        response = await read_wire_response(reader)
        assert (response.status, len(response.body) > 0) == (whole.status, len(whole.body) > 0)
        writer.close()
    assert node.server.recorder.fast == fast + len(message) - 1


async def test_a_request_may_arrive_byte_by_byte(node: Node) -> None:
    reader, writer = await node.connect()
    message = request("PUT", "/v1/kv/a", b"hello") + request("GET", "/v1/kv/a?raw")
    for i in range(len(message)):
        writer.write(message[i : i + 1])
        await writer.drain()
        await asyncio.sleep(0)
    assert (await read_wire_response(reader)).body == b"true"
    assert (await read_wire_response(reader)).body == b"hello"
    writer.close()


async def test_pipelined_requests_are_answered_in_order(node: Node) -> None:
    data = b""
    for i in range(50):
        data += request("PUT", f"/v1/kv/k{i}", b"%d" % i) + request("GET", f"/v1/kv/k{i}?raw")
    responses = await talk(node, data, 100)
    assert [response.body for response in responses[::2]] == [b"true"] * 50
    assert [response.body for response in responses[1::2]] == [b"%d" % i for i in range(50)]


async def test_write_blocks_the_requests_pipelined_after_it(node: Node) -> None:
    """Only safe methods may be processed in parallel (RFC 9112 §9.3.2)."""
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + request("GET", "/v1/kv/a?raw"))
    await until(lambda: node.replica.commands)
    await asyncio.sleep(0.01)
    assert node.replica.reads == []
    node.replica.release()
    assert (await read_wire_response(reader)).body == b"true"
    assert (await read_wire_response(reader)).body == b"1"
    writer.close()


async def test_pipelined_reads_run_concurrently_and_respond_in_order(node: Node) -> None:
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
    assert (await read_wire_response(reader)).body == b"1"
    assert (await read_wire_response(reader)).body == b"2"
    writer.close()


async def test_pipelining_is_limited(start: Start) -> None:
    """Further requests wait in the buffer and then in the socket (RC-67)."""
    node = await start(pipeline_max=4)
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/kv/a") * 100)
    await until(lambda: len(node.replica.reads) == 4)
    await asyncio.sleep(0.05)
    assert len(node.replica.reads) == 4
    node.replica.release()
    for _ in range(100):
        assert (await read_wire_response(reader)).status == 404
    writer.close()


async def test_reading_pauses_while_requests_are_queued(start: Start) -> None:
    """A client cannot make the node buffer unlimited bytes behind a request in progress (RC-67)."""
    node = await start()
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1"))
    body = b"x" * 500_000
    writer.write(request("PUT", "/v1/kv/b", body) * 20)
    await asyncio.sleep(0.1)
    assert node.server.admission_control.body_bytes < 1_500_000
    node.replica.release()
    for _ in range(21):
        assert (await read_wire_response(reader)).body == b"true"
    writer.close()


async def test_request_may_be_delegated_in_the_middle_of_a_pipeline(node: Node) -> None:
    data = (
        request("PUT", "/v1/kv/a", b"1")
        + request("GET", "/v1/status/leader", extra=b"Expect: 100-continue\r\n")
        + request("GET", "/v1/kv/a?raw")
        + request("PUT", "/v1/kv/a", b"22")
        + request("GET", "/kv/a")
    )
    responses = await talk(node, data, 5)
    assert [a.body for a in responses] == [b"true", b'"10.0.0.1:8300"', b"1", b"true", b"22"]
    assert node.server.recorder.fast == 4


async def test_delegation_waits_for_earlier_responses(node: Node) -> None:
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + CHUNKED)
    await until(lambda: node.replica.commands)
    node.replica.release()
    assert (await read_wire_response(reader)).body == b"true"
    assert (await read_wire_response(reader)).status == 200
    writer.close()


async def test_chunked_bodies_are_stored_whole(node: Node) -> None:
    head = b"PUT /v1/kv/a HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\n"
    data = head + b"5\r\nhello\r\n1;x=y\r\n \r\n5\r\nworld\r\n0\r\n\r\n" + request("GET", "/kv/a")
    responses = await talk(node, data, 2)
    assert [a.body for a in responses] == [b"true", b"hello world"]


async def test_expect_100_continue_is_answered(node: Node) -> None:
    reader, writer = await node.connect()
    writer.write(
        b"PUT /v1/kv/a HTTP/1.1\r\n" + HOST + b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    )
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(b"ok")
    assert (await read_wire_response(reader)).body == b"true"
    writer.close()


async def test_connection_close_is_honoured(node: Node) -> None:
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/kv/a", extra=b"Connection: close\r\n"))
    response = await read_wire_response(reader)
    assert (response.status, response.headers["connection"]) == (404, "close")
    assert await until_closed(reader) == b""
    writer.close()


async def test_half_closed_client_gets_its_responses(node: Node) -> None:
    """``printf … | nc`` half-closes the connection after sending."""
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + request("GET", "/v1/kv/a?raw"))
    writer.write_eof()
    await asyncio.sleep(0.02)
    node.replica.release()
    assert (await read_wire_response(reader)).body == b"true"
    assert (await read_wire_response(reader)).body == b"1"
    assert await until_closed(reader) == b""
    writer.close()


async def test_disconnect_does_not_cancel_a_write(node: Node) -> None:
    node.replica.held = []
    _, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1"))
    await until(lambda: node.replica.commands)
    writer.transport.abort()
    await asyncio.sleep(0.02)
    node.replica.release()
    assert node.replica.store.count() == 1
    assert (node.server.admission_control.requests, node.server.admission_control.body_bytes) == (
        0,
        0,
    )
    await until(lambda: not node.server.admission_control.connections)


# --- parsing --------------------------------------------------------------------------------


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
async def test_a_malformed_request_stores_nothing(node: Node, data: bytes) -> None:
    reader, writer = await node.connect()
    writer.write(data)
    writer.write_eof()
    raw = await until_closed(reader)
    assert raw.startswith(b"HTTP/1.1 400")
    writer.close()
    assert node.replica.commands == []


async def test_content_length_with_chunked_encoding_is_rejected(node: Node) -> None:
    """This combination is the classic request-smuggling vector (RFC 9112 §6.1)."""
    data = (
        b"PUT /v1/kv/a HTTP/1.1\r\n"
        + HOST
        + b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"0\r\n\r\nGET /v1/kv/smuggled HTTP/1.1\r\n" + HOST + b"\r\n"
    )
    reader, writer = await node.connect()
    writer.write(data)
    assert (await read_wire_response(reader)).status == 400
    writer.close()
    assert node.replica.commands == []


async def test_a_body_longer_than_announced_is_not_part_of_the_value(node: Node) -> None:
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"12")[:-1] + b"2" + b"EXTRA\r\n\r\n")
    assert (await read_wire_response(reader)).body == b"true"
    assert (await read_wire_response(reader)).status == 400
    writer.close()
    assert node.replica.store.get(b"a").value == b"12"  # type: ignore[union-attr]


async def test_a_body_shorter_than_announced_stores_nothing(node: Node) -> None:
    for extra in (b"", b"Expect: x\r\n"):
        _, writer = await node.connect()
        writer.write(request("PUT", "/v1/kv/a", b"123456", extra)[:-1])
        await until(lambda: node.server.admission_control.body_bytes > 0)
        writer.close()
        await writer.wait_closed()
        await until(lambda: node.server.admission_control.body_bytes == 0)
        assert node.replica.commands == []


# --- limits ---------------------------------------------------------------------------------


async def test_long_url_is_414_and_long_headers_are_431(start: Start) -> None:
    node = await start(url_bytes_max=1000, header_bytes_max=2000)
    url = request("GET", "/v1/kv/" + "a" * 1000)
    head = request("GET", "/v1/kv/a", extra=b"X: " + b"y" * 2000 + b"\r\n")
    for data, status in ((url, 414), (head, 431), (url[:1001], 414), (head[:-4], 431)):
        reader, writer = await node.connect()
        writer.write(data)
        response = await read_wire_response(reader)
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
    assert (await read_wire_response(reader)).status == 404


async def test_slow_headers_time_out(start: Start) -> None:
    """Against Slowloris, the timeout counts from the first byte, and later bytes do not extend it."""
    node = await start(receive_timeout_s=0.3)
    reader, writer = await node.connect()
    message = request("GET", "/v1/kv/abcdefgh")

    async def drip() -> None:
        for i in range(len(message)):
            writer.write(message[i : i + 1])
            await asyncio.sleep(0.1)

    task = asyncio.create_task(drip())
    response = await read_wire_response(reader)
    assert (response.status, response.headers["connection"]) == (408, "close")
    task.cancel()
    writer.close()


@pytest.mark.parametrize("fast_path", [True, False])
async def test_slow_body_times_out_and_stores_nothing(start: Start, fast_path: bool) -> None:
    node = await start(receive_timeout_s=0.2, fast_path=fast_path)
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"123")[:-1])
    assert (await read_wire_response(reader)).status == 408
    writer.close()
    assert node.replica.commands == []


async def test_an_idle_connection_is_closed(start: Start) -> None:
    node = await start(idle_timeout_s=0.1)
    reader, writer = await node.connect()
    assert await until_closed(reader) == b""
    writer.close()


async def test_a_request_in_progress_is_not_idle(start: Start) -> None:
    node = await start(idle_timeout_s=0.1)
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/kv/a"))
    await asyncio.sleep(0.8)
    node.replica.release()
    assert (await read_wire_response(reader)).status == 404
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


async def test_connections_above_the_limit_get_an_error(start: Start) -> None:
    """The status is 500 under /v1 and 429 elsewhere. Existing connections keep working (RC-67)."""
    node = await start(http_connections_max=2)
    kept = [await node.connect() for _ in range(2)]
    for path, status in (("/v1/kv/a", 500), ("/kv/a", 429), ("/pods", 429)):
        reader, writer = await node.connect()
        writer.write(request("GET", path))
        response = await read_wire_response(reader)
        assert (response.status, response.headers["retry-after"]) == (status, "1")
        assert "2 connections are open" in response.text
        assert await until_closed(reader) == b""
        writer.close()
        await asyncio.sleep(0.01)
    for reader, writer in kept:
        writer.write(request("GET", "/v1/kv/a"))
        assert (await read_wire_response(reader)).status == 404
        writer.close()
    await until(lambda: node.server.admission_control.connections == 0)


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


async def test_buffered_bytes_above_the_limit_are_rejected(start: Start) -> None:
    """Requests are limited by size as well as by count (RC-67)."""
    node = await start(pending_bytes_max=100_000)
    node.replica.held = []
    _, first = await node.connect()
    first.write(request("PUT", "/v1/kv/a", b"x" * 100_000))
    await until(lambda: node.replica.commands)
    response = (await talk(node, request("PUT", "/v1/kv/b", b"2")))[0]
    assert (response.status, response.headers["connection"]) == (500, "close")
    node.replica.release()
    await until(lambda: node.server.admission_control.body_bytes == 0)
    assert (await talk(node, request("PUT", "/v1/kv/b", b"2")))[0].status == 200
    first.close()


# --- closing --------------------------------------------------------------------------------


@pytest.mark.parametrize("fast_path", [True, False])
async def test_close_finishes_requests_in_progress(start: Start, fast_path: bool) -> None:
    """Shutdown is graceful (RC-57)."""
    node = await start(fast_path=fast_path)
    idle_reader, idle_writer = await node.connect()
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1"))
    await until(lambda: node.replica.commands)
    closing = asyncio.create_task(node.server.close())
    assert await until_closed(idle_reader) == b""
    assert not closing.done()
    node.replica.release()
    response = await read_wire_response(reader)
    assert (response.body, response.headers["connection"]) == (b"true", "close")
    await closing
    for each in (writer, idle_writer):
        each.close()


@pytest.mark.slow
async def test_close_aborts_requests_after_the_timeout(start: Start) -> None:
    node = await start()
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1"))
    await until(lambda: node.replica.commands)
    await asyncio.wait_for(node.server.close(), 5)
    assert await until_closed(reader) == b""
    writer.close()
