"""Sends requests from the calling thread, without an event loop."""

from __future__ import annotations

import math
import socket
import ssl
import time
import weakref
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from http.client import HTTPException, HTTPResponse
from http.cookiejar import CookieJar
from typing import TYPE_CHECKING, Final, cast
from urllib.request import Request

from multidict import CIMultiDict
from yarl import URL

from kvnode.client.channel import Channel
from kvnode.client.failures import InvalidHttp, not_connected
from kvnode.client.plain import serialize
from kvnode.client.resolver import resolve
from kvnode.client.routes import Outgoing, Reply
from kvnode.client.scope import Expired, current_scope
from kvnode.client.transport import PIECE_BYTES, UNKNOWN_TOKEN, Stream
from kvnode.errors import PeerUnreachable, Timeout

if TYPE_CHECKING:
    from kvnode.client.login import Login

_IDLE_S: Final = 15.0
"""An idle connection is not reused after this time, because a proxy may be about to close it."""
_Idle = dict[str, deque[tuple[float, Channel]]]
"""The idle connections to each origin with the time of their last use, oldest first."""


class BlockingPool:
    """A thread-safe ``Transport``, with the behaviour that ``Connections`` describes."""

    def __init__(
        self,
        bases: Sequence[URL],
        context: ssl.SSLContext | bool,
        server_name: str | None,
        connect_timeout_s: float,
        token: str = "",
        login: Login | None = None,
    ) -> None:
        """Create the pool without connecting."""
        self.bases = bases
        self._context = context
        self._server_name = server_name
        self._connect_timeout_s = connect_timeout_s or math.inf
        self._token = token
        self._login = login
        self._idle: _Idle = {}
        self._is_closed = False
        self._cookies = CookieJar()
        """A load balancer may use a cookie to keep a client on one node."""
        self._has_cookies = False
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
    ) -> AsyncIterator[Stream]:
        """See ``Transport.stream``."""
        deadline, origin = time.monotonic() + timeout_s, str(request.url.origin())
        for is_last in (upload is not None, True):  # a streamed body cannot be sent again
            try:
                with current_scope().timeout(deadline - time.monotonic()):
                    token = self._token
                    if self._login is not None:
                        token = await self._login.token(request.url)
                    channel = self._reuse(origin) or await self._connect(request.url, origin)
            except Expired:
                raise Timeout(f"{origin}: not connected in time", took_effect="no") from None
            channel.deadline, channel.silence_s = deadline, silence_s
            exchange = _Exchange(channel, self._with_cookies(request), origin)
            try:
                response = await exchange.begin(token, upload)
                if "Set-Cookie" in response.headers:
                    self._cookies.extract_cookies(exchange.response, _cookie_request(request))
                    self._has_cookies = True
                if self._login is not None and response.status == 403:
                    exchange.unread = await response.read_all()
                    if exchange.unread == UNKNOWN_TOKEN:
                        self._login.forget(token)
                        if not is_last:
                            continue
                yield response
                return
            finally:
                if exchange.is_reusable and not self._is_closed:
                    self._idle.setdefault(origin, deque()).append((time.monotonic(), channel))
                else:
                    channel.close()

    async def close(self) -> None:
        """Close the idle connections, and each of the others when its request ends."""
        self._is_closed = True
        _close_all(self._idle)

    def _with_cookies(self, request: Outgoing) -> Outgoing:
        if not self._has_cookies:
            return request
        self._cookies.add_cookie_header(carrier := _cookie_request(request))
        return request._replace(headers={**carrier.unredirected_hdrs, **request.headers})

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
        failure = PeerUnreachable(f"{origin}: the host name has no address", took_effect="no")
        try:
            addresses = await resolve(url)
        except (OSError, ValueError) as error:  # UnicodeError for an invalid host name
            raise not_connected(error, origin) from error
        for family, kind, protocol, _, address in addresses:
            try:
                with ExitStack() as on_failure, current_scope().timeout(self._connect_timeout_s):
                    channel = Channel(socket.socket(family, kind, protocol))
                    on_failure.callback(channel.close)
                    channel.connect(address)
                    if url.scheme == "https":
                        assert not isinstance(self._context, bool), "https:// has a context"
                        name = self._server_name or (url.raw_host or "").rstrip(".")
                        channel.start_tls(self._context, name)
                    on_failure.pop_all()
                    return channel
            except Expired:
                failure = PeerUnreachable(f"{origin}: cannot connect in time", took_effect="no")
            except ssl.SSLError as error:  # the next address would only hide the reason
                raise not_connected(error, origin) from error
            except OSError as error:
                if _is_from_signal_handler(error):
                    raise
                failure = not_connected(error, origin)
        raise failure


class _Exchange:
    """One request and its response."""

    def __init__(self, channel: Channel, request: Outgoing, origin: str) -> None:
        self._channel = channel
        self._request = request
        self._origin = origin
        self.response = HTTPResponse(cast(socket.socket, channel), method=request.method)
        self.unread = b""
        """Bytes of the body for the next read to return."""
        self.is_reusable = False

    async def begin(self, token: str, upload: AsyncIterable[bytes] | None) -> Stream:
        request, url = self._request, self._request.url
        if url.user or url.password:
            basic = b64encode(f"{url.user or ''}:{url.password or ''}".encode("latin-1")).decode()
            request = request._replace(
                headers={"Authorization": f"Basic {basic}", **request.headers}
            )
        if self._send(serialize(request, token, keep_alive=True)) and upload is not None:
            async for piece in upload:
                if not self._send(piece):
                    break
        with self._translating_errors():
            self.response.begin()
        self._channel.may_end = self.response.length is None and not self.response.chunked
        return Stream(self.response.status, CIMultiDict(self.response.getheaders()), self._read)

    def _send(self, data: bytes) -> bool:
        """Return False if the server has closed the connection. It may have sent its reason first."""
        with self._translating_errors(), suppress(ConnectionError):
            self._channel.sendall(data)
            return True
        return False

    async def _read(self) -> bytes:
        data, self.unread = self.unread, b""
        with self._translating_errors():
            data = data or self.response.read1(PIECE_BYTES)
        self.is_reusable = not data and not self.response.will_close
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
            raise PeerUnreachable(
                f"{origin}: the connection broke: {error}", took_effect="unknown"
            ) from error
        except HTTPException as error:
            raise InvalidHttp(f"{origin}: invalid HTTP response: {error!r:.200}") from error


def _cookie_request(request: Outgoing) -> Request:
    return Request(str(request.url.with_user(None)))


def _is_from_signal_handler(error: Exception) -> bool:
    """Whether the application raised the error, typically on SIGALRM. It must not cause a retry."""
    return isinstance(error, TimeoutError) and error.errno is None


def _close_all(idle: _Idle) -> None:
    for channels in idle.copy().values():
        with suppress(IndexError):
            while True:
                channels.pop()[1].close()
