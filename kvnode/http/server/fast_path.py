"""The fast path, which serves the KV routes directly from the socket and hands everything else to
aiohttp.

Every connection starts here. A simple request (GET, PUT, POST or DELETE under one of the two KV
prefixes, HTTP/1.1, with a known length) is handled with callbacks, without a task or a future. On any
other request, the connection and its unread bytes go to aiohttp. It returns with a later KV request.

Only unambiguous requests are accepted (see ``headers``), so the two parsers never disagree about where
a message ends.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from email.utils import formatdate
from typing import Final, cast

from kvnode.auth.audit import ANONYMOUS_CALLER, Caller
from kvnode.errors import Overloaded
from kvnode.http import errors, idempotency
from kvnode.http.admission import LARGE_RESPONSE_BYTES, LINGER_S, AdmissionControl
from kvnode.http.blocking import BlockingQuery
from kvnode.http.context import HttpSettings
from kvnode.http.messages import Response, encode, encode_head, prettified, with_deny_policy
from kvnode.http.paths import resolve
from kvnode.http.query_options import parse_options, secret_of
from kvnode.http.request_counters import RequestCounters
from kvnode.http.router import Router
from kvnode.http.routes import health, kv
from kvnode.http.runner import Runner
from kvnode.http.server.aiohttp_server import AiohttpConnection
from kvnode.http.server.busy_poll import BusyPoller
from kvnode.http.server.headers import (
    HEADERS_TOO_LARGE,
    PART_OF_END,
    SLOW,
    URL_TOO_LONG,
    ParsedHeaders,
    configured_head,
    parse_header_block,
)
from kvnode.http.server.io_batching import PROBE, SMALL_BYTES, IoBatcher, is_batchable
from kvnode.http.server.perimeter import Perimeter
from kvnode.http.server.rate_limit import ClientLimits, address_of

_METHODS: Final = {b"GET": "GET", b"PUT": "PUT", b"POST": "POST", b"DELETE": "DELETE"}
_STARTS: Final = tuple(
    method + b" " + prefix for method in _METHODS for prefix in (kv.V1_PREFIX, kv.OWN_PREFIX)
)
_LIVE: Final = b"/health/live"
_BATCH_THRESHOLD: Final = 64
"""Above this many requests in progress, new ones are batched, because thousands may arrive in one
iteration.
"""
_START_BYTES: Final = max(map(len, _STARTS))
_BUFFER_PAUSE_BYTES: Final = 64 * 1024
"""Reading pauses when more than this is buffered behind requests in progress."""
_WRITE_HIGH_BYTES: Final = 64 * 1024
_COPIED_BYTES_MAX: Final = 64 * 1024
"""A larger body is written separately from its headers, because copying 64 MiB would stall the loop."""
_SWEEP_S = 0.5
_REJECTED_TIMEOUT_S = 5.0
"""How long a connection above the limit stays open to receive its error."""
_NEVER: Final = float("inf")
_OVERLOAD_EXEMPT: Final = (PROBE, b"GET /metrics ")
"""Requests that are served even under overload, so that probes and monitoring keep working."""


def _piece(data: bytes | bytearray, start: int, stop: int) -> bytes:
    return data[start:stop] if isinstance(data, bytes) else bytes(data[start:stop])


class FastPathServer:
    """The state that all fast-path connections of a server share, and the timer that checks their
    deadlines.
    """

    def __init__(
        self,
        settings: HttpSettings,
        router: Router,
        runner: Runner,
        recorder: RequestCounters,
        admission_control: AdmissionControl,
        clients: ClientLimits | None,
        hand_over_to: Callable[[], AiohttpConnection],
    ) -> None:
        """``hand_over_to`` creates the aiohttp server's protocol, which takes over counting the
        connection.
        """
        self.settings = settings
        self.router = router
        self.runner = runner
        self.recorder = recorder
        self.admission_control = admission_control
        self.clients = clients
        self.hand_over_to = hand_over_to
        self.connections: set[FastPathConnection] = set()
        self.closing = False
        self.perimeter = Perimeter(settings)
        self._configured_head = configured_head(settings.http_response_headers)
        self._denies = settings.denies
        self._loop = asyncio.get_running_loop()
        self.time = self._loop.time
        self.batches = IoBatcher(self._loop)
        self.polling = BusyPoller(self._loop.call_soon)
        self._node = settings.node_header.encode("latin-1", "replace")
        self._common = b""
        """The header lines of every response. The sweep refreshes their date."""
        self._sweeper: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start the periodic sweep."""
        self._sweep()

    def _sweep(self) -> None:
        """Refresh the Date header and close idle or slow connections. One timer serves all connections."""
        self._common = b"X-Kvnode-Node: %b\r\nServer: kvnode\r\nDate: %b\r\n%b" % (
            self._node,
            formatdate(usegmt=True).encode(),
            self._configured_head,
        )
        now = self.time()
        for connection in self.connections:
            if connection.deadline <= now:
                self.batches.add(connection.expire, connection.abort)
        self.admission_control.relieve(now)
        self._sweeper = self._loop.call_later(_SWEEP_S, self._sweep)

    def encode(self, response: Response, *, last: bool, with_body: bool = True) -> bytes:
        """Serialize a response. ``last`` adds ``Connection: close``."""
        common = self._common
        if self._denies:
            response = Response(response.status, with_deny_policy(response.head), response.body)
        serialize = encode if with_body else encode_head
        return serialize(response, common + b"Connection: close\r\n" if last else common)

    def make_connection(self) -> asyncio.Protocol:
        """Create the protocol for a new connection."""
        return FastPathConnection(self)

    def take_back(self, transport: asyncio.Transport, client: str, data: bytes) -> bool:
        """Take a connection back from the aiohttp server if ``data`` begins a KV request.

        The connection has already been counted, also toward the limit of ``client``.
        """
        if self.closing or not data.startswith(_STARTS):
            return False
        connection = FastPathConnection(self)
        connection.client = client
        transport.set_protocol(connection)
        connection.attach(transport)
        connection.data_received(data)
        return True

    def begin_close(self) -> None:
        """Close the idle connections. The others close after their pending responses."""
        self.closing = True
        for connection in list(self.connections):
            connection.finish()

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered for all clients."""
        return sum([connection.unsent_bytes for connection in self.connections])

    def close(self) -> None:
        """Abort the remaining connections and stop the sweep."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        for connection in list(self.connections):
            connection.abort()


class FastPathExchange:
    """A request in progress on a connection, and its response once that is ready."""

    __slots__ = ("connection", "label", "method", "parked", "response", "size", "started")

    def __init__(
        self, connection: FastPathConnection, method: str, label: str, size: int, now: float
    ) -> None:
        self.connection = connection
        self.method = method
        self.label = label
        self.size = size
        self.started = now
        self.response: Response | None = None
        self.parked: BlockingQuery | None = None
        """The handle of a blocking query."""

    def give_up(self) -> None:
        """Cancel a blocking query after a disconnect. Other operations run to completion."""
        if self.parked is not None and self.response is None:
            server = self.connection.fast_server
            server.runner.cancel(self.parked)
            server.admission_control.leave()
            server.admission_control.body_bytes -= self.size

    def respond_prettified(self, response: Response) -> None:
        """Accept the response to a ``?pretty`` request."""
        self.respond(prettified(response))

    def respond(self, response: Response) -> None:
        """Accept the response. This may be called after the client has disconnected."""
        assert self.response is None, "answered twice"
        connection = self.connection
        server = connection.fast_server
        admission = server.admission_control
        if len(response.body) > LARGE_RESPONSE_BYTES and not connection.is_lost:
            v1, write = self.label.startswith("/v1/"), self.method != "GET"
            response = errors.admit(response, admission, v1=v1, write=write)
        self.response = response
        admission.leave()
        admission.body_bytes -= self.size
        now = server.time()
        recorder = server.recorder
        recorder.observe(self.label, self.method, response.status, now - self.started)
        recorder.fast += 1
        try:
            connection.flush(now)
        except BaseException:
            connection.abort()  # otherwise the client would mistake the next response for this one
            raise


class FastPathConnection(asyncio.Protocol):
    """A client connection, until it closes or is handed to the aiohttp server.

    Pipelined reads may run concurrently. A write waits for all earlier requests and blocks all later
    ones, so that a client sees its own writes in order (RFC 9112 §9.3.2). Responses are sent in request
    order.
    """

    __slots__ = (
        "_address",
        "_blocked",
        "_buffer",
        "_consuming",
        "_eof",
        "_held",
        "_last",
        "_leaving",
        "_need",
        "_needs_aiohttp",
        "_outgoing",
        "_owed",
        "_pending",
        "_reading_paused",
        "_received",
        "_receiving",
        "_refusal",
        "_restricted",
        "_transport",
        "_write_in_progress",
        "_writing_paused",
        "client",
        "deadline",
        "fast_server",
        "is_lost",
    )

    def __init__(self, fast_server: FastPathServer) -> None:
        self.fast_server = fast_server
        self.deadline = _NEVER
        """The loop time after which ``expire`` is called."""
        self._received = b""
        """Received bytes that are processed in the next batch."""
        self._outgoing = b""
        """Response bytes that are written in the next batch."""
        self._buffer = bytearray()
        """Received bytes that have not been consumed. They begin with a request line."""
        self._need = 0
        """The buffer size that is needed before parsing can make progress."""
        self._held = 0
        """This connection's contribution to ``AdmissionControl.body_bytes``."""
        self._owed = 0
        """The write buffer's contribution to ``AdmissionControl.response_bytes``."""
        self._pending: deque[FastPathExchange] = deque()
        """The requests in progress, in the order of arrival."""
        self._blocked = False
        """True if the next request must wait for earlier ones, or for the client to read its responses."""
        self._consuming = False
        self._eof = False
        """True after a half-close. Complete requests in the buffer are still served."""
        self._needs_aiohttp = False
        """True if the next request must go to the aiohttp server."""
        self._last = False
        """True if no further request is accepted. The connection closes after the pending responses."""
        self._leaving = False
        """True while closing, when only the transport's buffer remains to be written."""
        self.is_lost = False
        """True once the connection is gone. Responses are then discarded."""
        self._receiving = False
        """True while a partial request is buffered. The deadline then counts from its first byte."""
        self._reading_paused = False
        self._writing_paused = False
        self._write_in_progress = False
        self._refusal: Overloaded | None = None
        self._restricted = False
        """The client lacks a required certificate or is restricted, so the aiohttp server must check it."""
        self.client = ""
        """The client's address if the connection counts toward a per-client limit, otherwise empty."""
        self._address = ""
        """The client's address for the audit log, looked up by the first request that needs it."""
        self._transport: asyncio.Transport = cast("asyncio.Transport", None)

    # --- transport callbacks ---------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection. If it exceeds a limit, its first request gets an error."""
        self.attach(cast("asyncio.Transport", transport))
        server = self.fast_server
        admission = server.admission_control
        admission.connections += 1
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        self._restricted = server.settings.clients_verified and not self._transport.get_extra_info(
            "peercert"
        )
        if not server.perimeter.is_default:
            self._restricted |= server.perimeter.restricts_keys(address_of(transport))
        self._refusal = admission.check_connection_limit()
        if self._refusal is None and server.clients is not None:
            address = address_of(transport)
            self._refusal = server.clients.connect(address)
            self.client = address if self._refusal is None else ""
        if self._refusal is not None and admission.is_crowded:
            self.abort()
        elif self._refusal is not None:
            self.deadline = server.time() + _REJECTED_TIMEOUT_S

    def attach(self, transport: asyncio.Transport) -> None:
        """Start waiting for requests on a transport."""
        self._transport = transport
        self.fast_server.connections.add(self)
        self.deadline = self.fast_server.time() + self.fast_server.settings.idle_timeout_s

    def connection_lost(self, exc: BaseException | None) -> None:
        """Release the connection. Writes in progress continue, and their responses are discarded."""
        self.is_lost = True
        self._received = self._outgoing = b""
        for exchange in self._pending:
            if exchange.response is not None:
                self._release(exchange.response)
            exchange.give_up()
        self._pending.clear()
        self.fast_server.connections.discard(self)
        self.fast_server.admission_control.connections -= 1
        if self.client and self.fast_server.clients is not None:
            self.fast_server.clients.disconnect(self.client)
        self.fast_server.admission_control.clear_slow(self)
        self._count_received(0)
        self._count_unsent(0)

    def data_received(self, data: bytes) -> None:
        """Process received bytes, or defer them to a batch if many connections are active."""
        server = self.fast_server
        server.polling.asked()
        is_crowded = (
            server.batches.is_worthwhile or server.admission_control.requests > _BATCH_THRESHOLD
        )
        if is_crowded and not self._received and is_batchable(data):
            self._received = data
            server.batches.add(self._read, self.abort)
        else:  # process both together, because the earlier bytes may hand the connection over
            data, self._received = self._received + data, b""
            self._process(data)

    def _read(self) -> None:
        """Process the bytes that were deferred to a batch."""
        if self._received:
            data, self._received = self._received, b""
            self._process(data)

    def _process(self, data: bytes) -> None:
        """Start the requests that these bytes complete."""
        if self._last:
            return
        buffer = self._buffer
        if not buffer:
            self._consume(data)
            return
        buffer += data
        if self._blocked or len(buffer) < self._need:
            self._count_received(len(buffer))
            if self._blocked and len(buffer) > _BUFFER_PAUSE_BYTES:
                self._pause_reading()
        else:
            self._consume(buffer)

    def eof_received(self) -> bool:
        """After a half-close, respond to the requests that arrived completely."""
        self._read()
        self._send()
        protocol = self._transport.get_protocol()
        if protocol is not self:  # the aiohttp server has taken the connection
            return bool(cast("asyncio.Protocol", protocol).eof_received())
        self._eof = True
        if self._pending and all(exchange.parked is not None for exchange in self._pending):
            # A client that half-closes during a blocking query has most likely gone, so close soon.
            self.deadline = self.fast_server.time() + LINGER_S
        if not (self._pending or self._writing_paused or self._leaving):
            # Closing takes 10 µs, and thousands of clients may disconnect at the same moment.
            self.fast_server.batches.add(self.finish, self.abort)
        return not self._leaving

    def pause_writing(self) -> None:
        """Apply backpressure: start no further requests while the client does not read."""
        self._writing_paused = True
        now = self.fast_server.time()
        self.deadline = now + self.fast_server.settings.write_timeout_s
        self.fast_server.admission_control.mark_slow(self, now, self.abort)
        self._count_unsent(self._transport.get_write_buffer_size())
        self._pause_reading()

    def resume_writing(self) -> None:
        """Resume after the client has read its responses."""
        self._writing_paused = False
        self.fast_server.admission_control.clear_slow(self)
        self._count_unsent(0)
        if not self._leaving:
            self._advance(self.fast_server.time())

    # --- requests --------------------------------------------------------------------------

    def _consume(self, data: bytes | bytearray) -> None:
        """Start every complete request that may start, and buffer the rest."""
        self._consuming = True
        self._blocked = self._needs_aiohttp = False
        self._need = used = 0
        size = len(data)
        while used < size:
            step = self._start_request(data, used, size)
            if not step:
                break
            used += step
        self._consuming = False
        if self._last or used == size:
            self._buffer.clear()
        elif data is self._buffer:
            del self._buffer[:used]
        else:
            self._buffer = bytearray(data[used:] if used else data)
        if self._held or self._buffer:
            self._count_received(len(self._buffer))
        if not self._pending and not self.is_lost:
            self._advance(self.fast_server.time(), consumed=True)

    def _start_request(self, data: bytes | bytearray, at: int, size: int) -> int:
        """Start the request at offset ``at`` and return its length, or return 0 if it cannot start here
        now.
        """
        pending = self._pending
        settings = self.fast_server.settings
        if self._last:
            return 0
        if self._writing_paused or len(pending) >= settings.pipeline_max:
            self._blocked = True
            return 0
        if self._refusal is not None:
            return self._reject_connection(data, at)
        if self._restricted or not settings.fast_path:
            return self._leave_to_aiohttp()
        end = data.find(b"\r\n\r\n", at)
        if end < 0:
            return self._wait_for_headers(data, at, size)
        line_end = data.find(b"\r\n", at)
        if line_end - at > settings.url_bytes_max:
            return self._reject(URL_TOO_LONG)
        if end - line_end > settings.header_bytes_max:
            return self._reject(HEADERS_TOO_LARGE)
        parts = _piece(data, at, line_end).split(b" ")
        headers = parse_header_block(_piece(data, line_end + 2, end + 2))
        if headers is None or len(parts) != 3 or parts[2] != b"HTTP/1.1":
            return self._leave_to_aiohttp()
        raw_method, target, _ = parts
        method = _METHODS.get(raw_method)
        length = headers.length
        if target == _LIVE and method == "GET" and not (length or at or pending):
            self._serve_liveness(headers)
            return end + 4
        if (
            method is None
            or not (target.startswith(kv.V1_PREFIX) or target.startswith(kv.OWN_PREFIX))  # noqa: PIE810
            or length > settings.value_bytes_max  # aiohttp drains the body before it closes
        ):
            return self._leave_to_aiohttp()
        query = target.partition(b"?")[2]
        if query and query != b"stale" and query != b"consistent":
            route = "/v1/kv/" if target.startswith(kv.V1_PREFIX) else "/kv/"
            if self.fast_server.router.query_error(method, route, query):
                return self._leave_to_aiohttp()
        if pending and (method != "GET" or self._write_in_progress):
            self._blocked = True
            return 0
        body_at = end + 4
        if length:
            if body_at + length > size:
                self._need = body_at - at + length
                return self._admit_part(data, at)
            body = _piece(data, body_at, body_at + length)
        else:
            body = b""
        self._begin(method, target, body, headers)
        return body_at + length - at

    def _wait_for_headers(self, data: bytes | bytearray, at: int, size: int) -> int:
        """Wait for the rest of incomplete headers, unless they are too long or meant for aiohttp."""
        start = bytes(data[at : at + _START_BYTES])
        if not any(start.startswith(known) or known.startswith(start) for known in _STARTS):
            return self._leave_to_aiohttp()
        settings = self.fast_server.settings
        line_end = data.find(b"\r\n", at)
        if line_end < 0:
            line_end = size - data.endswith(b"\r")
        if line_end - at > settings.url_bytes_max:
            return self._reject(URL_TOO_LONG)
        if size - line_end > settings.header_bytes_max + PART_OF_END:
            return self._reject(HEADERS_TOO_LARGE)
        return self._admit_part(data, at)

    def _admit_part(self, data: bytes | bytearray, at: int) -> int:
        """Wait for the rest of a request, unless too many bytes are buffered already (RC-67)."""
        admission = self.fast_server.admission_control
        if admission.body_bytes >= admission.bytes_max:
            overload = admission.refusal()
            if overload is not None and not self._pending:
                v1 = b" /kv/" not in data[at : at + _START_BYTES]
                return self._reject(errors.error_response(overload, v1=v1, write=True))
        return 0

    def _leave_to_aiohttp(self) -> int:
        self._needs_aiohttp = True
        self._blocked = bool(self._pending)
        return 0

    def _serve_liveness(self, facts: ParsedHeaders) -> None:
        """Serve the liveness probe here, because aiohttp would need three more iterations of a busy
        loop.
        """
        self._open_exchange("GET", "/health/live", 0, is_last=facts.close).respond(health.LIVE)
        self._send()

    def _open_exchange(
        self, method: str, label: str, size: int, *, is_last: bool
    ) -> FastPathExchange:
        """Count a complete request and reserve its place in the response order."""
        server = self.fast_server
        server.admission_control.enter()
        server.admission_control.body_bytes += size
        exchange = FastPathExchange(self, method, label, size, server.time())
        self._pending.append(exchange)
        self._write_in_progress = method != "GET"
        self._receiving = False
        self.deadline = _NEVER
        if is_last or server.closing:
            self._last = True
        return exchange

    def _begin(self, method: str, target: bytes, body: bytes, facts: ParsedHeaders) -> None:
        """Start a complete request."""
        server = self.fast_server
        admission = server.admission_control
        overload = admission.refusal()
        v1 = target.startswith(kv.V1_PREFIX)
        label, is_last = "/v1/kv/" if v1 else "/kv/", facts.close or overload is not None
        exchange = self._open_exchange(method, label, len(body), is_last=is_last)
        if overload is not None:
            exchange.respond(errors.error_response(overload, v1=v1, write=self._write_in_progress))
            return
        path, _, query = target.partition(b"?")
        try:
            caller = ANONYMOUS_CALLER
            if server.settings.acl_enabled:
                self._address = self._address or address_of(self._transport)
                caller = Caller(secret_of(query, facts.secret), self._address, method, label)
            if server.clients is not None:
                server.clients.admit(self.client, caller.secret, write=self._write_in_progress)
            operation = kv.parse(method, path, query, body, server.settings)
            if isinstance(operation, Response):
                exchange.respond(operation)
                return
            stamp = None
            if facts.once and self._write_in_progress:
                resolved = resolve(method, path, query)
                assert isinstance(resolved, bytes), "kv.parse has accepted the path"
                key = facts.once.decode("latin-1")
                stamp = idempotency.make_stamp(key, method, resolved, query, body, server.settings)
            respond = exchange.respond
            if b"pretty" in query and parse_options(query).pretty:
                respond = exchange.respond_prettified
            is_alone = admission.requests == 1 and not server.batches.is_due
            if is_alone and server.runner.respond_now(operation, respond, caller):
                server.batches.begin()  # further requests in this iteration take the normal path
            else:
                exchange.parked = server.runner.start(operation, respond, stamp, caller)
        except Exception as error:  # a bug must fail one request, not the whole connection
            if exchange.response is not None:
                raise  # sending the response failed
            exchange.respond(errors.error_response(error, v1=v1, write=method != "GET"))

    def flush(self, now: float) -> None:
        """Write the finished responses at the front of the queue."""
        pending = self._pending
        if self.is_lost or not pending or pending[0].response is None:
            return
        chunks = []
        while pending:
            exchange = pending[0]
            response = exchange.response
            if response is None:
                break
            pending.popleft()
            self._release(response)
            last = self._last and not pending
            if len(response.body) > _COPIED_BYTES_MAX:
                chunks.append(self.fast_server.encode(response, last=last, with_body=False))
                self._send()
                self._transport.write(b"".join(chunks))
                self._transport.write(response.body)
                chunks = []
            else:
                chunks.append(self.fast_server.encode(response, last=last))
        if chunks:
            data = chunks[0] if len(chunks) == 1 else b"".join(chunks)
            size = len(self._outgoing) + len(data)
            if size <= SMALL_BYTES and self.fast_server.batches.should_batch(
                self.fast_server.admission_control.requests
            ):
                if not self._outgoing:
                    self.fast_server.batches.add(self._send, self.abort)
                self._outgoing += data
            else:
                self._send()
                self._transport.write(data)
                if not self.fast_server.admission_control.requests:
                    self.fast_server.polling.answered()
        if self._writing_paused:
            self._count_unsent(self._transport.get_write_buffer_size())
        if not self._consuming:
            self._advance(now)

    def _send(self) -> None:
        """Write the responses that were deferred to a batch."""
        if self._outgoing:
            data, self._outgoing = self._outgoing, b""
            self._transport.write(data)
            if self._writing_paused:
                self._count_unsent(self._transport.get_write_buffer_size())

    def _advance(self, now: float, *, consumed: bool = False) -> None:
        """Choose the connection's next action and deadline.

        Args:
            now: The loop time.
            consumed: True if the buffer has just been parsed, so that its contents cannot start yet.
        """
        if self._writing_paused or self._leaving:
            return
        if self._buffer and self._blocked and not consumed:
            self._consume(self._buffer)
            return
        if self._pending:
            return
        if self._needs_aiohttp:
            self._hand_over()
            return
        if self._last or self._eof:
            self._close_when_sent(now)
            return
        if self._reading_paused:
            self._reading_paused = False
            self._transport.resume_reading()
        if not self._buffer:
            self._receiving = False
            if self._refusal is None:
                self.deadline = now + self.fast_server.settings.idle_timeout_s
        elif not self._receiving:
            self._receiving = True
            self.deadline = now + self.fast_server.settings.receive_timeout_s

    def _pause_reading(self) -> None:
        if not self._reading_paused and not self._leaving:
            self._reading_paused = True
            self._transport.pause_reading()

    def _count_received(self, size: int) -> None:
        """Report the size of the receive buffer to admission control."""
        self.fast_server.admission_control.body_bytes += size - self._held
        self._held = size

    def _count_unsent(self, size: int) -> None:
        """Report the size of the write buffer to admission control."""
        self.fast_server.admission_control.response_bytes += size - self._owed
        self._owed = size

    def _release(self, response: Response) -> None:
        """Release the reservation of a large response that is being written or discarded."""
        size = len(response.body)
        if size > LARGE_RESPONSE_BYTES:
            self.fast_server.admission_control.response_bytes -= size

    # --- closing ---------------------------------------------------------------------------

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered."""
        return self._transport.get_write_buffer_size() + len(self._outgoing)

    def _hand_over(self) -> None:
        """Hand the connection and all unconsumed bytes to the aiohttp server."""
        self._send()
        if self._writing_paused:
            return  # aiohttp would not know that writing is paused, so wait until the client reads
        server = self.fast_server
        data = bytes(self._buffer) + self._received
        self._buffer = bytearray()
        self._received = b""
        self._count_received(0)
        server.connections.discard(self)
        self.deadline = _NEVER
        self._last = self._leaving = self.is_lost = True
        transport = self._transport
        if self._reading_paused:
            transport.resume_reading()
        protocol = server.hand_over_to()
        protocol.once = self._refusal is not None
        protocol.client = self.client
        if server.settings.fast_path and not (self._restricted or protocol.once):
            protocol.give_back = server.take_back
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        protocol.data_received(data)
        server.batches.is_worthwhile |= protocol.is_waiting  # thousands of handovers also take long
        if self._eof and not protocol.eof_received():
            transport.close()

    def _reject(self, response: Response) -> int:
        """Send an error for a request that is not accepted at all, and close the connection."""
        if self._pending:
            self._blocked = True  # responses are sent in order, so try again after the pending ones
            return 0
        self._last = True
        self._leaving = True
        self._send()
        transport = self._transport
        transport.write(self.fast_server.encode(response, last=True))
        self.deadline = self.fast_server.time() + LINGER_S
        if transport.can_write_eof():
            transport.write_eof()
        else:
            transport.close()
        return 0

    def _reject_connection(self, data: bytes | bytearray, at: int) -> int:
        """Reject a connection that exceeds a limit, in the error format of the requested route."""
        line_end = data.find(b"\r\n", at)
        if line_end < 0:
            return 0
        assert self._refusal is not None, "called for refused connections only"
        line = bytes(data[at:line_end])
        if line.startswith(_OVERLOAD_EXEMPT):
            return self._leave_to_aiohttp()  # aiohttp serves this one request and then closes
        v1 = b" /v1/" in line
        write = not line.startswith((b"GET ", b"HEAD ", b"OPTIONS "))
        return self._reject(errors.error_response(self._refusal, v1=v1, write=write))

    def _close_when_sent(self, now: float) -> None:
        """Close once the transport has written everything, or at the latest after the write timeout."""
        self._send()
        self._leaving = True
        self.deadline = now + self.fast_server.settings.write_timeout_s
        self._transport.close()

    def expire(self) -> None:
        """Handle a deadline that had passed at the last sweep."""
        if self._received or self.is_lost or self.deadline > self.fast_server.time():
            return  # the connection has been active or has closed since then
        if self._leaving or self._writing_paused:
            self.abort()
        elif self._receiving:
            self._reject(SLOW)
        else:
            self._close_when_sent(self.fast_server.time())

    def finish(self) -> None:
        """Accept no further requests, and close after the pending responses."""
        self._read()
        self._last = True
        if not (self._pending or self._leaving or self.is_lost):
            self._close_when_sent(self.fast_server.time())

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self._leaving = True
        self._transport.abort()
