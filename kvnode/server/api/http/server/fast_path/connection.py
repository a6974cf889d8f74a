"""The state machine of a client connection: when requests start, backpressure, deadlines and closing."""

import asyncio
from enum import Enum
from typing import Final, cast

from kvnode.errors import LimitExceeded, Overloaded
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import LINGER_S
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.router import Priority
from kvnode.server.api.http.server.delegation import DelegatedRequest
from kvnode.server.api.http.server.fast_path.context import FastPathContext
from kvnode.server.api.http.server.fast_path.exchange import (
    ConnectionState,
    ExchangeOwner,
    FastPathExchange,
)
from kvnode.server.api.http.server.fast_path.framing import (
    check_partial_head,
    count_line_ends,
    may_be_v1,
    parse_head,
    piece,
)
from kvnode.server.api.http.server.fast_path.responses import ResponseQueue
from kvnode.server.api.http.server.headers import SLOW, RequestHead, bad_request
from kvnode.server.api.http.server.io_batching import is_batchable
from kvnode.server.api.http.server.pipeline import (
    Exchange,
    error_response,
    is_never_rejected,
    is_urgent,
)
from kvnode.server.api.http.server.rate_limit import address_of
from kvnode.server.api.http.usage import REJECTED

_METHODS: Final = frozenset({"GET", "PUT", "POST", "DELETE"})
_BATCH_THRESHOLD: Final = 64
"""Above this many requests in progress, new ones are batched, because thousands may arrive in one
iteration.
"""
_BUFFER_PAUSE_BYTES: Final = 64 * 1024
"""Reading pauses when more than this is buffered behind requests in progress."""
_WRITE_HIGH_BYTES: Final = 64 * 1024
_REJECTED_TIMEOUT_S = 5.0
"""How long a connection above the limit stays open to receive its error."""
_NEVER: Final = float("inf")
_RESPONSE_S: Final = 0.000012
"""The estimated CPU time that sending a response takes in a later event-loop iteration."""
_DELEGATED_S: Final = 0.0002
"""The estimated CPU time that aiohttp spends on a request in later iterations."""
_MALFORMED_BODY: Final = bad_request("the request's body is malformed; nothing was stored")


class _Input(Enum):
    """The state of the socket's receiving side."""

    READING = "reading"
    PAUSED = "paused"
    ENDED = "ended"
    """The client has half-closed. Complete requests in the buffer are still served."""


class _Next(Enum):
    """The state of the next request, with which the buffer begins."""

    NONE = "none"
    """It has not begun to arrive, or arrives while earlier requests are in progress."""
    RECEIVING = "receiving"
    """It is incomplete, and the deadline counts from its first byte."""
    BLOCKED = "blocked"
    """It waits for earlier requests, or for the client to read its responses."""
    QUEUED = "queued"
    """It waits in the server's ``StartQueue``."""
    GRANTED = "granted"
    """The ``StartQueue`` has allowed it to start."""


class FastPathConnection(ExchangeOwner):
    """A client connection.

    Pipelined reads may run concurrently. A write waits for all earlier requests and blocks all later
    ones, so that a client sees its own writes in order (RFC 9112 §9.3.2). Responses are sent in request
    order.
    """

    __slots__ = (
        "_buffer", "_connections", "_consuming", "_delegated", "_held", "_input", "_need", "_next",
        "_received", "_refusal", "_responses", "_transport", "deadline",
    )  # fmt: skip

    def __init__(self, context: FastPathContext, connections: set[FastPathConnection]) -> None:
        """Create a connection that is a member of ``connections`` while it is open."""
        super().__init__(context)
        self._connections = connections
        self._responses = ResponseQueue(context)
        self.deadline = _NEVER
        """The loop time after which ``expire`` is called."""
        self._received = b""
        """Received bytes that are processed in the next batch."""
        self._buffer = bytearray()
        """Received bytes that have not been consumed. They begin with a request line."""
        self._need = 0
        """The buffer size that is needed before parsing can make progress."""
        self._held = 0
        """This connection's contribution to ``AdmissionControl.body_bytes``."""
        self._input = _Input.READING
        self._next = _Next.NONE
        self._consuming = False
        """True inside ``_consume``, which a synchronous response must not enter again."""
        self._delegated: DelegatedRequest | None = None
        """The request that aiohttp is serving. No other request is in progress meanwhile."""
        self._refusal: Overloaded | None = None
        self._transport: asyncio.Transport = cast("asyncio.Transport", None)

    # --- transport callbacks ---------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection. If it exceeds a limit, its first request gets an error."""
        context = self.context
        self._transport = self._responses.transport = cast("asyncio.Transport", transport)
        self.client.connect(address_of(transport))
        self._connections.add(self)
        self.deadline = context.time() + context.idle_timeout_s
        admission = context.admission_control
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        if transport.get_extra_info("ssl_object") is None:
            local = transport.get_extra_info("sockname") or ("",)
            self.client.needs_known_host = context.pipeline.host_names.guards(local[0])
        self.client.certificate_error = self._certificate_error()
        if admission.is_full:
            self._refusal = Overloaded(f"{admission.connections_max} connections are open")
        else:
            self._admit()
        admission.connections += 1
        if self._refusal is not None:
            admission.excess[self] = self._evict
            self.deadline = context.time() + _REJECTED_TIMEOUT_S
            if admission.is_crowded:
                admission.evict_excess()

    def _certificate_error(self) -> Response | None:
        is_tls = self._transport.get_extra_info("ssl_object") is not None
        rejection = self.context.pipeline.rejection_without_certificate(is_tls=is_tls)
        if rejection is not None and is_tls and self._transport.get_extra_info("peercert"):
            return None
        return rejection

    def check_certificate(self) -> None:
        """Abort the connection, with its open requests, if it lacks a certificate that is now required."""
        error = self._certificate_error()
        is_new = error is not None and self.client.certificate_error is None
        self.client.certificate_error = error
        if is_new:
            self.abort()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Release the connection. Writes in progress continue, and their responses are discarded."""
        self.state = ConnectionState.CLOSED
        self._received = b""
        self._responses.discard()
        self._drop_delegated()
        self._connections.discard(self)
        self.context.admission_control.connections -= 1
        if self._refusal is None:
            self._release()
        self.context.admission_control.excess.pop(self, None)
        self.client.disconnect()
        self.context.admission_control.clear_slow(self)
        self._count_received(0)

    def data_received(self, data: bytes) -> None:
        """Process received bytes, or defer them to a batch if many connections are active."""
        context = self.context
        is_crowded = (
            context.batches.is_worthwhile or context.admission_control.requests > _BATCH_THRESHOLD
        )
        if is_crowded and not self._received and is_batchable(data):
            self._received = data
            context.batches.add(self._read, self.abort, self.client.user.key)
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
        if self.state is not ConnectionState.OPEN and self._delegated is None:
            return
        buffer = self._buffer
        if not buffer:
            self._consume(data)
            return
        buffer += data
        if self._is_waiting() or len(buffer) < self._need:
            self._count_received(len(buffer))
            if self._is_waiting() and len(buffer) > _BUFFER_PAUSE_BYTES:
                self.pause_reading()
        else:
            self._consume(buffer)

    def eof_received(self) -> bool:
        """After a half-close, respond to the requests that arrived completely."""
        self._read()
        self._responses.send()
        self._input = _Input.ENDED
        if self._is_busy():
            self.check_half_close()
        elif not (self._responses.is_paused or self._is_closing()):
            # Closing takes 10 µs, and thousands of clients may disconnect at the same moment.
            self.context.batches.add(self.finish, self.abort, self.client.user.key)
        return not self._is_closing()

    def _is_closing(self) -> bool:
        return self.state is ConnectionState.CLOSING or self.state is ConnectionState.CLOSED

    def _is_waiting(self) -> bool:
        """Return whether the next request waits for something other than its own bytes."""
        return self._next is not _Next.NONE and self._next is not _Next.RECEIVING

    def _is_busy(self) -> bool:
        """Return whether a request is in progress or waits for its start."""
        return (
            bool(self._responses.pending)
            or self._delegated is not None
            or self._next is _Next.QUEUED
        )

    def check_half_close(self) -> None:
        """Close a half-closed connection soon if its requests cannot finish or may take minutes.

        A client that half-closes during a blocking query has most likely gone.
        """
        if self._input is not _Input.ENDED or self.deadline != _NEVER:
            return
        if self._next is _Next.QUEUED or self._is_closing():
            return
        delegated, pending = self._delegated, self._responses.pending
        if delegated is not None and not delegated.has_arrived:
            self._close_when_sent(self.context.time())
        elif all(each.waits for each in pending) if delegated is None else delegated.waits:
            self.deadline = self.context.time() + LINGER_S

    def pause_writing(self) -> None:
        """Apply backpressure: start no further requests while the client does not read."""
        self._responses.is_paused = True
        now = self.context.time()
        self.deadline = now + self.context.settings.write_timeout_s
        if self._delegated is not None:
            self._delegated.pause_writing()  # the aiohttp server counts its own unsent bytes
            return
        self.context.admission_control.mark_slow(self, now, self.abort)
        self._responses.count_unsent(self._transport.get_write_buffer_size())
        self.pause_reading()

    def resume_writing(self) -> None:
        """Resume after the client has read its responses."""
        self._responses.is_paused = False
        if self._delegated is not None:
            self._delegated.resume_writing()
            if not self._is_closing():
                self.deadline = _NEVER
                self.check_half_close()
            return
        self.context.admission_control.clear_slow(self)
        self._responses.count_unsent(0)
        if not self._is_closing():
            self._advance(self.context.time())

    # --- connection limits -----------------------------------------------------------------

    def _admit(self) -> None:
        """Take a place among the admitted connections, unless the address has too many."""
        admission = self.context.admission_control
        self._refusal = self.context.pipeline.limits.connect(self.client.address)
        if self._refusal is None:
            admission.excess.pop(self, None)
            admission.connection_shares.add(self.client.user.key, self, self._shed)

    def _release(self) -> None:
        self.context.pipeline.limits.disconnect(self.client.address)
        self.context.admission_control.connection_shares.remove(self.client.user.key, self)

    def _identify(self, secret: str) -> None:
        shares = self.context.admission_control.connection_shares
        shares.remove(self.client.user.key, self)
        self.client.identify(secret)
        if self._refusal is None:
            shares.add(self.client.user.key, self, self._shed)

    def _may_exceed(self, head: RequestHead) -> bool:
        """Decide on an excess connection, now that its user is known. Return whether to serve the request.

        It may take the place of one of the largest user's connections. Otherwise only an urgent request is
        served, and the connection then closes.
        """
        admission = self.context.admission_control
        if is_never_rejected(head):
            return True
        if isinstance(self._refusal, LimitExceeded):
            return False
        if not admission.is_full or admission.connection_shares.shed_for(self.client.user.key):
            self._admit()
            return self._refusal is None
        if is_urgent(head):
            return True
        admission.rejected += 1
        return False

    def _shed(self) -> bool:
        """Close the connection for another user, unless it has a request that does more than wait."""
        delegated = self._delegated
        if delegated is not None and not (delegated.waits and delegated.head.method == "GET"):
            return False
        if (
            self._buffer
            or self._received
            or not all(each.waits for each in self._responses.pending)
        ):
            return False
        admission = self.context.admission_control
        admission.rejected += 1
        self.client.count(REJECTED)
        self._release()
        self._refusal = Overloaded("this client has the most connections on a full node")
        admission.excess[self] = self._evict
        self._responses.send()
        self.abort()
        return True

    def _evict(self) -> bool:
        """Abort an excess connection, unless it has a request in progress."""
        if self._is_busy() or self._received:
            return False
        self.abort()
        return True

    # --- requests --------------------------------------------------------------------------

    def _consume(self, data: bytes | bytearray) -> None:
        """Start every complete request that may start, and buffer the rest."""
        self._consuming = True
        if self._next is _Next.BLOCKED:
            self._next = _Next.NONE
        self._need = used = 0
        size = len(data)
        while used < size:
            step = self._start_request(data, used, size)
            if not step:
                break
            used += step
        self._consuming = False
        if self.state is not ConnectionState.OPEN or used == size:
            self._buffer.clear()
        elif data is self._buffer:
            del self._buffer[:used]
        else:
            self._buffer = bytearray(data[used:] if used else data)
        if self._held or self._buffer:
            self._count_received(len(self._buffer))
        if self._is_busy():
            self.check_half_close()
        else:
            self._advance(self.context.time(), consumed=True)

    def _start_request(self, data: bytes | bytearray, at: int, size: int) -> int:
        """Start the request at offset ``at``. Return the number of bytes consumed, or 0 to wait."""
        pending, context = self._responses.pending, self.context
        if self._delegated is not None:
            return self._feed(self._delegated, data, at, size)
        if self.state is not ConnectionState.OPEN:
            return 0
        if (
            self._responses.is_paused
            or self._next is _Next.QUEUED
            or len(pending) >= context.pipeline_max
        ):
            return self._wait()
        if data[at] == 13 or data[at] == 10:  # empty lines may precede a request (RFC 9112 §2.2)
            return count_line_ends(data, at)
        end = data.find(b"\r\n\r\n", at)
        if end < 0:
            error = check_partial_head(context.settings, data, at)
            return self._admit_part(data, at, 0) if error is None else self._reject_malformed(error)
        head, body_at = parse_head(context, data, at, end), end + 4
        if isinstance(head, Response):
            return self._reject_malformed(head)
        if not self.client.is_identified_by(head.secret):
            self._identify(head.secret)
        if self._refusal is not None and not self._may_exceed(head):
            self.client.count(REJECTED)
            return self._reject(error_response(self._refusal, head))
        if not self._is_plain(head):
            if pending or not self._may_start(head, at, _DELEGATED_S):
                return self._wait()
            return body_at - at if self._delegate(head) else self._wait()
        if pending and (head.method != "GET" or pending[0].exchange.head.method != "GET"):
            return self._wait()
        stop = body_at + head.headers.length
        if stop > size:
            self._need = stop - at
            return self._admit_part(data, at, self.client.reserve_for(head))
        if not self._may_start(head, at, _RESPONSE_S):
            return self._wait()
        self._begin(head, piece(data, body_at, stop) if stop > body_at else b"")
        return stop - at

    def _wait(self) -> int:
        """Leave the next request in the buffer until ``_advance`` tries it again."""
        if self._next is not _Next.QUEUED:
            self._next = _Next.BLOCKED
        return 0

    def _is_plain(self, head: RequestHead) -> bool:
        """Return whether the fast path can serve a request."""
        context, headers, found = self.context, head.headers, head.found
        if not (context.is_enabled and headers.is_plain and head.method in _METHODS):
            return False
        if found.response is not None:
            return not headers.length
        # aiohttp discards an oversized body before it closes the connection.
        fits = not headers.length or headers.length <= context.pipeline.body_bytes_max(found.route)
        return fits and not found.may_stream

    def _may_start(self, head: RequestHead, at: int, later_s: float) -> bool:
        """Return whether this iteration has time to start the request at offset ``at``.

        If not, the connection is queued, or rejected if too many bytes are buffered already (RC-67). A
        health probe is exempt unless it is pipelined.
        """
        starts, admission = self.context.starts, self.context.admission_control
        has_time = self._next is _Next.GRANTED or starts.may_start(later_s)
        if has_time or (not at and head.found.priority is Priority.PROBE):
            return True
        if admission.body_bytes >= admission.bytes_max and not is_never_rejected(head):
            overload = admission.refusal(self.client.reserve_for(head))
            if overload is not None:
                self.client.count(REJECTED)
                self._reject(error_response(overload, head))
                return False
        self._next = _Next.QUEUED
        self.deadline = _NEVER
        starts.add(later_s, self._take_turn, self.abort, self.client.user.key)
        return False

    def _take_turn(self) -> None:
        """Start the request that has waited in the ``StartQueue``."""
        self._next = _Next.GRANTED
        self._advance(self.context.time())

    def _admit_part(self, data: bytes | bytearray, at: int, reserve: int) -> int:
        """Wait for the rest of a request, unless too many bytes are buffered already (RC-67)."""
        admission = self.context.admission_control
        if admission.body_bytes >= admission.bytes_max:
            overload = admission.refusal(reserve)
            if overload is not None and not self._responses.pending:
                v1 = may_be_v1(data, at)
                return self._reject(errors.error_response(overload, v1=v1, write=True))
        return 0

    def _open(self, head: RequestHead) -> None:
        """Update the connection's state for a request that starts."""
        self._next = _Next.NONE
        self.deadline = _NEVER
        if head.headers.close or self.context.pipeline.closing or self._refusal is not None:
            self.drain()

    def _begin(self, head: RequestHead, body: bytes) -> None:
        """Start a complete request, and reserve its place in the response order."""
        exchange = Exchange(self.context.pipeline, self.client, head)
        pending = FastPathExchange(self, exchange)
        self._responses.pending.append(pending)
        self._open(head)
        if exchange.rejection is not None:
            self.drain()
        pending.start(body)
        if head.found.priority is Priority.PROBE:
            # A batch could delay the probe by several iterations of a busy loop.
            self._responses.send()

    # --- delegated requests ----------------------------------------------------------------

    def _delegate(self, head: RequestHead) -> bool:
        """Pass a request to the aiohttp server. Return False if the client must read responses first."""
        self._responses.send()
        if self._responses.is_paused:
            return False
        self._open(head)
        self.resume_reading()
        is_last = self.state is not ConnectionState.OPEN
        self._delegated = DelegatedRequest(
            self, self.client, self._transport, head, is_last=is_last
        )
        self._delegated.start(self.context.make_delegate)
        return True

    def _feed(
        self, delegated: DelegatedRequest, data: bytes | bytearray, at: int, size: int
    ) -> int:
        """Pass the body of a delegated request to aiohttp, and return the number of bytes consumed."""
        if delegated.has_arrived:
            return self._wait()
        count = delegated.feed(piece(data, at, size))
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
        if not keep_alive:
            self.drain()
        if self._responses.is_paused:
            self.pause_writing()
        elif not self._consuming:
            self._advance(self.context.time())

    def _drop_delegated(self) -> None:
        delegated, self._delegated = self._delegated, None
        if delegated is not None:
            delegated.disconnect()
            # Canceling a handler takes 40 µs, and thousands of clients may disconnect at the same moment.
            self.context.starts.add(
                _DELEGATED_S / 4, delegated.release, self.abort, self.client.user.key
            )

    # --- flow control ----------------------------------------------------------------------

    def flush(self, now: float) -> None:
        """Write the finished responses at the front of the queue, and continue with the next request."""
        pending = self._responses.pending
        if not pending or pending[0].response is None:
            return
        self._responses.write_ready(self)
        if not self._consuming:
            self._advance(now)

    def _advance(self, now: float, *, consumed: bool = False) -> None:
        """Choose the connection's next action and deadline.

        Args:
            now: The loop time.
            consumed: True if the buffer has just been parsed, so that its contents cannot start yet.
        """
        if self._responses.is_paused or self._is_closing():
            return
        if self._buffer and self._is_waiting() and not consumed:
            self._consume(self._buffer)
            return
        if self._is_busy():
            self.check_half_close()
            return
        if self.state is ConnectionState.DRAINING or self._input is _Input.ENDED:
            if self._responses.awaits_batch:  # thousands of connections may close in one iteration
                self.context.batches.add(self.finish, self.abort, self.client.user.key)
            else:
                self._close_when_sent(now)
            return
        self.resume_reading()
        if not self._buffer:
            self._next = _Next.NONE
            if self._refusal is None:
                self.deadline = now + self.context.idle_timeout_s
        elif self._next is _Next.NONE:
            self._next = _Next.RECEIVING
            self.deadline = now + self.context.settings.receive_timeout_s

    def resume_reading(self) -> None:
        """Continue reading from the socket."""
        if self._input is _Input.PAUSED and not self._is_closing():
            self._input = _Input.READING
            self._transport.resume_reading()

    def pause_reading(self) -> None:
        """Stop reading from the socket."""
        if self._input is _Input.READING and not self._is_closing():
            self._input = _Input.PAUSED
            self._transport.pause_reading()

    def _count_received(self, size: int) -> None:
        """Report the size of the receive buffer to admission control."""
        self.context.admission_control.body_bytes += size - self._held
        self._held = size

    # --- closing ---------------------------------------------------------------------------

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered."""
        return self._responses.unsent_bytes

    def _reject_malformed(self, response: Response) -> int:
        """Count and reject a request that is not valid HTTP or has oversized headers."""
        if not self._responses.pending:
            self.context.pipeline.recorder.observe("bad_request", "OTHER", response.status, 0.0)
        return self._reject(response)

    def _reject(self, response: Response) -> int:
        """Send an error for a request that is not accepted at all, and close the connection."""
        if self._responses.pending:
            return self._wait()  # responses are sent in order
        self.context.pipeline.access_log.record_rejected(self.client.address, response.status)
        self.state = ConnectionState.CLOSING
        self._responses.send()
        transport = self._transport
        transport.write(self.context.encode(response, last=True))
        self.deadline = self.context.time() + LINGER_S
        if transport.can_write_eof():
            transport.write_eof()
        else:
            transport.close()
        return 0

    def _close_when_sent(self, now: float) -> None:
        """Close once the transport has written everything, or at the latest after the write timeout."""
        self._responses.send()
        self.state = ConnectionState.CLOSING
        self.deadline = now + self.context.settings.write_timeout_s
        self._transport.close()

    def expire(self) -> None:
        """Handle a deadline that had passed at the last sweep."""
        if (
            self._received
            or self.state is ConnectionState.CLOSED
            or self.deadline > self.context.time()
        ):
            return  # the connection has been active or has closed since then
        if self._is_closing() or self._responses.is_paused:
            self.abort()
        elif self._next is _Next.RECEIVING:
            self._reject(SLOW)
        else:
            self._close_when_sent(self.context.time())

    def finish(self) -> None:
        """Accept no further requests, and close after the pending responses."""
        self._read()
        if self._next is _Next.QUEUED:
            return  # a request has arrived, and the connection closes after its response
        self.drain()
        if not (self._is_busy() or self._is_closing()):
            self._close_when_sent(self.context.time())

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        if self.state is not ConnectionState.CLOSED:
            self.state = ConnectionState.CLOSING
            self._transport.abort()
