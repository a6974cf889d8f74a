"""The server closes idle and slow connections, and all connections at shutdown."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import request, until_closed
from tests.support.http.wire import read_response
from tests.support.server import Start
from tests.support.waiting import until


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
    response = await read_response(reader)
    assert (response.status, response.headers["connection"]) == (408, "close")
    task.cancel()
    writer.close()


@pytest.mark.parametrize("fast_path", [True, False])
async def test_slow_body_times_out_and_stores_nothing(start: Start, fast_path: bool) -> None:
    node = await start(receive_timeout_s=0.2, fast_path=fast_path)
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"123")[:-1])
    assert (await read_response(reader)).status == 408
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
    assert (await read_response(reader)).status == 404
    writer.close()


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
    response = await read_response(reader)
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
