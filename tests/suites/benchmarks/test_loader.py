"""The loader sends each request once and verifies every response."""

import asyncio
from contextlib import suppress

import pytest

from benchmarks.loader import _load
from benchmarks.processes import HarnessError

REQUESTS = [b"PUT /%d HTTP/1.1\r\n\r\n" % number for number in range(100)]


async def loaded(response: bytes, timeout_s: float = 60.0) -> tuple[int, list[bytes]]:
    """Return the loader's request count and the requests that the server received."""
    seen: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    seen.append(await reader.readuntil(b"\r\n\r\n"))
                    writer.write(response)
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        return await _load(port, REQUESTS, "true", 8, timeout_s), seen


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 4\r\n\r\ntrue",
        b"Transfer-Encoding: chunked\r\n\r\n2\r\ntr\r\n2\r\nue\r\n0\r\n\r\n",
    ],
)
async def test_every_request_is_sent_exactly_once(rest):
    count, seen = await loaded(b"HTTP/1.1 200 OK\r\n" + rest)
    assert count == len(REQUESTS)
    assert sorted(seen) == sorted(REQUESTS)


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nfalse",
        b"HTTP/1.1 500 No\r\nContent-Length: 4\r\n\r\ntrue",
        b"HTTP/1.1 200 OK\r\n\r\ntrue",
    ],
    ids=["no proof", "bad status", "no length"],
)
async def test_unexpected_response_aborts_the_load(response):
    with pytest.raises(HarnessError):
        await loaded(response)


async def test_unresponsive_server_times_out():
    with pytest.raises(TimeoutError):
        await loaded(b"", timeout_s=0.1)
