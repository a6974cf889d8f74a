"""Serves health probes from a separate thread while the node opens its data.

Opening the data blocks the event loop, and can take minutes with a long log or a partly loaded
snapshot. Kubernetes' startup probe waits that long, and operators want to see the progress. Meanwhile,
an aiohttp server on a second event loop listens on the HTTP port. If it cannot listen, it stays silent,
and the main server reports the error later.

Scripts send their first request as soon as the port is open, because Consul lets it wait. All requests
except probes are therefore held at first, and the main server takes them over together with the port.
"""

import asyncio
import logging
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any

from aiohttp import web

from kvnode.common.net.error_codes import ERROR_HEADER, REASON_HEADER, ErrorCode
from kvnode.common.process.event_loop import loop_factory
from kvnode.common.tls.listener import TlsListener
from kvnode.common.tls.plain import PlainListener
from kvnode.errors import NO_LEADER, Reason
from kvnode.server.agent.startup.early_connection import EarlyConnection
from kvnode.server.api.http.server.server import listen
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.snapshots import FileSnapshotStore

HOLD_S = 5.0
"""Requests are held for this long after the port opens. Afterwards clients should try another node."""
_HELD_MAX = 64
"""Further requests are rejected immediately."""
_IS_PROBE = re.compile(rb"\S+ /health[/? ]").match
_CLIENT_S = 2.0
"""The timeout for one connection."""
_CLIENTS_MAX = 64
"""The connection limit. More connections would use file descriptors that opening the data needs."""
_SHUTDOWN_TIMEOUT_S = 0.5
"""The time that open requests get to finish when the main server takes over."""
_SILENT = logging.getLogger("kvnode.agent.startup.startup_probe")
"""A disabled logger, because aiohttp would log a traceback for each request that is not HTTP."""
_SILENT.disabled = True


class StartupProbeServer:
    """The temporary HTTP server. Call ``open``, then ``report`` at each startup step, then ``hand_over``
    and ``resume``, and in any case ``close``.

    Attributes:
        sockets: The listening sockets after ``hand_over``. New connections wait in their backlog.
    """

    def __init__(
        self, name: str, host: str, port: int, tls: Callable[[], ssl.SSLContext] | None
    ) -> None:
        """Create the server. It listens only after ``open``.

        Args:
            name: The node's name, which every response contains.
            host: The listen addresses of the HTTP server.
            port: The HTTP port. With 0 or less, no server is started.
            tls: Returns the TLS context for a connection, or is None for plain HTTP.
        """
        self._name = " ".join(name.split())
        self._host, self._port = host, port
        self._tls = tls
        self._doing = "starting"
        self._since = time.monotonic()
        self._loop: asyncio.AbstractEventLoop | None = None
        """The thread's event loop, while the server runs."""
        self.sockets: list[socket.socket] = []
        self._held: list[EarlyConnection] = []
        self._is_holding = True
        self._detached: list[EarlyConnection] = []

    def open(self) -> None:
        """Start the thread and listen."""
        if self._port > 0:
            # asyncio's own loop leaks a connection that it is still accepting when the listener closes.
            self._loop = (loop_factory() or asyncio.new_event_loop)()
            self._thread = threading.Thread(
                target=self._loop.run_forever, name="startup probe", daemon=True
            )
            self._thread.start()
            self._run(self._listen())

    def report(self, doing: str) -> None:
        """Set the startup step that responses show."""
        self._doing = doing

    def hand_over(self) -> None:
        """Stop serving, but keep the port and the held connections open for the main server."""
        self._stop(hands_over=True)

    async def resume(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Pass the held connections to the main server, which must already listen on ``sockets``."""
        for connection in self._detached:
            await connection.resume(make_protocol)
        self.close()

    def close(self) -> None:
        """Reject the held requests, and release the port. Idempotent."""
        self._stop(hands_over=False)
        while self.sockets:
            self.sockets.pop().close()
        while self._detached:
            self._detached.pop().close()

    def _stop(self, *, hands_over: bool) -> None:
        if self._loop is not None:
            self._run(self._end(hands_over=hands_over))
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
            self._loop = None

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine on the server's thread and wait for it."""
        assert self._loop is not None, "open"
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _listen(self) -> None:
        self._server = web.Server(self._respond, access_log=None, logger=_SILENT)
        self._listener: PlainListener | TlsListener | None = None
        with suppress(OSError):
            self._listener = await listen(self._host, self._port, self._accept, self._tls)
        asyncio.get_running_loop().call_later(HOLD_S, self._stop_holding)

    def _accept(self) -> asyncio.Protocol:
        if not self._is_holding or len(self._held) >= _HELD_MAX:
            return self._connect()
        connection = EarlyConnection(self._on_request, self._forget)
        self._held.append(connection)
        return connection

    def _on_request(self, connection: EarlyConnection, line: bytes) -> None:
        if _IS_PROBE(line) or not self._is_holding:
            self._serve(connection)

    def _serve(self, connection: EarlyConnection) -> None:
        self._forget(connection)
        connection.serve_with(self._connect)

    def _forget(self, connection: EarlyConnection) -> None:
        if connection in self._held:
            self._held.remove(connection)

    def _stop_holding(self) -> None:
        self._is_holding = False
        for connection in [each for each in self._held if each.is_open]:
            self._serve(connection)

    def _connect(self) -> asyncio.Protocol:
        client = self._server()
        limit_s = _CLIENT_S if len(self._server.connections) < _CLIENTS_MAX else 0.0
        asyncio.get_running_loop().call_later(limit_s, client.force_close)
        return client

    async def _end(self, *, hands_over: bool) -> None:
        if self._listener is not None:
            if hands_over:
                self.sockets = self._listener.duplicate_sockets()
            self._listener.close()
            await self._listener.wait_closed()
        await asyncio.sleep(0)  # the server learns of an accepted connection in the next iteration
        if hands_over:
            self._detached = [each for each in self._held if each.is_open]
            self._held.clear()
            for connection in self._detached:
                connection.detach()
        self._stop_holding()
        await asyncio.sleep(0)  # the server begins the requests that it has just received
        await self._server.shutdown(_SHUTDOWN_TIMEOUT_S)

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        path = request.path
        code: ErrorCode | None = None
        reason: Reason | None = None
        if path == "/health/live":
            status, body = 200, "live\nok   process: opening its data\n"
        elif path.startswith("/v1/"):
            # Consul's clients retry after this message, but release their locks after a 503.
            status, body = 500, NO_LEADER
            code = ErrorCode.NO_LEADER
            reason = Reason.NO_LEADER
        elif path != "/health" and not path.startswith("/health/"):
            status, body = 503, f"this node is starting ({self._doing}); nothing was stored\n"
            code = ErrorCode.UNAVAILABLE
        else:
            seconds = time.monotonic() - self._since
            word = "ready" if path in ("/health", "/health/ready") else "started"
            status, code = 503, ErrorCode.UNHEALTHY
            reason = Reason.PROBE_FAILED
            body = f"not {word}: started\nFAIL started: {self._doing}, for {seconds:.0f} s now\n"
        headers = {
            "Cache-Control": "no-store",
            "Retry-After": "1",
            "Server": "kvnode",
            "X-Kvnode-Node": self._name,
        }
        if code is not None:
            headers[ERROR_HEADER] = code
        if reason is not None:
            headers[REASON_HEADER] = reason
        response = web.Response(status=status, text=body, headers=headers)
        response.force_close()
        return response


class ReportingSnapshotStore(FileSnapshotStore):
    """Reports how much of a snapshot has been read."""

    def __init__(self, path: str, report: Callable[[str], None]) -> None:
        super().__init__(OsFileSystem(), path)
        self._report = report

    def read(self, handle: str) -> Iterator[bytes]:
        """Yield the chunks of a snapshot and report the progress."""
        total = 0
        for chunk in super().read(handle):
            total += len(chunk)
            self._report(f"loading a snapshot, {total >> 20} MiB so far")
            yield chunk
