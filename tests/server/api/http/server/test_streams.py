"""Tests of chunked responses and spooled uploads: their limits, normal endings and aborts."""

import asyncio
import os
import socket
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.messages import Response, text
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.router import Route, Router
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until


class Source:
    """A stream that a test controls and inspects."""

    def __init__(self) -> None:
        self.events: asyncio.Queue[bytes | Exception | None] = asyncio.Queue()
        self.made = 0
        self.ended = ""

    async def chunks(self) -> AsyncGenerator[bytes]:
        self.ended = "closed"
        try:
            while (event := await self.events.get()) is not None:
                if isinstance(event, Exception):
                    raise event
                self.made += 1
                yield event
            self.ended = "finished"
        except asyncio.CancelledError:
            self.ended = "cancelled"
            raise

    def stream(self, *, endless: bool) -> Stream:
        return Stream(200, b"Content-Type: text/event-stream\r\n", self.chunks(), endless)


def serve(node: HttpNode, *routes: Route) -> None:
    """Add routes to a running server."""
    node.server._fast_server.context.parser.router = Router((*node.server.router.routes, *routes))


def stream_route(source: Source, *, endless: bool) -> Route:
    async def handler(_request: Request) -> Stream:
        return source.stream(endless=endless)

    return Route("GET", "/flow", handler)


GET = b"GET /flow HTTP/1.1\r\nHost: x\r\n\r\n"


async def open_stream(node: HttpNode) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await node.connect()
    writer.write(GET)
    return reader, writer


async def test_a_finite_stream_arrives_whole_and_the_connection_is_kept(node: HttpNode) -> None:
    source = Source()
    serve(node, stream_route(source, endless=False))
    reader, writer = await open_stream(node)
    for event in (b"a" * 70_000, b"", b"b", None):
        source.events.put_nowait(event)
    response = await read_response(reader)
    assert response.body == b"a" * 70_000 + b"b"
    assert response.headers["transfer-encoding"] == "chunked"
    assert response.headers["x-kvnode-node"] == "kvnode-0"
    assert source.ended == "finished"
    writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await read_response(reader)).status == 200
    assert node.server.recorder.counts["/flow", "GET", 200] == 1


async def test_stream_headers_are_sent_before_the_first_chunk(node: HttpNode) -> None:
    source = Source()
    serve(node, stream_route(source, endless=True))
    reader, _ = await open_stream(node)
    head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
    assert head.startswith(b"HTTP/1.1 200 ")
    source.events.put_nowait(b"data: 1\n\n")
    assert await asyncio.wait_for(reader.readuntil(b"data: 1\n\n"), 5)


@pytest.mark.usefixtures("short_linger")
async def test_disconnect_ends_the_stream(node: HttpNode) -> None:
    source = Source()
    serve(node, stream_route(source, endless=True))
    _, writer = await open_stream(node)
    admission_control = node.server.admission_control
    await until(lambda: admission_control.streams == 1)
    assert admission_control.requests == 0, "an endless stream does not count as a request"
    writer.close()
    await until(lambda: source.ended == "cancelled")
    await until(lambda: admission_control.streams == 0)
    assert admission_control.requests == 0


async def test_failing_stream_aborts_the_connection(node: HttpNode) -> None:
    """The client must not mistake a truncated response for a complete one."""
    source = Source()
    serve(node, stream_route(source, endless=False))
    reader, _ = await open_stream(node)
    source.events.put_nowait(b"half")
    await reader.readuntil(b"half")
    source.events.put_nowait(RuntimeError("broken"))
    received = await _read_all(reader)
    assert not received.endswith(b"0\r\n\r\n")
    await until(lambda: node.server.admission_control.requests == 0)


async def _read_all(reader: asyncio.StreamReader) -> bytes:
    received = b""
    try:
        while chunk := await reader.read(65_536):
            received += chunk
    except ConnectionError:
        pass
    return received


@pytest.mark.parametrize("endless", [True, False])
async def test_client_that_does_not_read_holds_one_chunk_and_is_disconnected(
    start: Start, endless: bool
) -> None:
    node = await start(write_timeout_s=0.4)
    source = Source()
    serve(node, stream_route(source, endless=endless))
    for _ in range(200):
        source.events.put_nowait(b"x" * 100_000)
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.connect(("127.0.0.1", node.server.port))
    client.sendall(GET)
    admission_control = node.server.admission_control
    await until(lambda: admission_control.response_bytes > 0)
    await until(lambda: source.ended == "closed" and admission_control.connections == 0)
    assert source.made < 60, "the stream ignored backpressure"
    assert (
        admission_control.response_bytes,
        admission_control.requests,
        admission_control.streams,
    ) == (0, 0, 0)
    client.close()


async def test_number_of_endless_streams_is_limited(start: Start) -> None:
    node = await start(streams_max=1)
    source, second = Source(), Source()
    serve(node, stream_route(source, endless=True))
    await open_stream(node)
    await until(lambda: node.server.admission_control.streams == 1)
    serve(node, stream_route(second, endless=True))
    rejected = await node.request("GET", "/flow")
    assert (rejected.status, rejected.headers["retry-after"]) == (429, "1")
    assert second.made == 0


async def test_shutdown_ends_an_endless_stream_cleanly_and_immediately(start: Start) -> None:
    node = await start(shutdown_s=60.0)
    source = Source()
    serve(node, stream_route(source, endless=True))
    reader, _ = await open_stream(node)
    source.events.put_nowait(b"data: 1\n\n")
    await until(lambda: source.made == 1)
    began = asyncio.get_running_loop().time()
    closing = asyncio.create_task(node.server.close())
    response = await asyncio.wait_for(read_response(reader), 5)
    assert response.body == b"data: 1\n\n"
    await closing
    assert asyncio.get_running_loop().time() - began < 15.0, "shutdown waited for the grace period"
    assert source.ended == "cancelled"


async def test_head_request_for_a_stream_gets_no_body(node: HttpNode) -> None:
    source = Source()
    serve(node, stream_route(source, endless=True))
    response = await node.request("HEAD", "/flow")
    assert (response.status, response.body, source.made) == (200, b"", 0)


async def test_an_http_1_0_client_gets_the_stream_and_a_closed_connection(node: HttpNode) -> None:
    source = Source()
    serve(node, stream_route(source, endless=False))
    reader, writer = await node.connect()
    writer.write(b"GET /flow HTTP/1.0\r\n\r\n")
    source.events.put_nowait(b"whole")
    source.events.put_nowait(None)
    received = await asyncio.wait_for(_read_all(reader), 5)
    assert received.endswith(b"\r\n\r\nwhole")


class Sink:
    """A route that takes an upload."""

    def __init__(self) -> None:
        self.bodies: list[bytes] = []
        self.hold: asyncio.Event | None = None

    async def handler(self, request: Request) -> Response:
        assert request.upload is not None
        assert request.body == b""
        if self.hold is not None:
            await self.hold.wait()
        self.bodies.append(request.upload.file.read())
        assert len(self.bodies[-1]) == request.upload.size
        return text(200, "stored")

    def route(self) -> Route:
        return Route("PUT", "/v1/sink", self.handler, upload=True)


CHUNKED = {"Transfer-Encoding": "chunked", "Content-Length": ""}


async def put_chunked(node: HttpNode, chunks: list[bytes], *, end: bool = True) -> Any:
    reader, writer = await node.connect()
    writer.write(b"PUT /v1/sink HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
    for chunk in chunks:
        writer.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
    if end:
        writer.write(b"0\r\n\r\n")
    return await asyncio.wait_for(read_response(reader), 10)


@pytest.mark.parametrize("size", [0, 1, 3_000_000])
async def test_an_upload_arrives_whole(start: Start, size: int, tmp_path: Any) -> None:
    node = await start(spool_dir=str(tmp_path / "spool"))
    sink = Sink()
    serve(node, sink.route())
    body = os.urandom(size)
    assert (await node.request("PUT", "/v1/sink", body)).text == "stored"
    pieces = [body[at : at + 50_000] for at in range(0, size, 50_000)]
    assert (await put_chunked(node, pieces)).text == "stored"
    assert sink.bodies == [body, body]
    assert node.server.admission_control.body_bytes == 0
    assert list((tmp_path / "spool").iterdir()) == [], "spool files are anonymous"


async def test_oversized_upload_is_rejected_with_or_without_content_length(start: Start) -> None:
    node = await start(upload_bytes_max=2_000_000)
    sink = Sink()
    serve(node, sink.route())
    announced = await node.request("PUT", "/v1/sink", b"x" * 2_000_001)
    assert announced.status == 413
    assert "upload_bytes_max" in announced.text
    assert (await put_chunked(node, [b"x" * 500_000] * 5, end=False)).status == 413
    assert sink.bodies == []
    assert node.server.admission_control.body_bytes == 0


async def test_concurrent_uploads_are_limited(start: Start) -> None:
    node = await start(uploads_max=1)
    sink = Sink()
    sink.hold = asyncio.Event()
    serve(node, sink.route())
    first = asyncio.create_task(put_chunked(node, [b"1"]))
    await until(lambda: node.server.admission_control.requests == 1)
    await asyncio.sleep(0.05)
    rejected = await node.request("PUT", "/v1/sink", b"2")
    assert (rejected.status, rejected.headers["retry-after"]) == (500, "1")
    sink.hold.set()
    assert (await first).status == 200
    assert sink.bodies == [b"1"]


async def test_slow_upload_continues_but_a_stalled_one_times_out(start: Start) -> None:
    node = await start(receive_timeout_s=0.3)
    sink = Sink()
    serve(node, sink.route())
    reader, writer = await node.connect()
    writer.write(b"PUT /v1/sink HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
    for _ in range(6):
        writer.write(b"1\r\nx\r\n")
        await asyncio.sleep(0.1)  # the total exceeds the timeout
    assert (await asyncio.wait_for(read_response(reader), 5)).status == 408
    assert sink.bodies == []


async def test_upload_does_not_use_the_reserved_free_space(start: Start, tmp_path: Any) -> None:
    """The Raft log needs that space (RC-70)."""
    node = await start(spool_dir=str(tmp_path), spool_reserve_bytes=1 << 60)
    sink = Sink()
    serve(node, sink.route())
    rejected = await node.request("PUT", "/v1/sink", b"x")
    assert rejected.status == 500
    assert "not enough free space" in rejected.text
    assert sink.bodies == []


async def test_disconnect_during_an_upload_releases_its_slot(start: Start) -> None:
    node = await start(uploads_max=1)
    sink = Sink()
    serve(node, sink.route())
    _, writer = await node.connect()
    writer.write(b"PUT /v1/sink HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nxx")
    await until(lambda: node.server.admission_control.body_bytes == 2)
    writer.close()
    await until(
        lambda: (
            node.server.admission_control.body_bytes == 0
            and node.server.admission_control.requests == 0
        )
    )
    assert (await node.request("PUT", "/v1/sink", b"next")).text == "stored"
    assert sink.bodies == [b"next"]
