"""Answers health probes from a thread of its own while the node reads its data.

Reading blocks the event loop, and a long log, or a snapshot that a crash left half loaded, can take minutes.
Kubernetes' startup probe waits that long, and an operator wants to see how far it is. Until then aiohttp's
server answers on the HTTP port, on a second event loop; between the two a probe may be refused once. Where it
cannot listen (the port is taken, port 0) nobody answers, and the node's own server says why.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any

from aiohttp import web

from kvnode.disk.snapshots import FileSnapshotStore
from kvnode.http.server.server import listen
from kvnode.net.error_codes import ERROR_HEADER, ErrorCode
from kvnode.tls.listener import TlsListener
from kvnode.tls.plain import PlainListener

_CLIENT_S = 2.0
"""Time limit for one client."""
_CLIENTS_MAX = 64
"""More would take files that the data needs."""
_END_S = 0.5
"""For those who are being answered when the node's own server takes over."""
_SILENT = logging.getLogger("kvnode.agent.startup_probe")
"""aiohttp would log a traceback for each request that is not HTTP."""
_SILENT.disabled = True


class StartupProbeServer:
    """``open``, then ``report`` at each step, then ``close``."""

    def __init__(
        self, name: str, host: str, port: int, tls: Callable[[], ssl.SSLContext] | None
    ) -> None:
        """Listen nowhere yet.

        Args:
            name: This node's, which every answer contains.
            host: As for the HTTP server.
            port: The same; 0 and below: no server.
            tls: Returns the TLS context for a connection; None: plain HTTP.
        """
        self._name = " ".join(name.split())
        self._host, self._port = host, port
        self._tls = tls
        self._doing = "starting"
        self._since = time.monotonic()
        self._loop: asyncio.AbstractEventLoop | None = None
        """The thread's, while it runs."""

    def open(self) -> None:
        """Start to answer."""
        if self._port > 0:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=self._loop.run_forever, name="startup probe", daemon=True
            )
            self._thread.start()
            self._run(self._listen())

    def report(self, doing: str) -> None:
        """Say what the node is doing now."""
        self._doing = doing

    def close(self) -> None:
        """Release the port. Idempotent."""
        if self._loop is not None:
            self._run(self._end())
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
            self._loop = None

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        """Wait until the thread has done it."""
        assert self._loop is not None, "open"
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _listen(self) -> None:
        self._server = web.Server(self._answer, access_log=None, logger=_SILENT)
        self._listener: PlainListener | TlsListener | None = None
        with suppress(OSError):
            self._listener = await listen(self._host, self._port, self._connect, self._tls)

    def _connect(self) -> asyncio.Protocol:
        client = self._server()
        limit_s = _CLIENT_S if len(self._server.connections) < _CLIENTS_MAX else 0.0
        asyncio.get_running_loop().call_later(limit_s, client.force_close)
        return client

    async def _end(self) -> None:
        if self._listener is not None:
            self._listener.close()
        await self._server.shutdown(_END_S)
        if self._listener is not None:
            await self._listener.wait_closed()

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        path = request.path
        code: ErrorCode | None = None
        if path == "/health/live":
            status, body = 200, "live\nok   process: it opens its data\n"
        elif path.startswith("/v1/"):
            # Consul's clients retry only after these words; after a 503 they give up their locks.
            status, body = 500, "No cluster leader"
            code = ErrorCode.NO_LEADER
        elif path != "/health" and not path.startswith("/health/"):
            status, body = 503, f"this node is starting ({self._doing}); nothing was stored\n"
            code = ErrorCode.UNAVAILABLE
        else:
            seconds = time.monotonic() - self._since
            word = "ready" if path in ("/health", "/health/ready") else "started"
            status, code = 503, ErrorCode.UNHEALTHY
            body = f"not {word}: started\nFAIL started: {self._doing}, for {seconds:.0f} s now\n"
        headers = {
            "Cache-Control": "no-store",
            "Retry-After": "1",
            "Server": "kvnode",
            "X-Kvnode-Node": self._name,
        }
        if code is not None:
            headers[ERROR_HEADER] = code
        answer = web.Response(status=status, text=body, headers=headers)
        answer.force_close()
        return answer


class ReportingSnapshotStore(FileSnapshotStore):
    """Reports how much of a snapshot has been read, while ``report`` is set."""

    report: Callable[[str], None] | None = None

    def read(self, handle: str) -> Iterator[bytes]:
        """Yield its chunks."""
        total = 0
        for chunk in super().read(handle):
            total += len(chunk)
            if self.report is not None:
                self.report(f"loading a snapshot, {total >> 20} MiB so far")
            yield chunk
