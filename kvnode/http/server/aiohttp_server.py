"""The aiohttp server, which serves every route.

It uses aiohttp's low-level server instead of ``web.Application``, whose router would decode and
normalize the path. Consul's path rules are exact, so ``router`` must see the request line as the client
wrote it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from aiohttp import web
from multidict import CIMultiDict

from kvnode.errors import KvnodeError, LimitExceeded
from kvnode.http import errors
from kvnode.http.admission import LARGE_RESPONSE_BYTES, LINGER_S, AdmissionControl
from kvnode.http.bodies import Stream, Upload
from kvnode.http.context import HttpSettings
from kvnode.http.messages import TEXT_TYPE, Response, encode, header_pairs, with_deny_policy
from kvnode.http.operations import Request
from kvnode.http.query_options import secret_of
from kvnode.http.request_counters import RequestCounters
from kvnode.http.router import RouteMatch, Router
from kvnode.http.runner import Runner
from kvnode.http.server.headers import (
    HEADERS_TOO_LARGE,
    LINES_MAX,
    PART_OF_END,
    SLOW,
    UNKNOWN,
    URL_TOO_LONG,
    bearer_of,
    configured_head,
    missing_after,
)
from kvnode.http.server.io_batching import IoBatcher, is_batchable
from kvnode.http.server.perimeter import Perimeter
from kvnode.http.server.rate_limit import ClientLimits
from kvnode.http.server.streams import Streams
from kvnode.http.server.uploads import Uploads, send_continue, translate_body_errors
from kvnode.net.api_error import ApiError
from kvnode.scheduling.budget import TimeBudget

SERVER = "kvnode"
"""The value of the ``Server`` header."""
_METHODS = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"})
WRITES = frozenset({"PUT", "POST", "DELETE"})
_BAD_TARGET = Response(400, TEXT_TYPE, b"400 Bad Request: invalid request target")
_OVERLOAD_EXEMPT = (b"/health", b"/metrics")
"""Paths that are served even under overload, so that probes and monitoring keep working."""
_UNLIMITED = (*_OVERLOAD_EXEMPT, b"/v1/status/", b"/v1/operator/", b"/v1/session/renew/")
"""Paths that are exempt from rate limits: probes, operator requests and session renewals."""
_NO_CERTIFICATE_PREFIX = b"/health"
"""The prefix that needs no client certificate, because the kubelet's probes do not present one."""
_NO_CERTIFICATE = Response(
    403,
    TEXT_TYPE,
    b"a client certificate is required (signed by a CA in --tls-ca-file); nothing was stored\n",
)
_LONG_BODY_BYTES = 1024
"""A longer body is parsed only within the time budget of the current event-loop iteration. A body of
this size can hold about 30 transaction operations.
"""
ENDINGS_MAX = 64
"""Connections closed per event-loop iteration. Each takes about 40 µs, including its tasks."""
ARRIVALS_MAX = 16
"""Deferred requests started per event-loop iteration."""
_REQUEST_S = 0.00015
"""The estimated CPU time that a request's task uses in later event-loop iterations."""

GiveBack = Callable[[asyncio.Transport, str, bytes], bool]
"""See ``fast_path.FastPathServer.take_back``."""


class AiohttpHandler:
    """The request handler of the aiohttp server."""

    def __init__(
        self,
        settings: HttpSettings,
        router: Router,
        runner: Runner,
        recorder: RequestCounters,
        admission_control: AdmissionControl,
        clients: ClientLimits | None,
    ) -> None:
        self.settings = settings
        self._router = router
        self._runner = runner
        self._recorder = recorder
        self._admission_control = admission_control
        self.clients = clients
        self._perimeter = Perimeter(settings)
        self._configured_headers = header_pairs(configured_head(settings.http_response_headers))
        self._loop = asyncio.get_running_loop()
        self._streams = Streams(settings, admission_control)
        self._uploads = Uploads(settings, admission_control)
        self._budget = TimeBudget(settings.list_budget_s)
        self.endings = IoBatcher(self._loop, ENDINGS_MAX)
        """Closes connections in batches, because thousands of clients may disconnect at the same moment."""
        self.arrivals = IoBatcher(self._loop, ARRIVALS_MAX)
        """Starts requests in batches when many arrive at the same moment."""
        self._arriving = TimeBudget(settings.list_budget_s)
        self.closing = False
        """True during shutdown, when every response closes its connection."""

    def begin_close(self) -> None:
        """Begin the shutdown by ending the endless streams."""
        self.closing = True
        self._streams.close()

    def is_crowded(self) -> bool:
        """Whether a new request must wait in ``arrivals``."""
        return self.arrivals.is_due or not self._arriving.has_time(_REQUEST_S)

    def build_server(self) -> _Server:
        """Create the protocol factory. Calling it returns the protocol for one connection."""
        settings = self.settings
        return _Server(
            self,
            self._admission_control,
            access_log=None,
            keepalive_timeout=settings.idle_timeout_s,
            max_line_size=settings.url_bytes_max,
            max_field_size=settings.header_bytes_max,
            max_headers=LINES_MAX,
            auto_decompress=False,  # store the body exactly as it was sent
        )

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request. Errors are returned as responses."""
        started = self._loop.time()
        admission = self._admission_control
        close = self.closing
        method = request.method
        label = "overload"
        response: Response | Stream
        raw_path, _, raw_query = _target(request).partition(b"?")
        v1 = not raw_path.startswith(b"/kv/") and raw_path.startswith(b"/v1")
        rejection = admission.refusal() if not raw_path.startswith(_OVERLOAD_EXEMPT) else None
        handler = request.protocol
        assert isinstance(handler, AiohttpConnection), "made by this server"
        close |= handler.once
        handler.begin(waits=b"index=" in raw_query or b"hash=" in raw_query)
        admission.enter()
        try:
            if rejection is not None:
                close = True
                response = errors.error_response(rejection, v1=v1, write=method in WRITES)
            elif self._lacks_certificate(request, raw_path):
                label, response, close = "no_certificate", _NO_CERTIFICATE, True
            elif request.version < (1, 0) or not raw_path.startswith(b"/"):
                label, response, close = "bad_request", _BAD_TARGET, True
            else:
                match = self._router.find(method, raw_path, raw_query)
                if isinstance(match, RouteMatch):
                    label = match.route.path
                    try:
                        self._admit(handler, request, match)
                        response = await self._receive_and_run(handler, request, match)
                    except LimitExceeded as error:
                        response = errors.error_response(error, v1=v1, write=method in WRITES)
                        close |= request.can_read_body
                    except (ApiError, KvnodeError) as error:
                        # The body was not read, so the connection cannot be reused.
                        response, close = (
                            errors.error_response(error, v1=v1, write=method in WRITES),
                            True,
                        )
                else:
                    label, response = match
            if isinstance(response, Stream):
                response = await self._open(response, v1=v1)
            if isinstance(response, Stream):
                return await self._stream(handler, request, response, label, started, close)
        finally:
            admission.leave()
        if len(response.body) > LARGE_RESPONSE_BYTES:
            # ``AiohttpConnection`` releases these bytes after sending the response.
            response = errors.admit(response, admission, v1=v1, write=method in WRITES)
        counted = method if method in _METHODS else "OTHER"  # limit the metric's label cardinality
        self._recorder.observe(label, counted, response.status, self._loop.time() - started)
        return self._reply(response, close=close or self.closing)

    def _admit(
        self, handler: AiohttpConnection, request: web.BaseRequest, found: RouteMatch
    ) -> None:
        """Apply the checks that precede reading the body.

        Raises:
            ApiError: The node's settings forbid the request.
            LimitExceeded: The client has exceeded its rate limit.
        """
        self._perimeter.check(request.method, found.path, request.headers, request.remote or "")
        if self.clients is not None and not found.path.startswith(_UNLIMITED):
            secret = _secret_of(request, found.query)
            self.clients.admit(handler.client, secret, write=request.method in WRITES)

    def _lacks_certificate(self, request: web.BaseRequest, raw_path: bytes) -> bool:
        """Whether the request requires a client certificate and the client presented none."""
        is_open = not self.settings.clients_verified or raw_path.startswith(_NO_CERTIFICATE_PREFIX)
        return not is_open and not request.get_extra_info("peercert")

    async def _open(self, stream: Stream, *, v1: bool) -> Response | Stream:
        """Return the stream, or an overload error if it is endless and ``streams_max`` is reached."""
        rejection = self._admission_control.check_stream_limit() if stream.endless else None
        if rejection is None:
            return stream
        await stream.chunks.aclose()
        return errors.error_response(rejection, v1=v1, write=False)

    async def _stream(
        self, handler: AiohttpConnection, request: web.BaseRequest, stream: Stream,
        label: str, started: float, close: bool,
    ) -> web.StreamResponse:  # fmt: skip
        """Send a chunked response. The metrics record an endless stream at its start, others at their
        end.
        """
        reply = web.StreamResponse(status=stream.status, headers=self._headers(stream.head))
        if close or self.closing:
            reply.force_close()
        observe = self._recorder.observe
        if stream.endless:
            observe(label, request.method, stream.status, self._loop.time() - started)
            handler.begin(waits=True)
        try:
            await self._streams.send(request, reply, stream, handler.cut)
        finally:
            if not stream.endless:
                observe(label, request.method, stream.status, self._loop.time() - started)
        return reply

    async def _receive_and_run(
        self, handler: AiohttpConnection, request: web.BaseRequest, found: RouteMatch
    ) -> Response | Stream:
        """Receive the body, then run the handler.

        Raises:
            ApiError, KvnodeError: The body cannot be received.
        """
        if found.route.upload:
            # Authorize before the upload uses disk space.
            await self._runner.authorize(
                found.route, _to_request(request, found, b""), is_audited=False
            )
            async with self._uploads.receive(request) as upload:
                handler.begin(waits=True)
                return await self._run(request, found, b"", upload)
        body = await self._read_body(request, found)
        self._admission_control.body_bytes += len(body)
        try:
            if len(body) > _LONG_BODY_BYTES:
                await self._budget.wait()
            return await self._run(request, found, body)
        finally:
            self._admission_control.body_bytes -= len(body)

    async def _run(
        self,
        request: web.BaseRequest,
        found: RouteMatch,
        body: bytes,
        upload: Upload | None = None,
    ) -> Response | Stream:
        route = found.route
        try:
            return await self._runner.run(route, _to_request(request, found, body, upload))
        except Exception as error:  # noqa: BLE001  # becomes the response; logged if unexpected
            return errors.error_response(error, v1=route.v1, write=request.method in WRITES)

    async def _read_body(self, request: web.BaseRequest, found: RouteMatch) -> bytes:
        """Read the whole body, enforcing the size limit with or without a Content-Length."""
        if not request.can_read_body:
            return b""
        route = found.route
        settings = self.settings
        limit = settings.value_bytes_max if route.large_body else settings.txn_bytes_max
        length = request.content_length
        if length is not None and length > limit:
            raise self._oversize(request, found, length, limit)
        await send_continue(request)
        chunks: list[bytes] = []
        total = 0
        admission = self._admission_control
        try:
            with translate_body_errors("stored"):
                async with asyncio.timeout(settings.receive_timeout_s):
                    while chunk := await request.content.readany():
                        total += len(chunk)
                        admission.body_bytes += len(chunk)
                        if total > limit:
                            raise self._oversize(request, found, None, limit)
                        chunks.append(chunk)
        finally:
            admission.body_bytes -= total
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def _oversize(
        self, request: web.BaseRequest, found: RouteMatch, length: int | None, limit: int
    ) -> ApiError:
        """Return the error for an oversized body. An invalid parameter takes precedence, as in Consul."""
        route = found.route
        if route.large_body:
            try:
                route.handler(_to_request(request, found, b""))
            except ApiError as rejection:
                return rejection
        setting = "kv_max_value_size" if route.large_body else "txn_max_req_len"
        return errors.too_large(length, limit, setting)

    def respond_bad_request(self, reason: str) -> web.Response:
        """Reject a request that is not valid HTTP, and close the connection."""
        first_line = reason.strip().partition("\n")[0]
        response = Response(400, TEXT_TYPE, f"400 Bad Request: {first_line}".encode())
        if first_line.startswith(f"Got more than {self.settings.url_bytes_max} bytes"):
            response = URL_TOO_LONG
        elif first_line.startswith(
            (f"Got more than {self.settings.header_bytes_max} bytes", "Too many headers")
        ):
            response = HEADERS_TOO_LARGE
        self._recorder.observe("bad_request", "OTHER", response.status, 0.0)
        reply = self._reply(response, close=True)
        reply.headers["Connection"] = "close"  # aiohttp treats such a request as HTTP/1.0
        return reply

    def _reply(self, response: Response, *, close: bool) -> web.Response:
        headers = self._headers(response.head)
        reply = web.Response(status=response.status, headers=headers, body=response.body)
        if close:
            reply.force_close()
        return reply

    def _headers(self, head: bytes) -> CIMultiDict[str]:
        headers = CIMultiDict(
            header_pairs(with_deny_policy(head) if self.settings.denies else head)
        )
        headers["X-Kvnode-Node"] = self.settings.node_header
        headers["Server"] = SERVER
        headers.extend(self._configured_headers)
        return headers


class AiohttpConnection(web.RequestHandler):
    """A client connection that the aiohttp server handles."""

    def __init__(
        self,
        app: AiohttpHandler,
        admission_control: AdmissionControl,
        server: web.Server,
        **settings: Any,
    ) -> None:
        super().__init__(server, **settings)
        self._app = app
        self._admission_control = admission_control
        self._limits = app.settings
        self.once = False
        """True if the connection exceeds a connection limit and may send only one request."""
        self.client = ""
        """The client's address if the connection counts toward a per-client limit, otherwise empty."""
        self.give_back: GiveBack | None = None
        """Offers the connection to the fast path. None if the fast path would not accept it."""
        self._missing = 0
        """Body bytes still expected; see ``headers.missing_after``."""
        self._waits = False
        """True if the current request may take minutes: a blocking query or an endless stream."""
        self._is_half_closed = False
        """True if the client has half-closed the connection and still gets its responses."""
        self._received = b""
        """Received bytes that are deferred to a later event-loop iteration."""
        self._head_bytes = 0
        self._head_timer: asyncio.TimerHandle | None = None
        self._linger_timer: asyncio.TimerHandle | None = None
        """The timer that closes the connection while further input is discarded."""

    def data_received(self, data: bytes) -> None:
        """Process received bytes, or defer a small request if the server is busy."""
        if not self._received and is_batchable(data) and self._app.is_crowded():
            self._received = data
            self._app.arrivals.add(self._read, self.cut)
        else:
            data, self._received = self._received + data, b""
            self._process(data)

    @property
    def is_waiting(self) -> bool:
        """Whether a received request has been deferred."""
        return bool(self._received)

    def _read(self) -> None:
        data, self._received = self._received, b""
        if data and self.transport is not None:
            self._process(data)

    def _process(self, data: bytes) -> None:
        """Parse received bytes, and limit the total size and the arrival time of the request headers.

        aiohttp limits only the length of each line and the number of lines.
        """
        if self._linger_timer is not None or (data and self._return_to_fast_path(data)):
            return
        super().data_received(data)
        if not self._is_idle() or self.transport is None:
            self._head_is_complete()
            return
        self._head_bytes += len(data)
        limits = self._limits
        if self._head_bytes > limits.url_bytes_max + limits.header_bytes_max + PART_OF_END:
            self._reject(HEADERS_TOO_LARGE)
        elif self._head_timer is None:
            self._head_timer = asyncio.get_running_loop().call_later(
                limits.receive_timeout_s, self._reject, SLOW
            )

    def _return_to_fast_path(self, data: bytes) -> bool:
        """Return the connection to the fast path if it is idle and ``data`` begins a KV request.

        Clients send all their requests over a few connections, and a KV request costs four times as
        much here.
        """
        is_between = self._missing == 0 and self._waiter is not None and not self._waiter.done()
        self._missing = missing_after(data, self._missing)
        transport, give_back = self.transport, self.give_back
        if not is_between or self._missing == UNKNOWN or transport is None or give_back is None:
            return False
        if transport.get_write_buffer_size() or not give_back(transport, self.client, data):
            return False
        # so that connection_lost neither closes it nor releases its per-client count
        self.transport, self.client = None, ""
        self._admission_control.connections += 1
        self.connection_lost(None)
        return True

    def begin(self, *, waits: bool) -> None:
        """Note the start of a request. ``waits`` is true if it may take minutes."""
        self._waits = waits
        if self._is_half_closed and not self._is_complete():
            self.force_close()  # the rest of the body will never arrive
        elif self._is_half_closed and waits:
            self._close_soon()

    def eof_received(self) -> bool:  # type: ignore[override]  # aiohttp's lets the transport close
        """Keep the connection open until its half-close is processed in a batch."""
        transport = self.transport
        self._read()
        # the fast path has taken the connection
        if transport is not None and self.transport is None:
            return bool(cast("asyncio.Protocol", transport.get_protocol()).eof_received())
        self._app.endings.add(self._handle_half_close, self.cut)
        return True

    def _handle_half_close(self) -> None:
        """After a half-close, respond to the requests that arrived completely, as the fast path does."""
        if self.transport is None:
            return
        self._is_half_closed = not self._is_idle() and self._is_complete()
        if not self._is_half_closed:
            self.transport.close()
            return
        self._close_after_last()
        if self._waits:
            self._close_soon()

    def _is_complete(self) -> bool:
        """Whether the current request has fully arrived. ``begin`` checks one that has not started yet."""
        request = self._current_request
        return request is None or request.content.is_eof()

    def _close_soon(self) -> None:
        """Close the connection soon: a client that half-closes during a long wait has most likely gone."""
        if self._linger_timer is None:
            self._linger()

    def _linger(self) -> None:
        self._linger_timer = asyncio.get_running_loop().call_later(
            LINGER_S, self._app.endings.add, self.force_close, self.cut
        )

    def _is_idle(self) -> bool:
        """Whether no request is in progress."""
        return not self._messages and (self._waiter is not None or self._request_count == 0)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Release the connection. After a reset, this is deferred to a batch."""
        self._head_is_complete()
        if exc is None:
            self._release(None)
        else:
            self._app.endings.add(partial(self._release, exc), self.cut)

    def _release(self, exc: BaseException | None) -> None:
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        self._admission_control.clear_slow(self)
        super().connection_lost(exc)

    def _head_is_complete(self) -> None:
        self._head_bytes = 0
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _reject(self, response: Response) -> None:
        """Send an error for a request that did not arrive properly, discard input briefly, and close."""
        self._head_is_complete()
        transport = self.transport
        if transport is not None:
            node = self._limits.node_header.encode("latin-1", "replace")
            more = b"X-Kvnode-Node: %b\r\nServer: kvnode\r\nConnection: close\r\n" % node
            transport.write(encode(response, more))
            if transport.can_write_eof():
                transport.write_eof()
            self._linger()

    def cut(self) -> None:
        """Abort the connection."""
        if self.transport is not None:
            self.transport.abort()

    def _close_after_last(self) -> None:
        if self._is_half_closed and not self._messages:
            self.close()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response. Disconnect a client that does not read a large one within
        ``write_timeout_s``.
        """
        self._close_after_last()
        size = len(resp.body) if isinstance(resp, web.Response) and resp.body else 0  # type: ignore[arg-type]
        if size <= LARGE_RESPONSE_BYTES:
            return await super().finish_response(request, resp, start_time)
        loop = asyncio.get_running_loop()
        self._admission_control.mark_slow(self, loop.time(), self.cut)
        try:
            async with asyncio.timeout(self._limits.write_timeout_s):
                return await super().finish_response(request, resp, start_time)
        except TimeoutError:
            self.cut()
            return resp, True
        finally:
            self._admission_control.clear_slow(self)
            self._admission_control.response_bytes -= size

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond to a request that could not be parsed as HTTP.

        aiohttp would log a traceback for each one. Here a port scan only increments a counter.
        """
        if request.writer.output_size > 0:
            raise ConnectionError("the response has already started")
        return self._app.respond_bad_request(message or "malformed request")


class _Server(web.Server):
    """aiohttp's protocol factory, extended to release closed connections from admission control.

    Each connection was counted when it started on the fast path.
    """

    def __init__(
        self, app: AiohttpHandler, admission_control: AdmissionControl, **settings: Any
    ) -> None:
        # A disconnect cancels the handler, which ends a blocking query.
        super().__init__(app.handle, handler_cancellation=True, **settings)
        self._app = app
        self._admission_control = admission_control
        self._settings = settings

    def __call__(self) -> AiohttpConnection:
        return AiohttpConnection(
            self._app, self._admission_control, self, loop=self._loop, **self._settings
        )

    def connection_lost(
        self, handler: web.RequestHandler, exc: BaseException | None = None
    ) -> None:
        super().connection_lost(handler, exc)
        self._admission_control.connections -= 1
        assert isinstance(handler, AiohttpConnection), "made by this server"
        if handler.client and self._app.clients is not None:
            self._app.clients.disconnect(handler.client)


def _to_request(
    request: web.BaseRequest, found: RouteMatch, body: bytes, upload: Upload | None = None
) -> Request:
    """Convert an aiohttp request into the ``Request`` that handlers receive."""
    _, path, query = found
    secret = _secret_of(request, query)
    return Request(
        request.method, path, query, request.headers, body, upload, found.rest, secret,
        address=request.remote or "", route=found.route.path,
    )  # fmt: skip


def _secret_of(request: web.BaseRequest, query: bytes) -> str:
    headers = request.headers
    in_headers = headers.get("X-Consul-Token", "").strip() or bearer_of(
        headers.get("Authorization", "")
    )
    return secret_of(query, in_headers)


def _target(request: web.BaseRequest) -> bytes:
    """Return the path and query as received, without the scheme and authority of an absolute target."""
    raw = request.raw_path.encode("utf-8", "surrogateescape")
    if raw[:7].lower() == b"http://":
        _, slash, rest = raw[7:].partition(b"/")
        return slash + rest or b"/"
    return raw
