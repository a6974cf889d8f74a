"""How every part of this package sends a request: aiohttp, without what it does by itself."""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from ssl import SSLContext
from types import SimpleNamespace
from typing import Any

import aiohttp
from yarl import URL

from kvnode.client.failures import not_connected
from kvnode.client.routes import Outgoing, Reply
from kvnode.errors import BadRequest, KvnodeError, PeerUnreachable, RemoteProtocolError, Timeout
from kvnode.net.keepalive import notice_lost_host


@dataclass(frozen=True, slots=True)
class Connections:
    """Connections with the cluster's nodes, and how each request is sent.

    - The number of connections has no bound: blocking queries, feeds and waiting for a lock keep theirs for
      minutes, and behind aiohttp's limit of a hundred even the renewal of a session would wait.
    - Every request is sent once, and no redirect is followed: ``Requester`` decides what is sent again.
    - A connection breaks within seconds when the host at its other end is gone. Else a request on one that
      was kept open would wait until its time is over, with none left to ask another node.
    - A time-out before anything was sent is told from one after; see ``from_exception``.
    """

    pool: aiohttp.ClientSession
    """From ``open_pool``."""
    bases: Sequence[URL]
    """Base addresses of the nodes."""
    ssl: SSLContext | bool
    """As aiohttp takes it."""
    server_name: str | None
    """What certificates must be for; None: the host in the address."""
    connect_timeout_s: float

    def request(
        self,
        method: str,
        url: URL,
        *,
        timeout_s: float | None,
        silence_s: float | None = None,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send one request; its response is read inside of ``async with``.

        Args:
            method: HTTP method.
            url: Below one of ``bases``.
            timeout_s: For all of it; None: no limit.
            silence_s: For each piece of the answer; None: no limit.
            body: As aiohttp takes it.
            headers: Besides the usual ones.
        """
        return self.pool.request(
            method,
            url,
            data=body,
            headers=headers,
            timeout=aiohttp.ClientTimeout(
                total=timeout_s, sock_connect=self.connect_timeout_s, sock_read=silence_s
            ),
            allow_redirects=False,
            ssl=self.ssl,
            server_hostname=self.server_name if url.scheme == "https" else None,
        )

    async def ask(self, request: Outgoing, timeout_s: float) -> Reply:
        """See ``Sender``."""
        method, url, body, headers = request
        try:
            async with self.request(
                method, url, timeout_s=timeout_s, body=body, headers=headers
            ) as response:
                return Reply(response.status, response.headers, await response.read())
        except (aiohttp.ClientError, TimeoutError) as error:
            raise from_exception(error, str(url.origin())) from error

    async def close(self) -> None:
        """Close every connection."""
        await self.pool.close()


def open_pool(
    token: str = "", login: aiohttp.ClientMiddlewareType | None = None
) -> aiohttp.ClientSession:
    """Open a pool of connections that keeps the promises of ``Connections``.

    All requests show ``token``, or what ``login`` adds to them.
    """
    trace = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(_note_sent)
    trace.on_request_exception.append(_mark)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, socket_factory=_socket),
        middlewares=(_once,) if login is None else (login, _once),
        trace_configs=[trace],
        headers={"X-Consul-Token": token} if token else None,
    )


def _socket(address: tuple[Any, ...]) -> socket.socket:
    family, kind, protocol, *_ = address
    made = socket.socket(family, kind, protocol)
    notice_lost_host(made)
    return made


def from_exception(error: Exception, url: str) -> KvnodeError:
    """Translate what aiohttp raised while ``url`` was asked."""
    match error:
        case aiohttp.InvalidURL():
            return BadRequest(f"{url}: not an address")
        case aiohttp.ClientConnectorCertificateError():
            return not_connected(error.certificate_error, url)
        case aiohttp.ClientConnectorError():
            return not_connected(error.os_error, url)
        case aiohttp.ConnectionTimeoutError():
            return PeerUnreachable(f"{url}: cannot connect in time", took_effect="no")
        case TimeoutError() if getattr(error, _UNSENT, False):
            return Timeout(f"{url}: not connected in time", took_effect="no")
        case TimeoutError():
            return Timeout(f"{url}: no answer in time", took_effect="unknown")
        case (
            aiohttp.ClientPayloadError()
            | aiohttp.ClientOSError()
            | aiohttp.ServerDisconnectedError()
        ):
            return PeerUnreachable(f"{url}: the connection broke: {error}", took_effect="unknown")
        case _:
            return RemoteProtocolError(f"{url}: {error}")


_UNSENT = "kvnode_unsent"


async def _note_sent(
    _session: aiohttp.ClientSession,
    request: SimpleNamespace,
    _headers: aiohttp.TraceRequestHeadersSentParams,
) -> None:
    request.sent = True


async def _mark(
    _session: aiohttp.ClientSession,
    request: SimpleNamespace,
    failure: aiohttp.TraceRequestExceptionParams,
) -> None:
    if not hasattr(request, "sent"):
        setattr(failure.exception, _UNSENT, True)


async def _once(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Name a broken connection so that aiohttp does not send PUT and DELETE a second time by itself.

    It does when a kept connection breaks, although the first may have been executed.
    """
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientPayloadError(str(error)) from error
