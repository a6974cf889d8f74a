"""One HTTP connection of a benchmark, with one request in flight."""

import asyncio
from ipaddress import ip_address
from typing import Final, NamedTuple, cast

import httptools
from yarl import URL

from kvnode.cli.bench.plan import BenchPlan
from kvnode.cli.bench.results import Results

_RETRY_S: Final = 0.1
"""The delay before reconnecting. It grows with each consecutive failure."""
_RETRY_MAX_S: Final = 1.0
BODY_PREFIX_BYTES: Final = 512


class BenchResponse(NamedTuple):
    """An HTTP response."""

    status: int
    """The status code, or 0 if the connection broke or the request timed out."""
    body: bytes
    """The beginning of the body, unless the request had ``whole_body``."""
    retry_later: bool
    """Whether the response has a Retry-After header."""
    consul_index: int = 0
    """The value of X-Consul-Index."""
    body_bytes: int = 0
    """The length of the whole body."""


NO_RESPONSE: Final = BenchResponse(0, b"", retry_later=False)


class BenchConnection(asyncio.Protocol):
    """A connection to one of the plan's addresses, which fails over to the next address when it breaks.

    Await ``is_open`` before each ``request``, and call ``close`` at the end.
    """

    def __init__(self, plan: BenchPlan, results: Results, number: int) -> None:
        """Create the connection without opening it. ``number`` selects the first address."""
        self._plan = plan
        self._results = results
        self._target = number
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._response: asyncio.Future[BenchResponse] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._failures = 0
        """The number of consecutive failures."""
        self._whole_body = False
        self._closed = False
        self._base_path = self._headers = ""

    async def is_open(self) -> bool:
        """Connect if necessary. Return False on failure; the next call tries the next address."""
        if self._transport is not None:
            return True
        if self._failures:
            await asyncio.sleep(min(_RETRY_MAX_S, _RETRY_S * self._failures))
        address = self._address
        secure = address.scheme == "https"
        try:
            async with asyncio.timeout(self._plan.timeout_s):
                await self._loop.create_connection(
                    lambda: self,
                    cast("str", address.host),
                    cast("int", address.port),
                    ssl=self._plan.ssl if secure else None,
                    server_hostname=(self._plan.tls.server_name or address.host)
                    if secure
                    else None,
                )
        except OSError as error:  # includes TimeoutError
            self._failed(error.strerror or "cannot connect")
        return self._transport is not None

    def request(
        self, method: str, path: str, body: bytes | None = None, *, whole_body: bool = False
    ) -> asyncio.Future[BenchResponse]:
        """Send a request immediately. Its response arrives within the plan's ``timeout_s``."""
        self._whole_body = whole_body
        self._response = self._loop.create_future()
        if self._transport is None:
            self._finish(NO_RESPONSE)
        else:
            self._transport.write(self._head(method, path, body) + (body or b""))
            self._timer = self._loop.call_later(self._plan.timeout_s, self._transport.abort)
        return self._response

    @property
    def is_local(self) -> bool:
        """Whether the connection is open, and ends on this machine."""
        if self._transport is None:
            return False
        own, peer = (self._transport.get_extra_info(name) for name in ("sockname", "peername"))
        return bool(own and peer and (own[0] == peer[0] or ip_address(peer[0]).is_loopback))

    def close(self) -> None:
        """Close the connection without counting it as lost. ``is_open`` can open it again."""
        self._closed = True
        if self._transport is not None:
            self._transport.abort()

    @property
    def _address(self) -> URL:
        return self._plan.addresses[self._target % len(self._plan.addresses)]

    def _common_headers(self) -> str:
        address = self._address
        headers = {"Host": address.authority, **self._plan.headers.get(address, {})}
        if self._plan.token:
            headers["X-Consul-Token"] = self._plan.token
        return "".join(f"{name}: {value}\r\n" for name, value in headers.items())

    def _head(self, method: str, path: str, body: bytes | None) -> bytes:
        head = f"{method} {self._base_path}{path} HTTP/1.1\r\n{self._headers}"
        if body is not None:
            head += f"Content-Length: {len(body)}\r\n"
        return (head + "\r\n").encode()

    def _failed(self, reason: str) -> None:
        """Record a failure and switch to the next address."""
        self._results.note_lost_connection()
        self._results.note_reason(f"{self._address.authority}: {reason}")
        self._target += 1
        self._failures += 1

    # -- called by asyncio ----------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start with a new parser."""
        self._transport = cast("asyncio.Transport", transport)
        self._failures = 0
        self._closed = False
        self._parser = httptools.HttpResponseParser(self)
        self._reset_response()
        self._base_path = self._address.raw_path.rstrip("/")
        self._headers = self._common_headers()

    def data_received(self, data: bytes) -> None:
        """Feed the parser, which calls the ``on_…`` methods."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._results.note_reason(f"not HTTP: {error}")
            if self._transport is not None:
                self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the pending request."""
        self._transport = None
        if not self._closed:
            self._failed("the connection broke")
        self._finish(NO_RESPONSE)

    # -- called by httptools --------------------------------------------------------------------------

    def on_header(self, name: bytes, value: bytes) -> None:
        """Record the node's name, the index and the presence of Retry-After."""
        if len(name) == 13 and name.lower() == b"x-kvnode-node":
            self._results.note_node(value.decode("latin-1"))
        elif len(name) == 11 and name.lower() == b"retry-after":
            self._retry_later = True
        elif len(name) == 14 and name.lower() == b"x-consul-index" and value.isdigit():
            self._index = int(value)

    def on_body(self, body: bytes) -> None:
        """Buffer the body or its beginning."""
        self._body_bytes += len(body)
        if self._whole_body:
            self._body += body
        elif len(self._body) < BODY_PREFIX_BYTES:
            self._body += body[:BODY_PREFIX_BYTES]

    def on_message_complete(self) -> None:
        """Complete the pending request."""
        status = self._parser.get_status_code()
        response = BenchResponse(
            status, self._body, self._retry_later, self._index, self._body_bytes
        )
        self._reset_response()
        self._finish(response)

    def _reset_response(self) -> None:
        self._body = b""
        self._body_bytes = 0
        self._retry_later = False
        self._index = 0

    def _finish(self, response: BenchResponse) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._response is not None and not self._response.done():
            self._response.set_result(response)
