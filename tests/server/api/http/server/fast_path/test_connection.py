"""A connection serves, delegates, delays or rejects each request."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import HOST, STATUS, request, talk, until_closed
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

SESSION = request("PUT", "/v1/session/create", b'{"Name": "n"}')
CHUNKED = (
    request("PUT", "/v1/txn", None, b"Transfer-Encoding: chunked\r\n") + b"2\r\n[]\r\n0\r\n\r\n"
)
DELEGATED = request("GET", "/health/leader")


async def test_plain_requests_use_the_fast_path(node: HttpNode) -> None:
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
        assert (await read_response(reader)).status == 200
        writer.write(request("PUT", "/v1/kv/a", b"%d" % number))
        assert (await read_response(reader)).body == b"true"
        assert node.server.admission_control.connections == 1
    assert node.server.recorder.fast == 3
    writer.close()
    await until(lambda: not node.server.admission_control.connections)
    assert (await talk(node, request("GET", "/kv/a")))[0].body == b"2"


async def test_incomplete_request_under_overload_gets_429_outside_v1(node: HttpNode) -> None:
    node.server.admission_control.body_bytes = 4 * node.server.admission_control.bytes_max
    statuses = {"/batch": 429, "/quotas/a": 429, "/kv/a": 429, "/v1/txn": 500, "/v1/kv/a": 500}
    for path, status in statuses.items():
        whole = request("PUT", path, b"[{}]")
        for part in (whole[:-1], whole[:20]):
            assert (await talk(node, part))[0].status == status, part
    for undecided in (b"PU", b"PUT /v", b"PUT http://a"):
        assert (await talk(node, undecided))[0].status == 500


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


async def test_write_blocks_the_requests_pipelined_after_it(node: HttpNode) -> None:
    """Only safe methods may be processed in parallel (RFC 9112 §9.3.2)."""
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + request("GET", "/v1/kv/a?raw"))
    await until(lambda: node.replica.commands)
    await asyncio.sleep(0.01)
    assert node.replica.reads == []
    node.replica.release()
    assert (await read_response(reader)).body == b"true"
    assert (await read_response(reader)).body == b"1"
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
        assert (await read_response(reader)).status == 404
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
        assert (await read_response(reader)).body == b"true"
    writer.close()


async def test_request_may_be_delegated_in_the_middle_of_a_pipeline(node: HttpNode) -> None:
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


async def test_delegation_waits_for_earlier_responses(node: HttpNode) -> None:
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + CHUNKED)
    await until(lambda: node.replica.commands)
    node.replica.release()
    assert (await read_response(reader)).body == b"true"
    assert (await read_response(reader)).status == 200
    writer.close()


async def test_chunked_bodies_are_stored_whole(node: HttpNode) -> None:
    head = b"PUT /v1/kv/a HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\n"
    data = head + b"5\r\nhello\r\n1;x=y\r\n \r\n5\r\nworld\r\n0\r\n\r\n" + request("GET", "/kv/a")
    responses = await talk(node, data, 2)
    assert [a.body for a in responses] == [b"true", b"hello world"]


async def test_expect_100_continue_is_answered(node: HttpNode) -> None:
    reader, writer = await node.connect()
    writer.write(
        b"PUT /v1/kv/a HTTP/1.1\r\n" + HOST + b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    )
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(b"ok")
    assert (await read_response(reader)).body == b"true"
    writer.close()


async def test_half_closed_client_gets_its_responses(node: HttpNode) -> None:
    """``printf … | nc`` half-closes the connection after sending."""
    node.replica.held = []
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") + request("GET", "/v1/kv/a?raw"))
    writer.write_eof()
    await asyncio.sleep(0.02)
    node.replica.release()
    assert (await read_response(reader)).body == b"true"
    assert (await read_response(reader)).body == b"1"
    assert await until_closed(reader) == b""
    writer.close()


async def test_connections_above_the_limit_get_an_error(start: Start) -> None:
    """The status is 500 under /v1 and 429 elsewhere. Existing connections keep working (RC-67)."""
    node = await start(http_connections_max=2)
    kept = [await node.connect() for _ in range(2)]
    for path, status in (("/v1/kv/a", 500), ("/kv/a", 429), ("/times", 429)):
        reader, writer = await node.connect()
        writer.write(request("GET", path))
        response = await read_response(reader)
        assert (response.status, response.headers["retry-after"]) == (status, "1")
        assert "2 connections are open" in response.text
        assert await until_closed(reader) == b""
        writer.close()
        await asyncio.sleep(0.01)
    for reader, writer in kept:
        writer.write(request("GET", "/v1/kv/a"))
        assert (await read_response(reader)).status == 404
        writer.close()
    await until(lambda: node.server.admission_control.connections == 0)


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
