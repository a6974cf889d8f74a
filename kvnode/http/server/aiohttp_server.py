"""The complete shell: every route over aiohttp's low-level server.

The low-level server, not ``web.Application``: aiohttp's router would decode and normalise the path
before we see it, and Consul's rules about paths are exact. Here the request line arrives as
the client wrote it, and ``router`` decides everything.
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
from kvnode.http.admission import LARGE_ANSWER_BYTES, LINGER_S, Gate
from kvnode.http.bodies import Stream, Upload
from kvnode.http.context import HttpSettings
from kvnode.http.messages import TEXT_TYPE, Response, denying, encode, header_pairs
from kvnode.http.operations import Request
from kvnode.http.query_options import secret_of
from kvnode.http.request_counters import Recorder
from kvnode.http.router import Match, Router
from kvnode.http.runner import Runner
from kvnode.http.server.headers import (
    LINES_MAX,
    LONG_HEAD,
    LONG_URL,
    PART_OF_END,
    SLOW,
    UNKNOWN,
    bearer_of,
    configured_head,
    missing_after,
)
from kvnode.http.server.io_batching import Batches, may_wait
from kvnode.http.server.perimeter import Perimeter
from kvnode.http.server.rate_limit import ClientLimits
from kvnode.http.server.streams import Streams
from kvnode.http.server.uploads import Uploads, go_on, receiving
from kvnode.net.api_error import Refusal
from kvnode.scheduling.budget import Share

SERVER = "kvnode"
"""The ``Server`` header of both shells."""
_METHODS = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"})
WRITES = frozenset({"PUT", "POST", "DELETE"})
_BAD_TARGET = Response(400, TEXT_TYPE, b"400 Bad Request: invalid request target")
_SPARED = (b"/health", b"/metrics")
"""Whoever asks whether an overloaded node lives must not be told to come back later."""
_UNLIMITED = (*_SPARED, b"/v1/status/", b"/v1/operator/", b"/v1/session/renew/")
"""What no client's own limit refuses: probes, the operator's way in, and what keeps locks alive."""
_OPEN = b"/health"
"""Probes of a kubelet show no certificate."""
_NO_CERTIFICATE = Response(
    403,
    TEXT_TYPE,
    b"a client certificate is required, of the CA in this node's --tls-ca-file; nothing was stored\n",
)
_LONG_BODY_BYTES = 1024
"""A longer body is read only while this turn of the loop has time for it: see ``turns``. So many bytes
may be 30 operations of a transaction."""
ENDINGS_MAX = 64
"""Connections that are ended in one turn of the loop: each takes 40 µs, with its tasks."""
ARRIVALS_MAX = 16
"""Requests that had to wait, and begin in one turn."""
_REQUEST_S = 0.00015
"""What a request costs in later turns, in its task."""

GiveBack = Callable[[asyncio.Transport, str, bytes], bool]
"""See ``fast.Hub.take_back``."""


class App:
    """The request handler of the aiohttp shell."""

    def __init__(
        self,
        settings: HttpSettings,
        router: Router,
        runner: Runner,
        recorder: Recorder,
        gate: Gate,
        clients: ClientLimits | None,
    ) -> None:
        self.settings = settings
        self._router = router
        self._runner = runner
        self._recorder = recorder
        self._gate = gate
        self.clients = clients
        self._perimeter = Perimeter(settings)
        self._configured_headers = header_pairs(configured_head(settings.http_response_headers))
        self._loop = asyncio.get_running_loop()
        self._streams = Streams(settings, gate)
        self._uploads = Uploads(settings, gate)
        self._share = Share(settings.list_turn_s)
        self.endings = Batches(self._loop, ENDINGS_MAX)
        """Thousands of clients may hang up at the same moment."""
        self.arrivals = Batches(self._loop, ARRIVALS_MAX)
        """Or ask."""
        self._arriving = Share(settings.list_turn_s)
        self.closing = False
        """Set while the server closes: every answer then ends its connection."""

    def begin_close(self) -> None:
        """End what would not end by itself."""
        self.closing = True
        self._streams.close()

    def is_crowded(self) -> bool:
        """Whether a request that comes now has to wait in ``arrivals``."""
        return self.arrivals.is_due or not self._arriving.has_time(_REQUEST_S)

    def build_server(self) -> _Server:
        """Make the protocol factory; ``server()`` is one connection's protocol."""
        settings = self.settings
        return _Server(
            self,
            self._gate,
            access_log=None,
            keepalive_timeout=settings.idle_timeout_s,
            max_line_size=settings.url_bytes_max,
            max_field_size=settings.header_bytes_max,
            max_headers=LINES_MAX,
            auto_decompress=False,  # the bytes sent are the value
        )

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request; never raises."""
        started = self._loop.time()
        gate = self._gate
        close = self.closing
        method = request.method
        label = "overload"
        response: Response | Stream
        raw_path, _, raw_query = _target(request).partition(b"?")
        v1 = not raw_path.startswith(b"/kv/") and raw_path.startswith(b"/v1")
        refusal = gate.refusal() if not raw_path.startswith(_SPARED) else None
        handler = request.protocol
        assert isinstance(handler, FullConnection), "made by this server"
        close |= handler.once
        handler.begin(waits=b"index=" in raw_query or b"hash=" in raw_query)
        gate.enter()
        try:
            if refusal is not None:
                close = True
                response = errors.refuse(refusal, v1=v1, write=method in WRITES)
            elif self._is_stranger(request, raw_path):
                label, response, close = "no_certificate", _NO_CERTIFICATE, True
            elif request.version < (1, 0) or not raw_path.startswith(b"/"):
                label, response, close = "bad_request", _BAD_TARGET, True
            else:
                found = self._router.find(method, raw_path, raw_query)
                if isinstance(found, Match):
                    label = found.route.path
                    try:
                        self._admit(handler, request, found)
                        response = await self._answer(handler, request, found)
                    except LimitExceeded as error:
                        response = errors.refuse(error, v1=v1, write=method in WRITES)
                        close |= request.can_read_body
                    except (Refusal, KvnodeError) as error:
                        # The body was not received; what is still sent of it ends the connection.
                        response, close = errors.refuse(error, v1=v1, write=method in WRITES), True
                else:
                    label, response = found
            if isinstance(response, Stream):
                response = await self._open(response, v1=v1)
            if isinstance(response, Stream):
                return await self._stream(handler, request, response, label, started, close)
        finally:
            gate.leave()
        if len(response.body) > LARGE_ANSWER_BYTES:
            # ``FullConnection`` gives it back when it was sent.
            response = errors.admit(response, gate, v1=v1)
        counted = method if method in _METHODS else "OTHER"  # a label must stay bounded
        self._recorder.observe(label, counted, response.status, self._loop.time() - started)
        return self._reply(response, close=close or self.closing)

    def _admit(self, handler: FullConnection, request: web.BaseRequest, found: Match) -> None:
        """Apply the checks that precede reading the body.

        Raises:
            Refusal: The node's settings forbid the request.
            LimitExceeded: The client has exceeded its rate limit.
        """
        self._perimeter.check(request.method, found.path, request.headers, request.remote or "")
        if self.clients is not None and not found.path.startswith(_UNLIMITED):
            secret = _secret_of(request, found.query)
            self.clients.admit(handler.client, secret, write=request.method in WRITES)

    def _is_stranger(self, request: web.BaseRequest, raw_path: bytes) -> bool:
        """Whether a client shows no certificate where one is needed."""
        is_open = not self.settings.clients_verified or raw_path.startswith(_OPEN)
        return not is_open and not request.get_extra_info("peercert")

    async def _open(self, stream: Stream, *, v1: bool) -> Response | Stream:
        """Let an endless stream begin, unless there are too many."""
        refusal = self._gate.stream_refusal() if stream.endless else None
        if refusal is None:
            return stream
        await stream.chunks.aclose()
        return errors.refuse(refusal, v1=v1, write=False)

    async def _stream(
        self, handler: FullConnection, request: web.BaseRequest, stream: Stream,
        label: str, started: float, close: bool,
    ) -> web.StreamResponse:  # fmt: skip
        """Send an answer in chunks. A finite one is counted when it has ended."""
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

    async def _answer(
        self, handler: FullConnection, request: web.BaseRequest, found: Match
    ) -> Response | Stream:
        """Receive the body, then run the handler.

        Raises:
            Refusal, KvnodeError: The body cannot be received.
        """
        if found.route.upload:
            # Before it takes room.
            await self._runner.judge(found.route, _seen(request, found, b""))
            async with self._uploads.receive(request) as upload:
                handler.begin(waits=True)
                return await self._run(request, found, b"", upload)
        body = await self._read_body(request, found)
        self._gate.body_bytes += len(body)
        try:
            if len(body) > _LONG_BODY_BYTES:
                await self._share.wait()
            return await self._run(request, found, body)
        finally:
            self._gate.body_bytes -= len(body)

    async def _run(
        self,
        request: web.BaseRequest,
        found: Match,
        body: bytes,
        upload: Upload | None = None,
    ) -> Response | Stream:
        route = found.route
        try:
            return await self._runner.run(route, _seen(request, found, body, upload))
        except Exception as error:  # noqa: BLE001  # turned into an answer, and logged when unknown
            return errors.refuse(error, v1=route.v1, write=request.method in WRITES)

    async def _read_body(self, request: web.BaseRequest, found: Match) -> bytes:
        """Read a whole body, counting its bytes whether or not it said its length."""
        if not request.can_read_body:
            return b""
        route = found.route
        settings = self.settings
        limit = settings.value_bytes_max if route.large_body else settings.txn_bytes_max
        length = request.content_length
        if length is not None and length > limit:
            raise self._oversize(request, found, length, limit)
        await go_on(request)
        chunks: list[bytes] = []
        total = 0
        gate = self._gate
        try:
            with receiving("stored"):
                async with asyncio.timeout(settings.receive_timeout_s):
                    while chunk := await request.content.readany():
                        total += len(chunk)
                        gate.body_bytes += len(chunk)
                        if total > limit:
                            raise self._oversize(request, found, None, limit)
                        chunks.append(chunk)
        finally:
            gate.body_bytes -= total
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def _oversize(
        self, request: web.BaseRequest, found: Match, length: int | None, limit: int
    ) -> Refusal:
        """Refuse a body; a mistake in the parameters is reported first, as in Consul."""
        route = found.route
        if route.large_body:
            try:
                route.handler(_seen(request, found, b""))
            except Refusal as refusal:
                return refusal
        setting = "kv_max_value_size" if route.large_body else "txn_max_req_len"
        return errors.too_large(length, limit, setting)

    def answer_bad_request(self, reason: str) -> web.Response:
        """Refuse a request that is not HTTP, and end the connection."""
        first_line = reason.strip().partition("\n")[0]
        response = Response(400, TEXT_TYPE, f"400 Bad Request: {first_line}".encode())
        if first_line.startswith(f"Got more than {self.settings.url_bytes_max} bytes"):
            response = LONG_URL
        elif first_line.startswith(
            (f"Got more than {self.settings.header_bytes_max} bytes", "Too many headers")
        ):
            response = LONG_HEAD
        self._recorder.observe("bad_request", "OTHER", response.status, 0.0)
        reply = self._reply(response, close=True)
        reply.headers["Connection"] = "close"  # aiohttp takes such a request for HTTP/1.0
        return reply

    def _reply(self, response: Response, *, close: bool) -> web.Response:
        headers = self._headers(response.head)
        reply = web.Response(status=response.status, headers=headers, body=response.body)
        if close:
            reply.force_close()
        return reply

    def _headers(self, head: bytes) -> CIMultiDict[str]:
        headers = CIMultiDict(header_pairs(denying(head) if self.settings.denies else head))
        headers["X-Kvnode-Node"] = self.settings.node_header
        headers["Server"] = SERVER
        headers.extend(self._configured_headers)
        return headers


class FullConnection(web.RequestHandler):
    """One connection of the full shell."""

    def __init__(self, app: App, gate: Gate, server: web.Server, **settings: Any) -> None:
        super().__init__(server, **settings)
        self._app = app
        self._gate = gate
        self._limits = app.settings
        self.once = False
        """Let in above the bound, for one request."""
        self.client = ""
        """Its address, where single clients have limits and this connection counts."""
        self.give_back: GiveBack | None = None
        """Offers the connection to the lean shell; None: that would not take it."""
        self._missing = 0
        """See ``heads.missing_after``."""
        self._waits = False
        """What is in progress may take minutes: a blocking query, or a stream without an end."""
        self._has_asked = False
        """The client has closed its side and gets its answers."""
        self._received = b""
        """Bytes that wait for a turn with time."""
        self._head_bytes = 0
        self._head_timer: asyncio.TimerHandle | None = None
        self._given_up: asyncio.TimerHandle | None = None
        """Ends a connection whose last bytes are thrown away."""

    def data_received(self, data: bytes) -> None:
        """Take bytes; a few may have to wait for those of others."""
        if not self._received and may_wait(data) and self._app.is_crowded():
            self._received = data
            self._app.arrivals.add(self._read, self.cut)
        else:
            data, self._received = self._received + data, b""
            self._take_in(data)

    @property
    def is_waiting(self) -> bool:
        """Whether a request has come that waits for those of others."""
        return bool(self._received)

    def _read(self) -> None:
        data, self._received = self._received, b""
        if data and self.transport is not None:
            self._take_in(data)

    def _take_in(self, data: bytes) -> None:
        """Take bytes; a head may neither take for ever nor grow without a bound.

        aiohttp bounds each line and their number, but neither the whole nor the time.
        """
        if self._given_up is not None or (data and self._goes_back(data)):
            return
        super().data_received(data)
        if not self._is_idle() or self.transport is None:
            self._head_is_complete()
            return
        self._head_bytes += len(data)
        limits = self._limits
        if self._head_bytes > limits.url_bytes_max + limits.header_bytes_max + PART_OF_END:
            self._give_up(LONG_HEAD)
        elif self._head_timer is None:
            self._head_timer = asyncio.get_running_loop().call_later(
                limits.receive_timeout_s, self._give_up, SLOW
            )

    def _goes_back(self, data: bytes) -> bool:
        """Let the lean shell go on, if these bytes begin a request for a key and nothing is left here.

        Clients ask for everything over the same few connections, and here a key costs four times as much.
        """
        is_between = self._missing == 0 and self._waiter is not None and not self._waiter.done()
        self._missing = missing_after(data, self._missing)
        transport, give_back = self.transport, self.give_back
        if not is_between or self._missing == UNKNOWN or transport is None or give_back is None:
            return False
        if transport.get_write_buffer_size() or not give_back(transport, self.client, data):
            return False
        self.transport, self.client = None, ""  # so it is not closed, and goes on to be counted
        self._gate.connections += 1
        self.connection_lost(None)
        return True

    def begin(self, *, waits: bool) -> None:
        """Answer a request; ``waits``: that may take minutes."""
        self._waits = waits
        if self._has_asked and not self._is_complete():
            self.force_close()  # the rest of its body will never come
        elif self._has_asked and waits:
            self._wait_no_longer()

    def eof_received(self) -> bool:  # type: ignore[override]  # aiohttp's lets the transport close
        """Keep the connection until it is its turn to end."""
        transport = self.transport
        self._read()
        if transport is not None and self.transport is None:  # the lean shell has it now
            return bool(cast("asyncio.Protocol", transport.get_protocol()).eof_received())
        self._app.endings.add(self._hear_no_more, self.cut)
        return True

    def _hear_no_more(self) -> None:
        """Answer what was asked completely before the client closed its side, as the lean shell does."""
        if self.transport is None:
            return
        self._has_asked = not self._is_idle() and self._is_complete()
        if not self._has_asked:
            self.transport.close()
            return
        self._close_after_last()
        if self._waits:
            self._wait_no_longer()

    def _is_complete(self) -> bool:
        """Whether the request in progress was received whole; one that is only about to begin tells later."""
        request = self._current_request
        return request is None or request.content.is_eof()

    def _wait_no_longer(self) -> None:
        """Nobody closes its side and then waits for minutes: what is not answered soon has no reader."""
        if self._given_up is None:
            self._linger()

    def _linger(self) -> None:
        self._given_up = asyncio.get_running_loop().call_later(
            LINGER_S, self._app.endings.add, self.force_close, self.cut
        )

    def _is_idle(self) -> bool:
        """Whether no request is in progress."""
        return not self._messages and (self._waiter is not None or self._request_count == 0)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Forget the connection. One that its client has reset has not had its turn to end yet."""
        self._head_is_complete()
        if exc is None:
            self._forget(None)
        else:
            self._app.endings.add(partial(self._forget, exc), self.cut)

    def _forget(self, exc: BaseException | None) -> None:
        if self._given_up is not None:
            self._given_up.cancel()
        self._gate.mark_quick(self)
        super().connection_lost(exc)

    def _head_is_complete(self) -> None:
        self._head_bytes = 0
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _give_up(self, response: Response) -> None:
        """End a connection whose request never came; what is still sent of it is thrown away for a while."""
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
        """End the connection at once."""
        if self.transport is not None:
            self.transport.abort()

    def _close_after_last(self) -> None:
        if self._has_asked and not self._messages:
            self.close()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send an answer; whoever does not take a large one in time is cut."""
        self._close_after_last()
        size = len(resp.body) if isinstance(resp, web.Response) and resp.body else 0  # type: ignore[arg-type]
        if size <= LARGE_ANSWER_BYTES:
            return await super().finish_response(request, resp, start_time)
        loop = asyncio.get_running_loop()
        self._gate.mark_slow(self, loop.time(), self.cut)
        try:
            async with asyncio.timeout(self._limits.write_timeout_s):
                return await super().finish_response(request, resp, start_time)
        except TimeoutError:
            self.cut()
            return resp, True
        finally:
            self._gate.mark_quick(self)
            self._gate.answer_bytes -= size

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Answer what could not be parsed as HTTP at all.

        aiohttp would log a traceback for each; here whoever scans the port only moves a counter.
        """
        if request.writer.output_size > 0:
            raise ConnectionError("an answer was already begun")
        return self._app.answer_bad_request(message or "malformed request")


class _Server(web.Server):
    """Gives connections back to the gate; ``fast.Connection`` counted them when they were made."""

    def __init__(self, app: App, gate: Gate, **settings: Any) -> None:
        # A client that hangs up ends its waiting.
        super().__init__(app.handle, handler_cancellation=True, **settings)
        self._app = app
        self._gate = gate
        self._settings = settings

    def __call__(self) -> FullConnection:
        return FullConnection(self._app, self._gate, self, loop=self._loop, **self._settings)

    def connection_lost(
        self, handler: web.RequestHandler, exc: BaseException | None = None
    ) -> None:
        super().connection_lost(handler, exc)
        self._gate.connections -= 1
        assert isinstance(handler, FullConnection), "made by this server"
        if handler.client and self._app.clients is not None:
            self._app.clients.disconnect(handler.client)


def _seen(
    request: web.BaseRequest, found: Match, body: bytes, upload: Upload | None = None
) -> Request:
    """Return a request as the routes see it."""
    _, path, query = found
    secret = _secret_of(request, query)
    return Request(
        request.method, path, query, request.headers, body, upload, found.rest, secret,
        address=request.remote or "", route=found.route.path,
    )  # fmt: skip


def _secret_of(request: web.BaseRequest, query: bytes) -> str:
    headers = request.headers
    shown = headers.get("X-Consul-Token", "").strip() or bearer_of(headers.get("Authorization", ""))
    return secret_of(query, shown)


def _target(request: web.BaseRequest) -> bytes:
    """Return path and query as received; an absolute target loses scheme and authority."""
    raw = request.raw_path.encode("utf-8", "surrogateescape")
    if raw[:7].lower() == b"http://":
        _, slash, rest = raw[7:].partition(b"/")
        return slash + rest or b"/"
    return raw
