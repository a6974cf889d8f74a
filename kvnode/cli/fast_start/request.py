"""Sends one request with the standard library's HTTP client, which imports much faster than aiohttp."""

import os
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from http.client import HTTPConnection, HTTPException, HTTPMessage
from typing import TYPE_CHECKING, Final, NamedTuple

from kvnode.client.environment import basic_authorization

if TYPE_CHECKING:
    from kvnode.client.tls import ClientTls

CONNECT_S: Final = 3.0
# These equal the intervals in ``client.network.stalls``, which is too slow to import.
OVERDUE_S: Final = 3.0
PROBE_S: Final = 2.0


class ConnectionOptions(NamedTuple):
    """The addresses and credentials for connecting to a cluster."""

    host: str
    port: int
    addresses: Sequence[str]
    """All addresses. The first is ``host`` and ``port``; only the fallback uses the others."""
    timeout_s: float
    token: str
    tls: ClientTls | None = None
    """The TLS settings, or None for plain HTTP."""
    http_auth: str = ""
    """``user:password`` for a proxy in front of the cluster."""


class FastResponse(NamedTuple):
    """An HTTP response."""

    status: int
    headers: HTTPMessage | Mapping[str, str]
    body: bytes


class Failure(NamedTuple):
    """An attempt that got no response."""

    error: Exception
    connected: bool
    """Whether the request may have been sent."""


class FastRequest:
    """A request that is sent once."""

    def __init__(
        self,
        target: ConnectionOptions,
        method: str,
        path: str,
        query: Sequence[tuple[str, str]] = (),
        body: bytes | None = None,
    ) -> None:
        """Prepare the request. The path and query must already be encoded."""
        self.target = target
        self.method = method
        self.path = path
        self.query = query
        self.body = body
        self.key = "" if method == "GET" else os.urandom(16).hex()
        """The Idempotency-Key of a write."""
        self.deadline = time.monotonic() + target.timeout_s

    def is_expected_response(self, reply: FastResponse) -> bool:
        """Whether the response is a success, or the 404 of a missing key."""
        if "X-Kvnode-Denied" in reply.headers:  # the client turns it into an error
            return False
        if reply.status == 404:
            return self.method == "GET" and "X-Consul-Index" in reply.headers
        kind = reply.headers.get("Content-Type") or ""
        is_marked = "X-Kvnode-Node" in reply.headers or "X-Consul-Index" in reply.headers
        if not is_marked and reply.body.strip() not in (b"true", b"false"):
            return False  # the client decides whether a proxy sent it
        return reply.status == 200 and not kind.startswith("text/html")

    def send(self) -> FastResponse | Failure:
        """Make one attempt, without retries."""
        target = self.target
        connection = HTTPConnection(
            target.host, target.port, timeout=min(CONNECT_S, target.timeout_s)
        )
        try:
            connection.connect()
            if target.tls is not None:
                connection.sock = target.tls.context().wrap_socket(
                    connection.sock, server_hostname=target.host
                )
        except (OSError, ValueError, OverflowError) as error:
            connection.close()
            return Failure(error, connected=False)
        headers = {"X-Consul-Token": target.token} if target.token else {}
        headers |= basic_authorization(target.http_auth)
        if self.key:
            headers["Idempotency-Key"] = self.key
        query = "&".join(f"{name}={value}" if value else name for name, value in self.query)
        try:
            connection.sock.settimeout(max(0.1, self.deadline - time.monotonic()))
            path = f"{self.path}?{query}" if query else self.path
            can_fail_over = len(target.addresses) > 1
            with _abort_if_stalled(target, connection.sock) if can_fail_over else nullcontext():
                connection.request(self.method, path, self.body, headers)
                response = connection.getresponse()
                return FastResponse(response.status, response.headers, response.read())
        except (OSError, HTTPException) as error:
            return Failure(error, connected=True)
        finally:
            connection.close()


@contextmanager
def _abort_if_stalled(target: ConnectionOptions, connection: socket.socket) -> Iterator[None]:
    """Probe the node while the request is overdue, as the full client does (``client.network.stalls``).

    Raises:
        TimeoutError: The probe timed out too, and the connection was shut down.
    """
    from threading import Event, Thread

    finished, stalled = Event(), Event()
    alone = target._replace(addresses=target.addresses[:1], timeout_s=PROBE_S)

    def watch() -> None:
        while not finished.wait(OVERDUE_S):
            probed = FastRequest(alone, "GET", "/v1/status/leader", [("stale", "")]).send()
            if isinstance(probed, Failure) and isinstance(probed.error, TimeoutError):
                stalled.set()
                with suppress(OSError):
                    # The override in SSLSocket would discard the TLS state of the reading thread.
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)
                return

    Thread(target=watch, daemon=True).start()
    try:
        yield
    finally:
        finished.set()
        if stalled.is_set():  # even after a response, because its body may be incomplete
            raise TimeoutError
