"""Sends requests with aiohttp, with its automatic retries, redirects and connection limit turned off."""

import math
import socket
from collections.abc import AsyncIterable, AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from ssl import SSLContext
from types import SimpleNamespace
from typing import Any

import aiohttp

from kvnode.client.failures import InvalidHttp, connection_broke, not_connected
from kvnode.client.network.login import Login
from kvnode.client.network.transport import PIECE_BYTES, UnreadResponse
from kvnode.client.routes import Outgoing, Reply
from kvnode.common.net.error_texts import reason_of_response
from kvnode.common.net.keepalive import enable_keepalive, expect_body
from kvnode.errors import (
    BadRequest,
    ClientClosed,
    KvnodeError,
    PeerUnreachable,
    Reason,
    Timeout,
)


@dataclass(frozen=True, slots=True)
class Connections:
    """The ``HttpTransport`` of one event loop.

    - The number of connections is unlimited. Blocking queries, feeds and lock waits hold theirs for
      minutes, and with aiohttp's limit of 100 even a session renewal would have to queue.
    - Every request is sent once and redirects are not followed, because ``Requester`` decides about
      retries.
    - A connection fails within seconds if the remote host disappears. Otherwise a request on an idle
      connection would use up its whole timeout, leaving none to try another node.
    - A timeout before the request was sent is distinguished from one after; see ``from_exception``.
    """

    pool: aiohttp.ClientSession
    """The session from ``open_pool``."""
    tls: Callable[[], SSLContext | bool] | None
    """Returns the ``ssl`` argument for aiohttp. None selects its default."""
    server_name: str | None
    """The name to verify certificates against. None means the host in the address."""
    connect_timeout_s: float

    def _request(
        self,
        request: Outgoing,
        timeout_s: float,
        silence_s: float = math.inf,
        upload: AsyncIterable[bytes] | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        if self.pool.closed:
            raise ClientClosed("the client was closed; start the operation again")
        method, url, body, headers = request
        return self.pool.request(
            method,
            url,
            data=body if upload is None else upload,
            headers=headers,
            timeout=aiohttp.ClientTimeout(
                total=_finite(timeout_s),
                sock_connect=_finite(self.connect_timeout_s),
                sock_read=_finite(silence_s),
            ),
            allow_redirects=False,
            ssl=self.tls() if self.tls else True,
            server_hostname=self.server_name if url.scheme == "https" else None,
        )

    async def send(self, request: Outgoing, timeout_s: float) -> Reply:
        """Send a request once, and return the response regardless of its status."""
        try:
            async with self._request(request, timeout_s) as response:
                return Reply(response.status, response.headers, await response.read())
        except (aiohttp.ClientError, TimeoutError) as error:
            raise from_exception(error, str(request.url.origin())) from error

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
        try:
            async with self._request(request, timeout_s, silence_s, upload) as response:
                # The login may have consumed the body of a denial, which only ``read`` returns again.
                denial = [await response.read()] if response.status == 403 else []

                async def read() -> bytes:
                    return denial.pop() if denial else await response.content.read(PIECE_BYTES)

                yield UnreadResponse(response.status, response.headers, read)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise from_exception(error, str(request.url.origin())) from error

    async def close(self) -> None:
        """Close every connection."""
        await self.pool.close()


def open_pool(token: str, login: Login | None, headers: Mapping[str, str]) -> aiohttp.ClientSession:
    """Open an aiohttp session with the behaviour that ``Connections`` describes.

    Every request carries ``headers``, and ``token`` or the token of ``login``.
    """
    trace = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(_note_sent)
    trace.on_request_exception.append(_mark_unsent)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, socket_factory=_socket),
        middlewares=(_prevent_retry,)
        if login is None
        else (partial(_add_token, login), _prevent_retry),
        trace_configs=[trace],
        skip_auto_headers=("Accept-Encoding",),  # on a LAN, gzip costs more time than it saves
        request_class=_SizeAwareRequest,
        headers={**headers, "X-Consul-Token": token} if token else headers,
    )


class _SizeAwareRequest(aiohttp.ClientRequest):
    async def send(self, conn: aiohttp.connector.Connection) -> aiohttp.ClientResponse:
        if conn.transport is not None and (sock := conn.transport.get_extra_info("socket")):
            expect_body(sock, int(self.headers.get("Content-Length", 0)))
        return await super().send(conn)


async def _add_token(
    login: Login, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    secret = request.headers["X-Consul-Token"] = await login.token(request.url)
    response = await send(request)
    if response.status != 403:
        return response
    if reason_of_response(response.headers, await response.read()) != Reason.ACL_NOT_FOUND:
        return response
    login.forget(secret)
    if isinstance(request.body, aiohttp.AsyncIterablePayload):
        return response  # a streamed body cannot be sent again
    request.headers["X-Consul-Token"] = await login.token(request.url)
    return await send(request)


def _finite(limit_s: float) -> float | None:
    return None if limit_s == math.inf else limit_s


def _socket(address: tuple[Any, ...]) -> socket.socket:
    family, kind, protocol, *_ = address
    sock = socket.socket(family, kind, protocol)
    enable_keepalive(sock)
    return sock


def from_exception(error: Exception, url: str) -> KvnodeError:
    """Translate an exception that aiohttp raised during a request to ``url``."""
    match error:
        case aiohttp.InvalidURL():
            return BadRequest(f"{url}: not a valid address")
        case aiohttp.ClientConnectorCertificateError():
            return not_connected(error.certificate_error, url)
        case aiohttp.ClientConnectorError():
            return not_connected(error.os_error, url)
        case aiohttp.ConnectionTimeoutError():
            return PeerUnreachable(f"{url}: cannot connect in time", took_effect="no")
        case TimeoutError() if getattr(error, _UNSENT, False):
            return Timeout(f"{url}: not connected in time", took_effect="no")
        case TimeoutError():
            return Timeout(f"{url}: no response in time", took_effect="unknown")
        case (
            aiohttp.ClientPayloadError()
            | aiohttp.ClientOSError()
            | aiohttp.ServerDisconnectedError()
        ):
            return connection_broke(error, url)
        case _:
            return InvalidHttp(f"{url}: {error}")


_UNSENT = "kvnode_unsent"


async def _note_sent(
    _session: aiohttp.ClientSession,
    request: SimpleNamespace,
    _headers: aiohttp.TraceRequestHeadersSentParams,
) -> None:
    request.sent = True


async def _mark_unsent(
    _session: aiohttp.ClientSession,
    request: SimpleNamespace,
    failure: aiohttp.TraceRequestExceptionParams,
) -> None:
    if not hasattr(request, "sent"):
        setattr(failure.exception, _UNSENT, True)


async def _prevent_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Change the type of a connection error, so that aiohttp does not retry the request.

    aiohttp resends PUT and DELETE when a reused connection breaks, although the first attempt may have
    been applied.
    """
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientPayloadError(str(error)) from error
