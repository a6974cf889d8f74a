"""The aiohttp server, which can serve every request. The fast path delegates single requests to it.

It uses aiohttp's low-level server instead of ``web.Application``, because the request has already been
parsed and routed (see ``delegation``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from time import perf_counter

from aiohttp import web
from multidict import CIMultiDict

from kvnode.errors import KvnodeError, LimitExceeded
from kvnode.http import errors
from kvnode.http.admission import LARGE_RESPONSE_BYTES, AdmissionControl
from kvnode.http.bodies import Stream
from kvnode.http.context import HttpSettings
from kvnode.http.messages import TEXT_TYPE, Response, header_pairs, with_deny_policy
from kvnode.http.operations import Request
from kvnode.http.query_options import secret_of
from kvnode.http.request_counters import BLOCKING, STREAM, RequestCounters
from kvnode.http.router import Route, RouteMatch
from kvnode.http.runner import Runner
from kvnode.http.server.access_log import CLIENT_CLOSED, AccessLog
from kvnode.http.server.delegation import DelegatedRequest
from kvnode.http.server.headers import bad_request, configured_head
from kvnode.http.server.rate_limit import address_of
from kvnode.http.server.screening import WRITES, Screening, is_blocking, is_probe, may_block
from kvnode.http.server.streams import Streams
from kvnode.http.server.uploads import Uploads, send_continue, translate_body_errors
from kvnode.net.api_error import ApiError
from kvnode.scheduling.budget import TimeBudget

SERVER = "kvnode"
"""The value of the ``Server`` header."""
_METHODS = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"})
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


class AiohttpHandler:
    """The request handler of the aiohttp server."""

    def __init__(
        self,
        settings: HttpSettings,
        screening: Screening,
        runner: Runner,
        recorder: RequestCounters,
        access_log: AccessLog,
        admission_control: AdmissionControl,
    ) -> None:
        self.settings = settings
        self._screening = screening
        self._runner = runner
        self._recorder = recorder
        self._access_log = access_log
        self._admission_control = admission_control
        self._configured_headers = header_pairs(configured_head(settings.http_response_headers))
        self._streams = Streams(settings, admission_control)
        self._uploads = Uploads(settings, admission_control)
        self._budget = TimeBudget(settings.list_budget_s)
        # A disconnect cancels the handler, which ends a blocking query.
        self._server = web.Server(self.handle, handler_cancellation=True)
        self.closing = False
        """True during shutdown, when every response closes its connection."""

    def begin_close(self) -> None:
        """Begin the shutdown by ending the endless streams."""
        self.closing = True
        self._streams.close()

    async def close(self) -> None:
        """Wait briefly for streams to send their final chunk, then cancel the remaining requests."""
        await self._server.shutdown(timeout=0.1)

    def make_protocol(self, delegated: DelegatedRequest) -> asyncio.Protocol:
        """Create the protocol for the virtual connection of one request."""
        return AiohttpConnection(self, self._admission_control, self._server, delegated)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request from its start to its response. Errors are returned as responses."""
        started = perf_counter()
        admission = self._admission_control
        assert isinstance(request.protocol, AiohttpConnection), "created by this server"
        delegated = request.protocol.delegated
        head, match = delegated.head, delegated.head.found
        close, method, label = self.closing, head.method, "overload"
        v1 = head.path.startswith(b"/v1")
        response: Response | Stream
        rejection = None if is_probe(head.path) else admission.refusal()
        if may_block(head.query):
            delegated.begin_wait()
        is_streaming = False
        admission.enter()
        try:
            if rejection is not None:
                close = True
                response = errors.error_response(rejection, v1=v1, write=method in WRITES)
            elif self._lacks_certificate(request, head.path):
                label, response, close = "no_certificate", _NO_CERTIFICATE, True
            elif isinstance(match, RouteMatch):
                label = match.route.path
                try:
                    response = await self._receive_and_run(delegated, request, match)
                except LimitExceeded as error:
                    response = errors.error_response(error, v1=v1, write=method in WRITES)
                    close |= request.can_read_body
                except (ApiError, KvnodeError) as error:
                    response = errors.error_response(error, v1=v1, write=method in WRITES)
                    close = True  # the body was not read, so the connection cannot be reused
            else:
                label, response = match
            if isinstance(response, Stream):
                response = await self._open(response, v1=v1)
            if isinstance(response, Stream):
                is_streaming = True
                line = self._record(delegated, label, started, response)
                return await self._stream(delegated, request, response, line, label, close)
        except asyncio.CancelledError:
            if not is_streaming:
                seconds = perf_counter() - started
                self._access_log.record(head, label, address_of(delegated), seconds, CLIENT_CLOSED)
            raise
        finally:
            admission.leave()
        if len(response.body) > LARGE_RESPONSE_BYTES:
            # ``AiohttpConnection`` releases these bytes after sending the response.
            response = errors.admit(response, admission, v1=v1, write=method in WRITES)
        if line := self._record(delegated, label, started, response):
            response = Response(response.status, response.head + line, response.body)
        return self._reply(response, close=close or self.closing)

    def _record(
        self, delegated: DelegatedRequest, label: str, started: float, response: Response | Stream
    ) -> bytes:
        """Count and log a response or the start of a stream. Return the header lines to add to it."""
        head, seconds = delegated.head, perf_counter() - started
        untimed, size = STREAM, None
        if isinstance(response, Response):
            untimed, size = BLOCKING if is_blocking(head) else "", len(response.body)
        # Unknown methods share a label, which limits the metric's cardinality.
        method = head.method if head.method in _METHODS else "OTHER"
        self._recorder.observe(label, method, response.status, seconds, untimed)
        lines = self._access_log.record(
            head, label, address_of(delegated), seconds, response.status, response.head, size
        )
        if isinstance(head.found, RouteMatch) and response.status != 400:
            lines += head.found.ignored_head
        return lines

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
        self, delegated: DelegatedRequest, request: web.BaseRequest, stream: Stream,
        more_head: bytes, label: str, close: bool,
    ) -> web.StreamResponse:  # fmt: skip
        """Send a chunked response, with the additional header lines ``more_head``."""
        reply = web.StreamResponse(
            status=stream.status, headers=self._headers(stream.head + more_head)
        )
        if close or self.closing or delegated.head.is_http10:  # HTTP/1.0 has no chunks
            reply.force_close()
        if stream.endless:
            delegated.begin_wait()
        await self._streams.send(request, reply, stream, delegated.abort, label)
        return reply

    async def _receive_and_run(
        self, delegated: DelegatedRequest, request: web.BaseRequest, found: RouteMatch
    ) -> Response | Stream:
        """Screen the request, receive its body, and run the handler.

        Raises:
            ApiError, KvnodeError: The request is forbidden, or its body cannot be received.
        """
        head, route = delegated.head, found.route
        secret, address = secret_of(head.query, head.headers.secret), address_of(delegated)
        self._screening.check(head, found, secret, address)
        parsed = Request(
            head.method, found.path, head.query, head.headers.fields, b"", None, found.rest, secret,
            self._runner.store_of(secret), address, route.path,
        )  # fmt: skip
        if route.upload:
            # Authorize before the upload uses disk space.
            await self._runner.authorize(route, parsed, is_audited=False)
            async with self._uploads.receive(request) as upload:
                delegated.begin_wait()
                return await self._run(route, parsed._replace(upload=upload))
        body = await self._read_body(request, route, parsed)
        self._admission_control.body_bytes += len(body)
        try:
            if len(body) > _LONG_BODY_BYTES:
                await self._budget.wait()
            self._screening.check_body(found.path, body, secret, address)
            return await self._run(route, parsed._replace(body=body))
        finally:
            self._admission_control.body_bytes -= len(body)

    async def _run(self, route: Route, request: Request) -> Response | Stream:
        try:
            return await self._runner.run(route, request)
        except Exception as error:  # noqa: BLE001  # becomes the response; logged if unexpected
            return errors.error_response(error, v1=route.v1, write=request.method in WRITES)

    async def _read_body(self, request: web.BaseRequest, route: Route, parsed: Request) -> bytes:
        """Read the whole body, enforcing the size limit with or without a Content-Length."""
        if not request.can_read_body:
            return b""
        settings = self.settings
        limit = self._screening.body_bytes_max(route)
        length = request.content_length
        if length is not None and length > limit:
            raise _oversize(route, parsed, length, limit)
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
                            raise _oversize(route, parsed, None, limit)
                        chunks.append(chunk)
        finally:
            admission.body_bytes -= total
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def respond_bad_request(self, reason: str) -> web.Response:
        """Reject a request whose body aiohttp cannot parse, and close the connection."""
        self._recorder.observe("bad_request", "OTHER", 400, 0.0)
        return self._reply(bad_request(reason.strip().partition("\n")[0]), close=True)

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
    """The protocol of a virtual connection, which closes after its only request."""

    def __init__(
        self,
        app: AiohttpHandler,
        admission_control: AdmissionControl,
        server: web.Server,
        delegated: DelegatedRequest,
    ) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]  # documented, but not annotated
            keepalive_timeout=0,  # the fast path times out idle connections
            auto_decompress=False,  # store the body exactly as it was sent
        )
        self._app = app
        self._admission_control = admission_control
        self.delegated = delegated

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send the response, and close the virtual connection once the rest of the body is discarded."""
        size = len(resp.body) if isinstance(resp, web.Response) and resp.body else 0  # type: ignore[arg-type]
        send = super().finish_response(request, resp, start_time)
        is_reset = (await send)[1] if size <= LARGE_RESPONSE_BYTES else await self._send(send, size)
        self.delegated.keep_alive = bool(resp.keep_alive) and not is_reset
        resp.force_close()
        return resp, is_reset

    async def _send(self, send: Awaitable[tuple[web.StreamResponse, bool]], size: int) -> bool:
        """Send a large response within ``write_timeout_s``. Return True if the connection was lost."""
        self._admission_control.mark_slow(
            self, asyncio.get_running_loop().time(), self.delegated.abort
        )
        try:
            async with asyncio.timeout(self._app.settings.write_timeout_s):
                return (await send)[1]
        except TimeoutError:
            self.delegated.abort()
            return True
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


def _oversize(route: Route, request: Request, length: int | None, limit: int) -> ApiError:
    """Return the error for an oversized body. An invalid parameter takes precedence, as in Consul."""
    if route.large_body:
        try:
            route.handler(request)
        except ApiError as rejection:
            return rejection
    setting = "kv_max_value_size" if route.large_body else "txn_max_req_len"
    return errors.too_large(length, limit, setting)
