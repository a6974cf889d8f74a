"""Fixtures that serve the real HTTP routes in this process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any
from urllib.request import Request, urlopen

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.loop_thread import LoopThread
from kvnode.http import HttpContext, HttpServer, HttpSettings
from tests.http.fake_replica import FakeReplica


async def serve() -> HttpServer:
    """Start an HTTP server on a fake replica."""
    settings = HttpSettings(node_name="kvnode-0", session_ttl_min_s=0.1)
    server = HttpServer(HttpContext(replica=FakeReplica(), settings=settings))
    await server.start("127.0.0.1", 0)
    return server


@pytest.fixture
async def kv() -> AsyncIterator[KvnodeClient]:
    server = await serve()
    async with KvnodeClient(f"127.0.0.1:{server.port}", timeout_s=5) as client:
        yield client
    await server.close()


@pytest.fixture
async def pause_free_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop the event loop's clock while the process is paused, so that a pause expires no timeout.

    The clock counts only CPU time and the waits that the loop requests. The client and its server must
    both run on this loop.
    """
    loop = asyncio.get_running_loop()
    selector = loop._selector  # type: ignore[attr-defined]
    real_select = selector.select
    offset_s = loop.time() - time.thread_time()

    def select(timeout_s: float | None) -> Any:
        nonlocal offset_s
        if (events := real_select(0)) or timeout_s == 0:
            return events
        began = time.monotonic()
        events = real_select(timeout_s)
        offset_s += min(time.monotonic() - began, timeout_s or 0)
        return events

    monkeypatch.setattr(selector, "select", select)
    monkeypatch.setattr(loop, "time", lambda: offset_s + time.thread_time())


@pytest.fixture(scope="session")
def shared_server() -> Iterator[str]:
    """The address of an HTTP server that runs in another thread."""
    servers: list[HttpServer] = []

    async def start() -> int:
        servers.append(await serve())
        return servers[0].port

    async def close() -> None:
        await servers[0].close()

    thread = LoopThread(close)
    thread.start()
    yield f"127.0.0.1:{thread.run(start())}"
    thread.stop()


@pytest.fixture
def address(shared_server: str) -> str:
    """The address of the shared server, after deleting all its keys."""
    everything = Request(f"http://{shared_server}/v1/kv/?recurse", method="DELETE")
    urlopen(everything, timeout=5).close()
    return shared_server
