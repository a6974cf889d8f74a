"""Fixtures that run a node's HTTP server in this process, with settings chosen by the test."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from kvnode.feature_levels import LEVEL
from kvnode.http import HttpContext, HttpServer, HttpSettings
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica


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


@pytest.fixture(params=["alone", "in-batches"])
def io_batching_modes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test twice: without I/O batching, and with the batching that many concurrent clients cause."""
    if request.param == "in-batches":
        monkeypatch.setattr("kvnode.http.server.io_batching._FEW", -1)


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
