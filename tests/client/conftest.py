"""Fixtures that serve the real HTTP routes in this process."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from urllib.request import Request, urlopen

import pytest

from kvnode.client import KvnodeClient
from kvnode.http import HttpContext, HttpServer, HttpSettings
from tests.support.replicas import ObservedReplica
from tests.support.waiting import HANG_S


async def serve() -> HttpServer:
    """Start an HTTP server on a new single-node cluster."""
    settings = HttpSettings(node_name="kvnode-0", session_ttl_min_s=0.1)
    server = HttpServer(HttpContext(replica=ObservedReplica(), settings=settings))
    await server.start("127.0.0.1", 0)
    return server


@pytest.fixture
async def kv(virtual_time: None) -> AsyncIterator[KvnodeClient]:
    server = await serve()
    async with KvnodeClient(f"127.0.0.1:{server.port}", timeout_s=5) as client:
        yield client
    await server.close()


@pytest.fixture(scope="session")
def shared_server() -> Iterator[str]:
    """The address of an HTTP server that runs in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    server = asyncio.run_coroutine_threadsafe(serve(), loop).result()
    yield f"127.0.0.1:{server.port}"
    asyncio.run_coroutine_threadsafe(server.close(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def address(shared_server: str) -> str:
    """The address of the shared server, after deleting all its keys."""
    everything = Request(f"http://{shared_server}/v1/kv/?recurse", method="DELETE")
    urlopen(everything, timeout=HANG_S).close()
    return shared_server
