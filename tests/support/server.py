"""A node's HTTP server in the test's process."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any
from urllib.request import Request, urlopen

import pytest

from kvnode.feature_levels import LEVEL
from kvnode.http import HttpContext, HttpServer, HttpSettings
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica
from tests.support.waiting import HANG_S


class Node:
    """A server, its replica, and raw connections to it."""

    def __init__(self, server: HttpServer, replica: ObservedReplica) -> None:
        self.server = server
        self.replica = replica
        self.wire = Wire("127.0.0.1", server.port)
        self.connect = self.wire.connect

    async def close(self) -> None:
        await self.wire.close()
        if getattr(self.replica, "held", None) is not None:
            self.replica.release()
        await self.server.close()


Start = Callable[..., Awaitable[Node]]


@pytest.fixture
def short_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the linger time after a half-close, for tests that wait until the connection is released."""
    monkeypatch.setattr("kvnode.http.server.fast_path.connection.LINGER_S", 0.1)
    monkeypatch.setattr("kvnode.http.server.fast_path.server._SWEEP_S", 0.02)


@pytest.fixture
async def start(request: pytest.FixtureRequest, virtual_time: None) -> AsyncIterator[Start]:
    """Return a function that starts a node. It takes ``HttpContext`` fields and settings by name."""
    nodes: list[Node] = []
    marker = request.node.get_closest_marker("feature_level")

    async def make(
        context: dict[str, Any] | None = None,
        replica: ObservedReplica | None = None,
        **settings: Any,
    ) -> Node:
        replica = replica or ObservedReplica(level=marker.args[0] if marker else LEVEL)
        chosen = HttpSettings(**{"node_name": "kvnode-0", "shutdown_s": 2.0, **settings})
        server = HttpServer(HttpContext(replica=replica, settings=chosen, **(context or {})))
        await server.start("127.0.0.1", 0)
        nodes.append(Node(server, replica))
        return nodes[-1]

    yield make
    for node in nodes:
        await node.close()


@pytest.fixture
async def node(start: Start) -> Node:
    return await start()


async def serve() -> HttpServer:
    """Start an HTTP server on a new single-node cluster."""
    settings = HttpSettings(node_name="kvnode-0", session_ttl_min_s=0.1)
    server = HttpServer(HttpContext(replica=ObservedReplica(), settings=settings))
    await server.start("127.0.0.1", 0)
    return server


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
