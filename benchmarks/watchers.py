"""Measures the time from a write to the responses of the blocking queries that wait for it."""

import asyncio
import re
import resource
import select
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from statistics import median
from typing import Self

from httptools import HttpResponseParser
from isal.isal_zlib import crc32
from yarl import URL

from benchmarks.loader import read_body
from benchmarks.loads import Request
from benchmarks.processes import HarnessError
from benchmarks.stats import Throughput

CONNECTIONS_MAX = 100_000
_RECEIVE_BYTES = 64 * 1024
_SETTLE_S = 0.5
_TIMEOUT_S = 120.0


def raise_file_limit() -> None:
    """Raise the file descriptor limit as far as allowed, for this process and the nodes that it starts."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (CONNECTIONS_MAX, hard):
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, max(wanted, hard)))
        except OSError, ValueError:
            continue
        return


class Client:
    """A minimal HTTP client with one connection to one node."""

    def __init__(self, port: int) -> None:
        self._port = port

    async def open(self, source: str = "") -> Self:
        """Connect, from the loopback address ``source`` if it is given."""
        self._reader, self._writer = await asyncio.open_connection(
            "127.0.0.1", self._port, local_addr=(source, 0) if source else None
        )
        return self

    def send(self, method: str, target: str, body: bytes = b"", headers: str = "") -> None:
        """Send a request. ``headers`` holds extra header lines, each ending with CRLF."""
        self._writer.write(Request(method, target, body, headers).encode())

    async def read_response(self) -> tuple[dict[str, str], bytes]:
        """Read one response and return its headers and body.

        Raises:
            HarnessError: The status is not 200, or no response arrived.
        """
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                head = await self._reader.readuntil(b"\r\n\r\n")
                body = await read_body(self._reader, head)
        except (OSError, EOFError) as error:
            raise HarnessError(f"no response: {error!r}") from error
        if not head.startswith(b"HTTP/1.1 200"):
            raise HarnessError(f"{head.splitlines()[0]!r}: {body[:200]!r}")
        fields = re.findall(r"\n([^:]+): *([^\r]*)", head.decode("latin-1"))
        return {name.lower(): value for name, value in fields}, body

    async def request(
        self, method: str, target: str, body: bytes = b""
    ) -> tuple[dict[str, str], bytes]:
        self.send(method, target, body)
        return await self.read_response()

    def close(self) -> None:
        self._writer.transport.abort()


class _Watcher:
    """One blocking query. With a task and a stream for each, the client would be slower than the servers."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._parser = HttpResponseParser(self)
        self.checksum = 0
        self.is_complete = False

    def on_body(self, chunk: bytes) -> None:
        self.checksum = crc32(chunk, self.checksum)

    def on_message_complete(self) -> None:
        self.is_complete = True

    def receive(self) -> None:
        data = self._connection.recv(_RECEIVE_BYTES)
        self._parser.feed_data(data)
        if not data or (self.is_complete and self._parser.get_status_code() != 200):
            raise HarnessError(f"a blocking query failed: {data[:400]!r}")


def _request(connection: HTTPConnection, request: Request) -> tuple[str | None, bytes]:
    """Return the index and the body of a successful response."""
    connection.request(request.method, request.path, request.body or None)
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise HarnessError(f"status {response.status}: {body[:200]!r}")
    return response.getheader("X-Consul-Index"), body


def _receive_all(poller: select.epoll, watchers: dict[int, _Watcher]) -> None:
    waiting = len(watchers)
    while waiting:
        ready = poller.poll(_TIMEOUT_S)
        if not ready:
            raise HarnessError(f"{waiting} watchers received no response")
        for descriptor, _ in ready:
            watchers[descriptor].receive()
            waiting -= watchers[descriptor].is_complete


def time_wakeup(url: str, path: str, change: Request, count: int) -> float:
    """Return the seconds from sending ``change`` until ``count`` watchers of ``path`` have the new body.

    ``path`` must have a query string.

    Raises:
        HarnessError: A request failed, or a watcher received another body.
        OSError: A connection failed.
    """
    address = "127.0.0.1", URL(url).port or 80
    with ExitStack() as stack:
        writer = stack.enter_context(closing(HTTPConnection(*address, timeout=_TIMEOUT_S)))
        index, before = _request(writer, Request("GET", path))
        poller, watchers = stack.enter_context(select.epoll()), {}
        for _ in range(count):
            connection = stack.enter_context(socket.create_connection(address, _TIMEOUT_S))
            connection.sendall(Request("GET", f"{path}&index={index}").encode())
            connection.setblocking(False)
            poller.register(connection, select.EPOLLIN)
            watchers[connection.fileno()] = _Watcher(connection)
        time.sleep(_SETTLE_S)
        writer.close()  # a new connection is served after the node has read the others
        _request(writer, Request("GET", "/v1/status/leader"))
        began = time.perf_counter()
        _request(writer, change)
        _receive_all(poller, watchers)
        seconds = time.perf_counter() - began
        _, after = _request(writer, Request("GET", path))
    if after == before or {each.checksum for each in watchers.values()} != {crc32(after)}:
        raise HarnessError("a watcher did not receive the change")
    return seconds


def run_watchers(
    url: str, change: Request, *, connections: int, seconds: float, on_start: Callable[[], None]
) -> Throughput:
    """Repeat ``change`` on a watched key for ``seconds``. Only the wake-ups count as measured time."""
    on_start()
    end, times = time.monotonic() + seconds, []
    while not times or time.monotonic() < end:
        unique = change._replace(body=b"%b%d" % (change.body, len(times)))
        times.append(time_wakeup(url, f"{change.path}?raw", unique, connections))
    slowest_ms = max(times) * 1e3
    return Throughput(connections * len(times), sum(times), median(times) * 1e3, slowest_ms)
