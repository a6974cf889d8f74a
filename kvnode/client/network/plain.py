"""Sends requests over plain sockets, with or without an event loop.

It serves the synchronous client, the background work of both clients, and the command line, which would spend
most of its time importing aiohttp.
"""

import errno
import math
import ssl
import time
import weakref
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from types import SimpleNamespace
from typing import Any, Final

from multidict import CIMultiDict
from yarl import URL

from kvnode import __version__
from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.scope import Expired
from kvnode.client.failures import InvalidHttp, connection_broke, not_connected
from kvnode.client.network.channel import Channel, connect
from kvnode.client.network.login import Login
from kvnode.client.network.resolver import resolve
from kvnode.client.network.transport import UnreadResponse
from kvnode.client.routes import Outgoing, Reply
from kvnode.common.net.error_texts import reason_of_response
from kvnode.errors import PeerUnreachable, Reason, Timeout

_IDLE_S: Final = 15.0
"""An idle connection is not reused after this time, because a proxy may be about to close it."""
_HEADERS_MAX: Final = 200
_Idle = dict[str, deque[tuple[float, Channel]]]
"""The idle connections to each origin with the time of their last use, oldest first."""


class PlainPool:
    """An ``HttpTransport`` that threads and event loops can share. It behaves like ``Connections``."""

    def __init__(
        self,
        tls: Callable[[], ssl.SSLContext] | None,
        server_name: str | None,
        connect_timeout_s: float,
        token: str = "",
        login: Login | None = None,
        *,
        headers: Mapping[str, str],
        keep_alive: bool,
    ) -> None:
        self._tls, self._server_name = tls, server_name
        self._connect_timeout_s = connect_timeout_s or math.inf
        self._token, self._login = token, login
        self._default_headers = headers
        self._keep_alive = keep_alive
        self._idle: _Idle = {}
        self._cookies: Any = None
        """A ``CookieJar``, once a load balancer has set a cookie to keep this client on one node."""
        weakref.finalize(self, _close_all, self._idle)

    async def send(self, request: Outgoing, timeout_s: float) -> Reply:
        """Send a request once, and return the response regardless of its status."""
        async with self.stream(request, timeout_s) as response:
            return Reply(response.status, response.headers, await response.read_all())

    @asynccontextmanager
    async def stream(
        self,
        request: Outgoing,
        timeout_s: float = math.inf,
        *,
        silence_s: float = math.inf,
        upload: AsyncIterable[bytes] | None = None,
    ) -> AsyncIterator[UnreadResponse]:
        """See ``HttpTransport.stream``."""
        deadline, origin = time.monotonic() + timeout_s, str(request.url.origin())
        for is_last in (upload is not None, True):  # a streamed body cannot be sent again
            try:
                async with runtime.timeout(deadline - time.monotonic()):
                    token = await self._login.token(request.url) if self._login else self._token
                    headers = self._headers(request, token)
                    reused = self._reuse(origin)
                    channel = reused or await self._connect(request.url, origin)
            except Expired:
                raise Timeout(f"{origin}: not connected in time", took_effect="no") from None
            channel.deadline, channel.silence_s = deadline, silence_s
            exchange = _Exchange(channel, origin, is_reused=channel is reused)
            try:
                response = await exchange.begin(request._replace(headers=headers), upload)
                if "Set-Cookie" in response.headers:
                    self._store_cookies(request.url, exchange.headers)
                if self._login is not None and response.status == 403:
                    exchange.unread = await response.read_all()
                    reason = reason_of_response(response.headers, exchange.unread)
                    if reason == Reason.ACL_NOT_FOUND:
                        self._login.forget(token)
                        if not is_last:
                            continue
                yield response
                return
            finally:
                if exchange.is_reusable and self._keep_alive:
                    self._idle.setdefault(origin, deque()).append((time.monotonic(), channel))
                else:
                    channel.close()

    async def close(self) -> None:
        """Close the idle connections, and each of the others when its request ends."""
        self._keep_alive = False
        _close_all(self._idle)

    def _headers(self, request: Outgoing, token: str) -> dict[str, str]:
        url = request.url
        headers = {
            "Host": url.host_port_subcomponent or "",
            "User-Agent": f"kvnode/{__version__}",
            "Accept": "*/*",
            "Connection": "keep-alive" if self._keep_alive else "close",
            **self._default_headers,
        }
        if request.body or request.method != "GET":
            headers["Content-Length"] = str(memoryview(request.body or b"").nbytes)
        if url.user or url.password:
            basic = b64encode(f"{url.user or ''}:{url.password or ''}".encode("latin-1")).decode()
            headers["Authorization"] = f"Basic {basic}"
        if self._cookies is not None:
            self._cookies.add_cookie_header(carrier := _cookie_request(url))
            headers |= carrier.unredirected_hdrs
        return {**headers, **request.headers, **({"X-Consul-Token": token} if token else {})}

    def _store_cookies(self, url: URL, headers: CIMultiDict[str]) -> None:
        from http.cookiejar import CookieJar  # slow to import

        if self._cookies is None:
            self._cookies = CookieJar()
        response = SimpleNamespace(info=lambda: SimpleNamespace(get_all=headers.getall))
        self._cookies.extract_cookies(response, _cookie_request(url))

    def _reuse(self, origin: str) -> Channel | None:
        with suppress(LookupError):  # none is left
            idle = self._idle[origin]
            while idle[0][0] < time.monotonic() - _IDLE_S:
                idle.popleft()[1].close()
            while not (channel := idle.pop()[1]).is_reusable():
                channel.close()
            return channel
        return None

    async def _connect(self, url: URL, origin: str) -> Channel:
        context = None
        if url.scheme == "https":
            assert self._tls is not None, "https:// has a context"
            context = self._tls()
        name = self._server_name or (url.raw_host or "").rstrip(".")
        try:
            return await connect(await resolve(url), self._connect_timeout_s, context, name)
        except Expired:
            raise PeerUnreachable(f"{origin}: cannot connect in time", took_effect="no") from None
        except (OSError, ValueError) as error:  # UnicodeError for an invalid host name
            if _is_from_signal_handler(error):
                raise
            raise not_connected(error, origin) from error


class _Exchange:
    """One request and its response (RFC 9112)."""

    def __init__(self, channel: Channel, origin: str, *, is_reused: bool) -> None:
        self._channel, self._origin, self._is_reused = channel, origin, is_reused
        self.headers: CIMultiDict[str] = CIMultiDict()
        self._left: int | None = 0
        """The unread bytes of the body or its current chunk. None if it ends with the connection."""
        self._has_chunks = self._will_close = self.is_reusable = False
        self.unread = b""
        """Bytes of the body for the next read to return."""

    async def begin(self, request: Outgoing, upload: AsyncIterable[bytes] | None) -> UnreadResponse:
        method, url, body, headers = request
        if not method.replace("-", "").isalpha():
            raise ValueError(f"{method!r} is not an HTTP method")
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        head = f"{method} {url.raw_path_qs} HTTP/1.1\r\n{lines}\r\n".encode()
        self._channel.expect_body(int(headers.get("Content-Length", 0)))
        if await self._send(head + bytes(body or b"")) and upload is not None:
            async for piece in upload:
                if not await self._send(piece):
                    break
        with self._translating_errors():
            while (status := await self._read_head()) < 200:  # interim, such as 103 Early Hints
                self.headers.clear()
            if method != "HEAD" and status not in (204, 304):
                self._has_chunks = self.headers.get("Transfer-Encoding", "").lower() == "chunked"
                length = "0" if self._has_chunks else self.headers.get("Content-Length")
                self._left = None if length is None else _size(length, 10)
        return UnreadResponse(status, self.headers, self._read)

    async def _send(self, data: bytes) -> bool:
        """Return False if the server has closed the connection. It may have sent its reason first."""
        with self._translating_errors(), suppress(ConnectionError):
            await self._channel.sendall(data)
            return True
        return False

    async def _read_head(self) -> int:
        version, _, status = (first := await self._channel.read_line()).partition(" ")
        if not version.startswith("HTTP/1."):
            raise ValueError(repr(first[:100]))
        while line := await self._channel.read_line():
            name, _, value = line.partition(":")
            self.headers.add(name.strip(), value.strip())
            if len(self.headers) > _HEADERS_MAX:
                raise ValueError("too many headers")
        default = "close" if version == "HTTP/1.0" else ""
        code = int(status.lstrip()[:3])
        # After a server's error, a new connection lets a load balancer choose another node.
        self._will_close = code >= 500 or "close" in self.headers.get("Connection", default).lower()
        return code

    async def _read(self) -> bytes:
        data, self.unread, channel = self.unread, b"", self._channel
        with self._translating_errors():
            if self._has_chunks and not self._left:
                line = await channel.read_line() or await channel.read_line()  # after a chunk's end
                self._left = _size(line.partition(";")[0], 16)
                self._has_chunks = self._left > 0
                while not self._has_chunks and await channel.read_line():  # trailers
                    pass
            if self._left == 0:
                self.is_reusable = not self._will_close
            elif not data:
                data = await channel.read(self._left)
                self._left = self._left and self._left - len(data)
        return data

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        origin = self._origin
        try:
            yield
        except Expired:
            raise Timeout(f"{origin}: no response in time", took_effect="unknown") from None
        except OSError as error:
            if _is_from_signal_handler(error):
                raise
            raise connection_broke(error, origin, was_reused=self._is_reused) from error
        except ValueError as error:
            raise InvalidHttp(f"{origin}: invalid HTTP response: {error!s:.200}") from error


def _size(text: str, base: int) -> int:
    if (size := int(text, base)) < 0:
        raise ValueError(f"negative length {size}")
    return size


def _cookie_request(url: URL) -> Any:
    from urllib.request import Request  # slow to import

    return Request(str(url.with_user(None)))


def _is_from_signal_handler(error: Exception) -> bool:
    """Recognize an application's timeout between two waits. ``CancelScope`` handles those during a wait."""
    return isinstance(error, TimeoutError) and error.errno in (None, errno.ETIME)


def _close_all(idle: _Idle) -> None:
    for channels in idle.copy().values():
        with suppress(IndexError):
            while True:
                channels.pop()[1].close()
