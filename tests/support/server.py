"""A node's HTTP server in the test's process."""

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from typing import Any, Self
from urllib.request import Request, urlopen

import pytest

from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.server.api.http import HttpContext, HttpServer, HttpSettings
from tests.support.certificates import Files
from tests.support.http.endpoint import MANAGEMENT, Endpoint
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica
from tests.support.waiting import HANG_S

_ACLS = {"acl_enabled": True, "acl_default_policy": "deny", "acl_initial_management": MANAGEMENT}


class HttpNode(Endpoint):
    """An HTTP server and its replica. Use it with ``async with``, or through the ``start`` fixture.

    Without TLS, requests share the connection ``wire``, so a concurrent one needs a ``Wire`` of its own.
    """

    def __init__(
        self,
        replica: ObservedReplica | None = None,
        context: dict[str, Any] | None = None,
        *,
        tls: Files | None = None,
        acls: bool = False,
        **settings: Any,
    ) -> None:
        """Build the server without starting it.

        Args:
            replica: By default, the leader of a new single-node cluster.
            context: Further fields of ``HttpContext``.
            tls: The files with which it serves HTTPS.
            acls: Whether ACLs deny by default. Requests then have the management token.
            **settings: Fields of ``HttpSettings``.
        """
        self.replica = replica or ObservedReplica()
        self.tls = tls
        self.token = MANAGEMENT if acls else ""
        self._settings = HttpSettings(
            **{
                "node_name": "kvnode-0",
                "http_allowed_hosts": ("*",),
                **(_ACLS if acls else {}),
                **settings,
            }
        )
        context = dict(context or {})
        if tls is not None:
            self.load_certificate()
            context["tls"] = lambda: self._tls_contexts.http
        self.server = HttpServer(
            HttpContext(replica=self.replica, settings=self._settings, **context)
        )

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.wire.port}"

    @property
    def url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address}"

    def load_certificate(self) -> None:
        """Use the current contents of the TLS files for new connections."""
        files, verify = self.tls, self._settings.tls_verify_clients
        self._tls_contexts = build(
            TlsFiles(cert=files.cert, key=files.key, ca=files.ca, verify_clients=verify)
        )

    async def start(self, port: int = 0, bound: Sequence[socket.socket] = ()) -> Self:
        """Listen on loopback, by default on a free port."""
        await self.server.start("127.0.0.1", port, bound)
        self.wire = Wire("127.0.0.1", self.server.port, self.tls and self.tls.client_context())
        self.connect = self.wire.connect
        return self

    def _keep_alive_wire(self) -> Wire | None:
        return None if self.tls else self.wire  # a client certificate belongs to a connection

    async def close(self) -> None:
        await self.wire.close()
        if getattr(self.replica, "held", None) is not None:
            self.replica.release()
        await self.server.close()


Start = Callable[..., Awaitable[HttpNode]]


@pytest.fixture
def short_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the linger time after a half-close, for tests that wait until the connection is released."""
    monkeypatch.setattr("kvnode.server.api.http.server.fast_path.connection.LINGER_S", 0.1)
    monkeypatch.setattr("kvnode.server.api.http.server.fast_path.server._SWEEP_S", 0.02)


@pytest.fixture
async def start(virtual_time: None) -> AsyncIterator[Start]:
    """Return a function that starts a node. It takes the options of ``HttpNode``."""
    nodes: list[HttpNode] = []

    async def make(
        context: dict[str, Any] | None = None,
        replica: ObservedReplica | None = None,
        **settings: Any,
    ) -> HttpNode:
        replica = replica or ObservedReplica()
        nodes.append(await HttpNode(replica, context, **{"shutdown_s": 2.0, **settings}).start())
        return nodes[-1]

    yield make
    for node in nodes:
        await node.close()


@pytest.fixture
async def node(start: Start) -> HttpNode:
    return await start()


async def serve() -> HttpNode:
    """Start a node for tests of clients, which need sessions with a short TTL."""
    return await HttpNode(session_ttl_min_s=0.1).start()


@pytest.fixture(scope="module")
def shared_server() -> Iterator[str]:
    """The address of an HTTP server that runs in another thread.

    It must not outlive the file, because other tests patch the store's classes and count their calls.
    """
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    server = asyncio.run_coroutine_threadsafe(serve(), loop).result()
    yield server.address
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
