"""The fast path, which owns every connection and serves plain requests directly from the socket.

A plain request is a GET, PUT, POST or DELETE in HTTP/1.1, whose body has a known length and whose handler
is not a coroutine function. It starts in ``FastPathConnection._begin`` and ends in
``FastPathExchange.respond``, normally without a task or a future. Any other request is delegated to aiohttp.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable
from email.utils import formatdate
from time import perf_counter
from typing import Final, cast

from kvnode.errors import Overloaded
from kvnode.http import errors
from kvnode.http.admission import LARGE_RESPONSE_BYTES, LINGER_S, AdmissionControl
from kvnode.http.blocking import BlockingQuery
from kvnode.http.bodies import Stream
from kvnode.http.context import HttpSettings
from kvnode.http.messages import Response, encode, encode_head, prettified, with_deny_policy
from kvnode.http.operations import Request
from kvnode.http.query_options import parse_options, secret_of
from kvnode.http.request_counters import BLOCKING, RequestCounters
from kvnode.http.router import RouteMatch, Router
from kvnode.http.runner import Runner
from kvnode.http.server.access_log import CLIENT_CLOSED, AccessLog
from kvnode.http.server.delegation import DelegatedRequest
from kvnode.http.server.headers import (
    HEADERS_TOO_LARGE,
    PART_OF_END,
    SLOW,
    URL_TOO_LONG,
    HeadParser,
    RequestHead,
    bad_request,
    check_start,
    configured_head,
)
from kvnode.http.server.io_batching import SMALL_BYTES, IoBatcher, StartQueue, is_batchable
from kvnode.http.server.rate_limit import ClientLimits, address_of
from kvnode.http.server.screening import WRITES, Screening, is_blocking, is_probe, may_block
from kvnode.store.encoding.records import named

_METHODS: Final = frozenset({"GET", "PUT", "POST", "DELETE"})
_BATCH_THRESHOLD: Final = 64
"""Above this many requests in progress, new ones are batched, because thousands may arrive in one
iteration.
"""
_BUFFER_PAUSE_BYTES: Final = 64 * 1024
"""Reading pauses when more than this is buffered behind requests in progress."""
_WRITE_HIGH_BYTES: Final = 64 * 1024
_COPIED_BYTES_MAX: Final = 64 * 1024
"""A larger body is written separately from its headers, because copying 64 MiB would stall the loop."""
_SWEEP_S = 0.5
_REJECTED_TIMEOUT_S = 5.0
"""How long a connection above the limit stays open to receive its error."""
_NEVER: Final = float("inf")
_RESPONSE_S: Final = 0.000012
"""The estimated CPU time that sending a response takes in a later event-loop iteration."""
_DELEGATED_S: Final = 0.0002
"""The estimated CPU time that aiohttp spends on a request in later iterations."""
_MALFORMED_BODY: Final = bad_request("the request's body is malformed; nothing was stored")
_NOT_LINE_END: Final = re.compile(rb"[^\r\n]|\Z")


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
        screening: Screening,
        runner: Runner,
        recorder: RequestCounters,
        access_log: AccessLog,
        admission_control: AdmissionControl,
        clients: ClientLimits | None,
        make_delegate: Callable[[DelegatedRequest], asyncio.Protocol],
    ) -> None:
        """``make_delegate`` creates the aiohttp server's protocol for one request."""
        self.settings = settings
        self.runner = runner
        self.recorder = recorder
        self.access_log = access_log
        self.admission_control = admission_control
        self.clients = clients
        self.make_delegate = make_delegate
        self.connections: set[FastPathConnection] = set()
        self.closing = False
        self.screening = screening
        self.parser = HeadParser(router)
        self._configured_head = configured_head(settings.http_response_headers)
        self._denies = settings.denies
        self._loop = asyncio.get_running_loop()
        self.time = self._loop.time
        self.batches = IoBatcher(self._loop)
        self.starts = StartQueue(self._loop, settings.list_budget_s)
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

    __slots__ = ("connection", "head", "label", "parked", "response", "size", "started", "task")

    def __init__(
        self, connection: FastPathConnection, head: RequestHead, label: str, size: int
    ) -> None:
        self.connection = connection
        self.head = head
        self.label = label
        self.size = size
        self.started = perf_counter()
        """Not the loop time, which has a resolution of 1 ms and stands still during an iteration."""
        self.response: Response | None = None
        self.parked: BlockingQuery | None = None
        """The handle of a blocking query."""
        self.task: asyncio.Task[Response | Stream] | None = None
        """The task of a request that takes several steps."""

    @property
    def waits(self) -> bool:
        """Whether the request may take minutes."""
        return self.parked is not None or (self.task is not None and may_block(self.head.query))

    def give_up(self) -> None:
        """Cancel a blocking query or a task after a disconnect. Other operations run to completion."""
        if self.task is not None:
            self.task.cancel()
        elif self.parked is not None and self.response is None:
            self.connection.fast_server.runner.cancel(self.parked)
            self._abandon()

    def _abandon(self) -> None:
        self._leave()
        server = self.connection.fast_server
        if server.access_log.is_on:
            client, seconds = self.connection.address, perf_counter() - self.started
            server.access_log.record(self.head, self.label, client, seconds, CLIENT_CLOSED)

    def _leave(self) -> None:
        admission = self.connection.fast_server.admission_control
        admission.leave()
        admission.body_bytes -= self.size

    def finish_task(self, task: asyncio.Task[Response | Stream]) -> None:
        """Accept the result of the request's task."""
        self.task = None
        if task.cancelled():
            self._abandon()
            if not self.connection.is_lost:
                self.connection.abort()
            return
        error = task.exception()
        if error is not None:
            self.fail(error)
        elif isinstance(response := task.result(), Response):
            self.responder()(response)
        else:
            self.fail(TypeError("a handler that returns a stream must be a coroutine function"))

    def fail(self, error: BaseException) -> None:
        """Respond with an error."""
        self.respond(_error_response(error, self.head))

    def responder(self) -> Callable[[Response], None]:
        """Return the function that accepts the handler's response."""
        query = self.head.query
        return self.respond_prettified if query and parse_options(query).pretty else self.respond

    def respond_prettified(self, response: Response) -> None:
        """Accept the response to a ``?pretty`` request."""
        try:
            response = prettified(response)
        except Exception as error:  # noqa: BLE001  # the client must get a response
            response = _error_response(error, self.head)
        self.respond(response)

    def respond(self, response: Response) -> None:
        """Accept the response. This may be called after the client has disconnected."""
        assert self.response is None, "answered twice"
        connection = self.connection
        server = connection.fast_server
        admission = server.admission_control
        if len(response.body) > LARGE_RESPONSE_BYTES and not connection.is_lost:
            v1, write = self.label.startswith("/v1/"), self.head.method != "GET"
            response = errors.admit(response, admission, v1=v1, write=write)
        self.response = response
        self._leave()
        head, seconds = self.head, perf_counter() - self.started
        if server.access_log.is_on or head.headers.request_id:
            line = server.access_log.record(
                head, self.label, connection.address, seconds,
                response.status, response.head, len(response.body),
            )  # fmt: skip
            self.response = Response(response.status, response.head + line, response.body)
        untimed = BLOCKING if head.query and is_blocking(head) else ""
        recorder = server.recorder
        recorder.observe(self.label, head.method, response.status, seconds, untimed)
        recorder.fast += 1
        try:
            connection.flush(server.time())
        except BaseException:
            connection.abort()  # otherwise the client would mistake the next response for this one
            raise


def _error_response(error: BaseException, head: RequestHead) -> Response:
    """Build an error response in the format of the requested route."""
    return errors.error_response(
        error, v1=head.path.startswith(b"/v1"), write=head.method in WRITES
    )


class FastPathConnection(asyncio.Protocol):
    """A client connection.

    Pipelined reads may run concurrently. A write waits for all earlier requests and blocks all later
    ones, so that a client sees its own writes in order (RFC 9112 §9.3.2). Responses are sent in request
    order.
    """

    __slots__ = (
        "_blocked",
        "_buffer",
        "_consuming",
        "_delegated",
        "_eof",
        "_has_turn",
        "_held",
        "_is_queued",
        "_lacks_certificate",
        "_last",
        "_leaving",
        "_need",
        "_outgoing",
        "_owed",
        "_pending",
        "_reading_paused",
        "_received",
        "_receiving",
        "_refusal",
        "_transport",
        "_write_in_progress",
        "_writing_paused",
        "address",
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
        self._delegated: DelegatedRequest | None = None
        """The request that aiohttp is serving. No other request is in progress meanwhile."""
        self._is_queued = False
        """True while the next request waits in the server's ``StartQueue``."""
        self._has_turn = False
        """True if the ``StartQueue`` has granted the start of the next request."""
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
        self._lacks_certificate = False
        """The client lacks a required certificate, so the aiohttp server must check its requests."""
        self.client = ""
        """The client's address if the connection counts toward a per-client limit, otherwise empty."""
        self.address = ""
        self._transport: asyncio.Transport = cast("asyncio.Transport", None)

    # --- transport callbacks ---------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection. If it exceeds a limit, its first request gets an error."""
        server = self.fast_server
        self._transport = cast("asyncio.Transport", transport)
        self.address = address_of(transport)
        server.connections.add(self)
        self.deadline = server.time() + server.settings.idle_timeout_s
        admission = server.admission_control
        admission.connections += 1
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        if server.settings.clients_verified:
            self._lacks_certificate = not transport.get_extra_info("peercert")
        self._refusal = admission.check_connection_limit()
        if self._refusal is None and server.clients is not None:
            self._refusal = server.clients.connect(self.address)
            self.client = self.address if self._refusal is None else ""
        if self._refusal is not None and admission.is_crowded:
            self.abort()
        elif self._refusal is not None:
            self.deadline = server.time() + _REJECTED_TIMEOUT_S

    def connection_lost(self, exc: BaseException | None) -> None:
        """Release the connection. Writes in progress continue, and their responses are discarded."""
        self.is_lost = True
        self._received = self._outgoing = b""
        for exchange in self._pending:
            if exchange.response is not None:
                self._release(exchange.response)
            exchange.give_up()
        self._pending.clear()
        self._drop_delegated()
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
        is_crowded = (
            server.batches.is_worthwhile or server.admission_control.requests > _BATCH_THRESHOLD
        )
        if is_crowded and not self._received and is_batchable(data):
            self._received = data
            server.batches.add(self._read, self.abort)
        else:
            data, self._received = self._received + data, b""
            self._process(data)

    def _read(self) -> None:
        """Process the bytes that were deferred to a batch."""
        if self._received:
            data, self._received = self._received, b""
            self._process(data)

    def _process(self, data: bytes) -> None:
        """Start the requests that these bytes complete."""
        if self._last and self._delegated is None:
            return
        buffer = self._buffer
        if not buffer:
            self._consume(data)
            return
        buffer += data
        if self._blocked or len(buffer) < self._need:
            self._count_received(len(buffer))
            if self._blocked and len(buffer) > _BUFFER_PAUSE_BYTES:
                self.pause_reading()
        else:
            self._consume(buffer)

    def eof_received(self) -> bool:
        """After a half-close, respond to the requests that arrived completely."""
        self._read()
        self._send()
        self._eof = True
        if self._is_busy():
            self.check_half_close()
        elif not (self._writing_paused or self._leaving):
            # Closing takes 10 µs, and thousands of clients may disconnect at the same moment.
            self.fast_server.batches.add(self.finish, self.abort)
        return not self._leaving

    def _is_busy(self) -> bool:
        """Return whether a request is in progress or waits for its start."""
        return bool(self._pending) or self._delegated is not None or self._is_queued

    def check_half_close(self) -> None:
        """Close a half-closed connection soon if its requests cannot finish or may take minutes.

        A client that half-closes during a blocking query has most likely gone.
        """
        if not self._eof or self._is_queued or self._leaving or self.deadline != _NEVER:
            return
        delegated = self._delegated
        if delegated is not None and not delegated.has_arrived:
            self._close_when_sent(self.fast_server.time())
        elif all(each.waits for each in self._pending) if delegated is None else delegated.waits:
            self.deadline = self.fast_server.time() + LINGER_S

    def pause_writing(self) -> None:
        """Apply backpressure: start no further requests while the client does not read."""
        self._writing_paused = True
        now = self.fast_server.time()
        self.deadline = now + self.fast_server.settings.write_timeout_s
        if self._delegated is not None:
            self._delegated.pause_writing()  # the aiohttp server counts its own unsent bytes
            return
        self.fast_server.admission_control.mark_slow(self, now, self.abort)
        self._count_unsent(self._transport.get_write_buffer_size())
        self.pause_reading()

    def resume_writing(self) -> None:
        """Resume after the client has read its responses."""
        self._writing_paused = False
        if self._delegated is not None:
            self._delegated.resume_writing()
            if not self._leaving:
                self.deadline = _NEVER
                self.check_half_close()
            return
        self.fast_server.admission_control.clear_slow(self)
        self._count_unsent(0)
        if not self._leaving:
            self._advance(self.fast_server.time())

    # --- requests --------------------------------------------------------------------------

    def _consume(self, data: bytes | bytearray) -> None:
        """Start every complete request that may start, and buffer the rest."""
        self._consuming = True
        self._blocked = False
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
        if self._is_busy():
            self.check_half_close()
        elif not self.is_lost:
            self._advance(self.fast_server.time(), consumed=True)

    def _start_request(self, data: bytes | bytearray, at: int, size: int) -> int:
        """Start the request at offset ``at``. Return the number of bytes consumed, or 0 to wait."""
        pending, server = self._pending, self.fast_server
        settings = server.settings
        if self._delegated is not None:
            return self._feed(self._delegated, data, at, size)
        if self._last:
            return 0
        if self._writing_paused or self._is_queued or len(pending) >= settings.pipeline_max:
            return self._wait()
        if data[at] == 13 or data[at] == 10:  # empty lines may precede a request (RFC 9112 §2.2)
            start = _NOT_LINE_END.search(data, at)
            assert start is not None, "the pattern matches at the end"
            return start.start() - at
        end = data.find(b"\r\n\r\n", at)
        if end < 0:
            return self._wait_for_headers(data, at, size)
        line_end, body_at = data.find(b"\r\n", at), end + 4
        if line_end - at > settings.url_bytes_max:
            return self._reject_malformed(URL_TOO_LONG)
        if end - line_end > settings.header_bytes_max:
            return self._reject_malformed(HEADERS_TOO_LARGE)
        head = server.parser.parse(_piece(data, at, line_end), _piece(data, line_end + 2, body_at))
        if isinstance(head, Response):
            return self._reject_malformed(head)
        if self._refusal is not None and not is_probe(head.path):
            return self._reject(_error_response(self._refusal, head))
        if not self._is_plain(head):
            if pending or not self._may_start(head, at, _DELEGATED_S):
                return self._wait()
            return body_at - at if self._delegate(head) else self._wait()
        if pending and (head.method != "GET" or self._write_in_progress):
            return self._wait()
        stop = body_at + head.headers.length
        if stop > size:
            self._need = stop - at
            return self._admit_part(data, at)
        if not self._may_start(head, at, _RESPONSE_S):
            return self._wait()
        self._begin(head, _piece(data, body_at, stop) if stop > body_at else b"")
        return stop - at

    def _wait(self) -> int:
        """Leave the next request in the buffer until ``_advance`` tries it again."""
        self._blocked = True
        return 0

    def _is_plain(self, head: RequestHead) -> bool:
        """Return whether the fast path can serve a request."""
        server, headers, found = self.fast_server, head.headers, head.found
        if not (server.settings.fast_path and headers.is_plain and head.method in _METHODS):
            return False
        if head.is_http10 or self._lacks_certificate:
            return False
        if not isinstance(found, RouteMatch):
            return not headers.length
        # aiohttp discards an oversized body before it closes the connection.
        fits = not headers.length or headers.length <= server.screening.body_bytes_max(found.route)
        return fits and not found.may_stream

    def _may_start(self, head: RequestHead, at: int, later_s: float) -> bool:
        """Return whether this iteration has time to start the request at offset ``at``.

        If not, the connection is queued, or rejected if too many bytes are buffered already (RC-67). A
        health probe is exempt unless it is pipelined.
        """
        starts, admission = self.fast_server.starts, self.fast_server.admission_control
        has_time = self._has_turn or starts.may_start(later_s)
        if has_time or (not at and head.path.startswith(b"/health")):
            self._has_turn = False
            return True
        if admission.body_bytes >= admission.bytes_max and not is_probe(head.path):
            overload = admission.refusal()
            assert overload is not None, "the limit has been reached"
            self._reject(_error_response(overload, head))
            return False
        self._is_queued = True
        self.deadline = _NEVER
        starts.add(later_s, self._take_turn, self.abort)
        return False

    def _take_turn(self) -> None:
        """Start the request that has waited in the ``StartQueue``."""
        self._is_queued = False
        self._has_turn = True
        if not self.is_lost:
            self._advance(self.fast_server.time())

    def _wait_for_headers(self, data: bytes | bytearray, at: int, size: int) -> int:
        """Wait for the rest of incomplete headers, unless they are already too long or malformed."""
        settings = self.fast_server.settings
        line_end = data.find(b"\r\n", at)
        if line_end < 0:
            line_end = size - data.endswith(b"\r")
        if line_end - at > settings.url_bytes_max:
            return self._reject_malformed(URL_TOO_LONG)
        if size - line_end > settings.header_bytes_max + PART_OF_END:
            return self._reject_malformed(HEADERS_TOO_LARGE)
        error = check_start(_piece(data, at, size))
        return self._admit_part(data, at) if error is None else self._reject_malformed(error)

    def _admit_part(self, data: bytes | bytearray, at: int) -> int:
        """Wait for the rest of a request, unless too many bytes are buffered already (RC-67)."""
        admission = self.fast_server.admission_control
        if admission.body_bytes >= admission.bytes_max:
            overload = admission.refusal()
            if overload is not None and not self._pending:
                v1 = b" /kv/" not in data[at : at + len(b"DELETE /kv/")]
                return self._reject(errors.error_response(overload, v1=v1, write=True))
        return 0

    def _open(self, head: RequestHead) -> None:
        """Update the connection's state for a request that starts."""
        self._write_in_progress = head.method != "GET"
        self._receiving = False
        self.deadline = _NEVER
        if head.headers.close or self.fast_server.closing or self._refusal is not None:
            self._last = True

    def _begin(self, head: RequestHead, body: bytes) -> None:
        """Start a complete request, and reserve its place in the response order."""
        server, found = self.fast_server, head.found
        admission = server.admission_control
        overload = None if is_probe(head.path) else admission.refusal()
        label = found.route.path if isinstance(found, RouteMatch) else found[0]
        exchange = FastPathExchange(self, head, label, len(body))
        admission.enter()
        admission.body_bytes += len(body)
        self._pending.append(exchange)
        self._open(head)
        try:
            if overload is not None:
                self._last = True
                exchange.fail(overload)
            elif isinstance(found, RouteMatch):
                self._dispatch(exchange, found, body)
            else:
                exchange.respond(found[1])
        except Exception as error:  # a bug must fail one request, not the whole connection
            if exchange.response is not None:
                raise  # sending the response failed
            exchange.fail(error)
        if label == "/health/live":
            self._send()  # a batch could delay the probe by several iterations of a busy loop

    def _dispatch(self, exchange: FastPathExchange, found: RouteMatch, body: bytes) -> None:
        """Call the route's handler, and start its operation."""
        server, head = self.fast_server, exchange.head
        runner, headers = server.runner, head.headers
        secret = secret_of(head.query, headers.secret) if head.query else headers.secret
        server.screening.check(head, found.path, secret, self.address)
        request = named(Request, (
            head.method, found.path, head.query, headers.fields, body, None, found.rest, secret,
            runner.store_of(secret), self.address, exchange.label,
        ))  # fmt: skip
        handle = runner.dispatch(found.route, request, exchange.responder())
        if isinstance(handle, asyncio.Task):
            exchange.task = handle
            handle.add_done_callback(exchange.finish_task)
        else:
            exchange.parked = handle
        if exchange.response is not None:
            server.batches.begin()  # further responses in this iteration are batched

    # --- delegated requests ----------------------------------------------------------------

    def _delegate(self, head: RequestHead) -> bool:
        """Pass a request to the aiohttp server. Return False if the client must read responses first."""
        self._send()
        if self._writing_paused:
            return False
        self._open(head)
        self.resume_reading()
        self._delegated = DelegatedRequest(self, self._transport, head, is_last=self._last)
        self._delegated.start(self.fast_server.make_delegate)
        return True

    def _feed(
        self, delegated: DelegatedRequest, data: bytes | bytearray, at: int, size: int
    ) -> int:
        """Pass the body of a delegated request to aiohttp, and return the number of bytes consumed."""
        if delegated.has_arrived:
            return self._wait()
        count = delegated.feed(_piece(data, at, size))
        if count >= 0:
            return count
        if delegated.has_responded:
            self.end_delegation(keep_alive=False)
            return 0
        self._drop_delegated()
        self.resume_reading()
        return self._reject_malformed(_MALFORMED_BODY)

    def end_delegation(self, *, keep_alive: bool) -> None:
        """Continue with the next request after aiohttp has finished, or close the connection."""
        self._drop_delegated()
        self._last = self._last or not keep_alive
        if self._writing_paused:
            self.pause_writing()
        elif not self._consuming:
            self._advance(self.fast_server.time())

    def _drop_delegated(self) -> None:
        delegated, self._delegated = self._delegated, None
        if delegated is not None:
            delegated.disconnect()
            # Canceling a handler takes 40 µs, and thousands of clients may disconnect at the same moment.
            self.fast_server.starts.add(_DELEGATED_S / 4, delegated.release, self.abort)

    # --- responses -------------------------------------------------------------------------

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
        if self._is_busy():
            self.check_half_close()
            return
        if self._last or self._eof:
            self._close_when_sent(now)
            return
        self.resume_reading()
        if not self._buffer:
            self._receiving = False
            if self._refusal is None:
                self.deadline = now + self.fast_server.settings.idle_timeout_s
        elif not self._receiving:
            self._receiving = True
            self.deadline = now + self.fast_server.settings.receive_timeout_s

    def resume_reading(self) -> None:
        """Continue reading from the socket."""
        if self._reading_paused and not self._leaving:
            self._reading_paused = False
            self._transport.resume_reading()

    def pause_reading(self) -> None:
        """Stop reading from the socket."""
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

    def _reject_malformed(self, response: Response) -> int:
        """Count and reject a request that is not valid HTTP or has oversized headers."""
        if not self._pending:
            self.fast_server.recorder.observe("bad_request", "OTHER", response.status, 0.0)
        return self._reject(response)

    def _reject(self, response: Response) -> int:
        """Send an error for a request that is not accepted at all, and close the connection."""
        if self._pending:
            return self._wait()  # responses are sent in order
        self.fast_server.access_log.record_rejected(self.address, response.status)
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
        if self._is_queued:
            return  # a request has arrived, and the connection closes after its response
        self._last = True
        if not (self._is_busy() or self._leaving or self.is_lost):
            self._close_when_sent(self.fast_server.time())

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self._leaving = True
        self._transport.abort()
