"""Any error in a wrk run invalidates it."""

import asyncio
import json
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from benchmarks.processes import HarnessError
from benchmarks.wrk import parse_result, run_wrk
from tests.support.waiting import HANG_S


def output(**changed: int) -> str:
    result = {"seconds": 1.0, "responses": 5000, "in_flight": 32, "bad": 0, "first_bad": ""}
    result |= {"socket_errors": 0, "p50_ms": 5.4, "p99_ms": 9.0}
    return f"Requests/sec: 5000.00\nRESULT {json.dumps(result | changed)}\n"


def test_result_line_is_parsed():
    assert parse_result(output(), 32) == (5000, 1.0, 5.4, 9.0)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("unable to connect to 127.0.0.1:1", "unable to connect"),
        (output(bad=1), "unexpected responses"),
        (output(socket_errors=1), "socket errors"),
        (output(seconds=0), "stopped responding"),
        (output(in_flight=33), "33 requests received no response"),
    ],
)
def test_any_error_invalidates_the_run(text, reason):
    with pytest.raises(HarnessError, match=reason):
        parse_result(text, 32)


@contextmanager
def serving(body: bytes) -> Iterator[int]:
    """Serve ``body`` for every request on a loopback port, from a separate thread."""
    response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(response)
        except asyncio.IncompleteReadError, ConnectionError:
            writer.close()

    async def run() -> None:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            found.append((server.sockets[0].getsockname()[1], asyncio.get_running_loop(), done))
            started.set()
            await done.wait()

    found: list[tuple[int, asyncio.AbstractEventLoop, asyncio.Event]] = []
    started, done = threading.Event(), asyncio.Event()
    thread = threading.Thread(target=lambda: asyncio.run(run()))
    thread.start()
    assert started.wait(HANG_S)
    port, loop, done = found[0]
    try:
        yield port
    finally:
        loop.call_soon_threadsafe(done.set)
        thread.join(HANG_S)


@pytest.mark.integration
@pytest.mark.skipif(shutil.which("wrk") is None, reason="wrk is not installed")
def test_only_responses_with_the_proof_are_accepted():
    requests = [b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"] * 3
    with serving(b'"false"') as port:
        url = f"http://127.0.0.1:{port}"
        assert run_wrk(url, requests, "no\nfalse", connections=2, seconds=0.1).responses > 0
        with pytest.raises(HarnessError, match='such as 200 "false"'):
            run_wrk(url, requests, "true", connections=2, seconds=0.1)
