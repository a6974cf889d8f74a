"""The aiohttp server, which can serve every request. The fast path delegates single requests to it.

It uses aiohttp's low-level server instead of ``web.Application``, because the request has already been
parsed and routed (see ``delegation``).
"""

import asyncio
from collections.abc import Awaitable

from aiohttp import web
from multidict import CIMultiDict

from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.budget import TimeBudget
from kvnode.errors import LimitExceeded
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES, AdmissionControl
from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.messages import Response, header_pairs, with_deny_policy
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.server.delegation import DelegatedRequest
from kvnode.server.api.http.server.headers import bad_request, configured_head
from kvnode.server.api.http.server.pipeline import Exchange, Pipeline, error_response
from kvnode.server.api.http.server.streams import Streams
from kvnode.server.api.http.server.uploads import Uploads, send_continue, translate_body_errors

SERVER = "kvnode"
"""The value of the ``Server`` header."""
_LONG_BODY_BYTES = 1024
"""A longer body is parsed only within the time budget of the current event-loop iteration. A body of
this size can hold about 30 transaction operations.
"""


class AiohttpHandler:
    """The request handler of the aiohttp server."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self.settings = settings = pipeline.settings
        self._admission_control = admission_control = pipeline.admission_control
        self._configured_headers = header_pairs(configured_head(settings.http_response_headers))
        self._streams = Streams(settings, admission_control)
        self._uploads = Uploads(settings, admission_control)
        self._budget = TimeBudget(settings.list_budget_s)
        # A disconnect cancels the handler, which ends a blocking query.
        self._server = web.Server(self.handle, handler_cancellation=True)

    def begin_close(self) -> None:
        """Begin the shutdown by ending the endless streams."""
        self._streams.close()

    async def close(self) -> None:
        """Wait briefly for streams to send their final chunk, then cancel the remaining requests."""
        await self._server.shutdown(timeout=0.1)

    def make_protocol(self, delegated: DelegatedRequest) -> asyncio.Protocol:
        """Create the protocol for the virtual connection of one request."""
        return AiohttpConnection(self, self._admission_control, self._server, delegated)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request from its start to its response. Errors are returned as responses."""
        assert isinstance(request.protocol, AiohttpConnection), "created by this server"
        delegated = request.protocol.delegated
        head = delegated.head
        exchange = Exchange(self._pipeline, delegated.client, head)
        close = exchange.rejection is not None
        if head.line.is_blocking:
            delegated.begin_wait()
        try:
            response = exchange.rejection or head.found.response
            result = response or await self._receive_and_run(delegated, request, exchange)
            if isinstance(result, Response) and exchange.wants_gzip(result):
                result = await self._compressed(result)
        except asyncio.CancelledError:
            exchange.abandon()
            raise
        except Exception as error:  # noqa: BLE001  # becomes the response; logged if unexpected
            result = error_response(error, head)
            # The connection cannot be reused if the body was not read.
            close = request.can_read_body or not isinstance(error, LimitExceeded)
        if isinstance(result, Response):
            close = close or self._pipeline.closing or exchange.should_disconnect(result)
            # ``AiohttpConnection`` releases the bytes of a large response after sending it.
            return self._reply(exchange.finish(result), close=close)
        shares, user = self._admission_control.stream_shares, delegated.client.user.key
        try:
            headers = self._headers(exchange.begin_stream(result))
            reply = web.StreamResponse(status=result.status, headers=headers)
            if self._pipeline.closing or head.line.is_http10:  # HTTP/1.0 has no chunks
                reply.force_close()
            if result.endless:
                shares.add(user, exchange, delegated.shed)
                delegated.begin_wait()
            await self._streams.send(
                request,
                reply,
                result,
                delegated.abort,
                head.found.route.path,
                exchange.count_streamed,
            )
        finally:
            shares.remove(user, exchange)
            exchange.leave()
        return reply

    async def _compressed(self, response: Response) -> Response:
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._pipeline.compressor.compress(response, future.set_result)
        return await asyncio.shield(future)

    async def _receive_and_run(
        self, delegated: DelegatedRequest, request: web.BaseRequest, exchange: Exchange
    ) -> Response | Stream:
        """Screen the request, receive its body, and run the handler.

        Raises:
            ApiError, KvnodeError: The request is forbidden, or its body cannot be received.
        """
        route = exchange.head.found.route
        exchange.screen()
        if route.upload:
            await self._await_limit(delegated, exchange, b"")
            # Authorize before the upload uses disk space.
            await self._pipeline.runner.authorize(route, exchange.request(b""), is_audited=False)
            async with self._uploads.receive(request) as upload:
                exchange.count_streamed(upload.size)
                delegated.begin_wait()
                return await self._run(delegated, exchange.request(b"", upload))
        body = await self._read_body(request, route, exchange)
        exchange.hold(body)
        if len(body) > _LONG_BODY_BYTES:
            await self._budget.wait()
        exchange.screen_body(body)
        await self._await_limit(delegated, exchange, body)
        return await self._run(delegated, exchange.request(body))

    async def _await_limit(
        self, delegated: DelegatedRequest, exchange: Exchange, body: bytes
    ) -> None:
        """Wait while ``kvnode limit`` delays the request."""
        if not self._pipeline.replica.store.client_limits:
            return
        resumed = asyncio.Event()
        if exchange.delay(body, resumed.set):
            delegated.begin_wait()
            await resumed.wait()
            delegated.waits = delegated.head.line.is_blocking

    async def _run(self, delegated: DelegatedRequest, request: Request) -> Response | Stream:
        """Run the handler. An endless stream is rejected if ``streams_max`` is reached."""
        head = delegated.head
        try:
            result = await self._pipeline.runner.run(head.found.route, request)
        except Exception as error:  # noqa: BLE001  # becomes the response; logged if unexpected
            return error_response(error, head)
        if isinstance(result, Stream) and result.endless:
            overload = self._admission_control.check_stream_limit(delegated.client.user.key)
            if overload is not None:
                await result.chunks.aclose()
                return error_response(overload, head)
        return result

    async def _read_body(self, request: web.BaseRequest, route: Route, exchange: Exchange) -> bytes:
        """Read the whole body, enforcing the size limit with or without a Content-Length."""
        if not request.can_read_body:
            return b""
        settings = self.settings
        limit = self._pipeline.body_bytes_max(route)
        length = request.content_length
        if length is not None and length > limit:
            raise _oversize(route, exchange.request(b""), length, limit)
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
                            raise _oversize(route, exchange.request(b""), None, limit)
                        chunks.append(chunk)
        finally:
            admission.body_bytes -= total
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def respond_bad_request(self, reason: str) -> web.Response:
        """Reject a request whose body aiohttp cannot parse, and close the connection."""
        self._pipeline.recorder.observe("bad_request", "OTHER", 400, 0.0)
        return self._reply(bad_request(reason.strip().partition("\n")[0]), close=True)

    def _reply(self, response: Response, *, close: bool) -> web.Response:
        headers = self._headers(response.head)
        reply = web.Response(status=response.status, headers=headers, body=response.body)
        if close:
            reply.force_close()
        return reply

    def _headers(self, head: bytes) -> CIMultiDict[str]:
        access = self._pipeline.access
        denies = access is not None and access.denies
        headers = CIMultiDict(header_pairs(with_deny_policy(head) if denies else head))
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
    if (fixed := route.body_limit) is not None:
        return ApiError(413, f"{fixed.subject} is too large; the limit is {fixed.shown()}")
    if route.large_body:
        try:
            route.handler(request)
        except ApiError as rejection:
            return rejection
    setting = "kv_max_value_size" if route.large_body else "txn_max_req_len"
    return errors.too_large(length, limit, setting, v1=route.v1)
