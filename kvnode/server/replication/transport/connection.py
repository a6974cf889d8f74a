"""One peer connection: framing, the handshake, pings and a limited write buffer.

It is an ``asyncio.Protocol``, so that the hot path needs no task or queue per message. The connection
tracks its peer and its lane, and passes the contents of frames to its ``ConnectionOwner``.
"""

import asyncio
import select
from collections.abc import Callable, Mapping
from ssl import SSLError
from time import monotonic
from typing import Any, Protocol, cast

from kvnode.common.net.keepalive import enable_keepalive
from kvnode.common.scheduling.alarm import Alarm
from kvnode.errors import (
    KvnodeError,
    LocalProtocolError,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
)
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.codec import decode_error, encode_error
from kvnode.server.replication.transport.framing import (
    FrameDecoder,
    pack_frame,
    pack_payload,
    unpack_frame,
    unpack_hello_frame,
)
from kvnode.server.replication.transport.handshake import (
    Greeting,
    Lane,
    RefusedFrame,
    RejectReason,
    hello_frame,
    parse_hello,
    parse_refused,
    refused_frame,
)
from kvnode.server.replication.transport.metrics import PeerCounters
from kvnode.server.replication.transport.peer_tls import SPEAKS_TLS
from kvnode.server.replication.transport.reports import Reports
from kvnode.server.replication.transport.requests import OutgoingRequests, Responder
from kvnode.server.replication.transport.secret import PeerSecrets, SecretExchange, SecretNotProven
from kvnode.server.replication.transport.settings import TransportSettings


class ConnectionOwner(Protocol):
    """The interface of the transport that owns a connection. Any call may close the connection."""

    hello: Hello
    settings: TransportSettings
    loop: asyncio.AbstractEventLoop
    secrets: Callable[[], PeerSecrets]
    """Returns the peer secrets for new connections."""
    reports: Reports
    sweeps: Alarm
    """Checks the deadlines of the connections and of their requests."""

    def opened(self, connection: PeerConnection) -> None:
        """Handle a new TCP connection, whose peer is still unknown."""
        ...

    def greet(
        self, connection: PeerConnection, greeting: Greeting
    ) -> tuple[RejectReason, str] | None:
        """Check a peer's first or updated ``Hello``. Return None to accept it, or the reason to reject
        it.
        """
        ...

    def greeted(self, connection: PeerConnection) -> None:
        """Handle a completed handshake. ``connection.peer`` is set."""
        ...

    def refused(self, connection: PeerConnection, refused: RefusedFrame, *, proven: bool) -> None:
        """Handle a rejection by the peer. The connection is closed afterwards.

        ``proven`` is True if the peer has proved the peer secret or no proof was required.
        """
        ...

    def raft_frame(self, connection: PeerConnection, frame: tuple[Any, ...]) -> None:
        """Handle a frame of undecoded Raft messages.

        Raises:
            RemoteProtocolError: The messages are malformed.
        """
        ...

    def requested(
        self, connection: PeerConnection, method: str, payload: Any, responder: Responder
    ) -> None:
        """Handle a request from the peer."""
        ...

    def snapshot_offered(self, connection: PeerConnection, frame: tuple[Any, ...]) -> SnapshotEnd:
        """Handle the start of a snapshot stream, and return the receiver for its frames."""
        ...

    def lost(self, connection: PeerConnection) -> None:
        """Handle a closed connection. Called exactly once after ``opened``."""
        ...


class SnapshotEnd(Protocol):
    """One end of a snapshot stream, see ``snapshot_stream``."""

    def on_frame(self, frame: tuple[Any, ...]) -> None:
        """Handle a frame of the snapshot stream.

        Raises:
            RemoteProtocolError: The frame is unexpected.
        """
        ...

    def on_lost(self) -> None:
        """Handle the loss of the connection. Called exactly once."""
        ...


class PeerConnection(asyncio.Protocol):
    """One end of a peer connection. The dialer chooses the lane, and the listener learns it from
    ``HELLO``.
    """

    def __init__(
        self, owner: ConnectionOwner, lane: Lane | None = None, expected: str = ""
    ) -> None:
        """Create an end that is not connected yet.

        Args:
            owner: The transport that owns the connection.
            lane: The purpose of an outgoing connection, or None for an incoming one.
            expected: The node id that a dialer expects, or empty for any node.
        """
        self.owner = owner
        self.dialed = lane is not None
        self.lane = lane
        self.expected = expected
        self.peer: Hello | None = None
        self.counters: PeerCounters | None = None
        self.host = "?"
        """The peer's IP address, for logging only."""
        self.deadline = float("inf")
        """When to abort the connection if its handshake or its close has not finished."""
        self.outcome: asyncio.Future[Hello | KvnodeError] = owner.loop.create_future()
        """For dialers: resolves to the peer's ``Hello``, or to the handshake error."""
        self.closed: asyncio.Future[str] = owner.loop.create_future()
        """Resolves to the reason once the connection is closed."""
        self._ended = False
        self.outgoing_requests = OutgoingRequests()
        self.serving = 0
        self.snapshot: SnapshotEnd | None = None
        self.dropping = False
        """The write buffer is full and the driver was notified. Reset by the next successful send."""
        self.reason = _LOST
        self._is_tls = False
        self._sent_hello: Hello | None = None
        self._transport: asyncio.Transport | None = None
        self._decoder = FrameDecoder(framing.STRANGER_BYTES_MAX)
        self._secret: SecretExchange
        """Created in ``connection_made``."""
        self._queue: list[bytes] = []
        self._queued_bytes = 0
        self._is_receiving = False
        """Whether ``data_received`` is running. It writes the frames that are queued meanwhile."""
        self._heard = True
        self._silent = 0
        self._ping_sent_at: float | None = None
        self._buffer_seen = 0

    # --- lifecycle --------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake on an outgoing connection. On an incoming one, wait for the peer."""
        # Always a TCP transport here; uvloop's does not inherit from asyncio.Transport.
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        tls = transport.get_extra_info("ssl_object")
        self._is_tls = tls is not None
        # The channel binding is the client's Finished message: a MAC over the whole handshake under a
        # key of this connection, also in TLS 1.3. Sessions are not resumed, so it is unique.
        channel = b"" if tls is None else tls.get_channel_binding("tls-unique") or b""
        self._secret = SecretExchange(self.owner.secrets(), dialed=self.dialed, channel=channel)
        peer_name = transport.get_extra_info("peername")
        self.host = str(peer_name[0]) if peer_name else "?"
        if sock := transport.get_extra_info("socket"):
            enable_keepalive(sock)
        transport.set_write_buffer_limits(high=self.owner.settings.bulk_bytes_max)
        self.owner.opened(self)
        if self.lane is None or not self.is_open:
            return
        challenge = self._secret.challenge()
        if challenge is None:
            self._send_hello()
        else:
            self._write(challenge)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail everything that is pending. Runs once, called by the transport or by ``abort``."""
        if self._ended:
            return
        self._ended = True
        self._transport = None
        reason = self.reason if exc is None else f"{self.reason}: {exc}"
        self._queue.clear()
        self._queued_bytes = 0
        if not self.outcome.done():
            if self._is_tls and self.reason == _LOST and (exc is None or isinstance(exc, SSLError)):
                reason = _LOST_TLS  # this is how TLS 1.3 shows a rejected client certificate
            self.outcome.set_result(PeerUnreachable(reason, took_effect="no"))
        if not self.closed.done():
            self.closed.set_result(reason)
        self.owner.lost(self)
        self.outgoing_requests.fail_on_disconnect(reason)
        if self.snapshot is not None:
            self.snapshot.on_lost()

    @property
    def is_open(self) -> bool:
        """Whether the connection can be written to."""
        return self._transport is not None and not self._transport.is_closing()

    @property
    def certificate(self) -> Mapping[str, Any] | None:
        """The peer's certificate. None or empty if it presented none or the connection has no TLS."""
        return None if self._transport is None else self._transport.get_extra_info("peercert")

    def has_peer_closed(self) -> bool:
        """Whether the peer has closed its side, even if the event loop has not read that far yet."""
        sock = None if self._transport is None else self._transport.get_extra_info("socket")
        if sock is None or sock.fileno() < 0:
            return True
        poller = select.poll()
        poller.register(
            sock.fileno(), getattr(select, "POLLRDHUP", select.POLLHUP)
        )  # only on Linux
        return bool(poller.poll(0))

    @property
    def is_greeted(self) -> bool:
        """Whether the handshake is complete and the connection is still open."""
        return self.peer is not None and self.is_open

    def close(self, reason: str) -> None:
        """Close the connection after sending all buffered data. Idempotent."""
        if self._transport is not None and not self._transport.is_closing():
            self._flush()
            self.reason = reason
            # A peer that does not read must not keep the connection open.
            self.deadline = self.owner.loop.time() + self.owner.settings.greet_timeout_s
            self.owner.sweeps.request(self.deadline)
            self._transport.close()

    def abort(self, reason: str) -> None:
        """Close the connection immediately and discard buffered data. Idempotent."""
        if self._transport is not None:
            self.reason = reason
            # uvloop does not call connection_lost if create_connection was canceled. Such a transport
            # is unwritable but does not report that it is closing, so drop the reference to it.
            transport, self._transport = self._transport, None
            transport.abort()
            self.owner.loop.call_soon(self.connection_lost, None)

    # --- receiving --------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Split the data into frames and handle each one."""
        self._heard = True
        if self.counters is not None:
            self.counters.bytes_in += len(data)
        self._is_receiving = True
        try:
            if self.peer is not None and self._decoder.is_whole(data):
                self._on_frame(unpack_frame(memoryview(data)[framing.HEADER_BYTES :]))
                return
            for body in self._decoder.feed(data):
                if self.peer is not None:
                    self._on_frame(unpack_frame(body))
                else:
                    self._on_handshake_frame(unpack_hello_frame(body))
                if not self.is_open:
                    return
        except RemoteProtocolError as error:
            is_tls = self.peer is None and data[:2] == _TLS_RECORD
            violation = RemoteProtocolError(SPEAKS_TLS) if is_tls else error
            self.owner.reports.protocol_violated(self.node_id or self.host, violation)
            self.abort(f"protocol violation: {violation}")
        finally:
            self._is_receiving = False
            self._flush()

    def eof_received(self) -> bool:
        """Close the connection when the peer closes its side."""
        return False

    def pause_writing(self) -> None:
        """Stop reading requests while the peer is not reading its responses (RC-67)."""
        if not self.dialed and self._transport is not None:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading requests once the write buffer has drained."""
        if not self.dialed and self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def _on_handshake_frame(self, frame: tuple[Any, ...]) -> None:
        """Handle a handshake frame. ``secret`` describes their order."""
        try:
            if frame[0] == framing.CHALLENGE:
                challenge = self._secret.on_challenge(frame)
                if challenge is None:
                    self._send_hello()
                else:
                    self._write(challenge)
                return
            frame = self._secret.verify(frame)
        except SecretNotProven as error:
            self.owner.reports.secret_refused(self.host, self.expected, str(error))
            self.refuse(RejectReason.SECRET, str(error))
            return
        if self.dialed and frame[0] == framing.REFUSED:
            self._on_refused(frame, proven=self._secret.is_satisfied)
        else:
            self._on_greeting(frame)

    def _on_greeting(self, frame: tuple[Any, ...]) -> None:
        greeting = parse_hello(frame)
        if not self.dialed:
            self.lane = greeting.lane
        elif greeting.lane is not self.lane:
            raise RemoteProtocolError("the peer responded for a different lane")
        rejection = self.owner.greet(self, greeting)
        if rejection is not None:
            self.refuse(*rejection)
            return
        if not self.dialed or self._sent_hello != self.owner.hello:
            self._send_hello()  # a dialer resends a Hello that changed while it was dialing
        self.peer = greeting.hello
        self._decoder.frame_bytes_max = self.owner.settings.frame_bytes_max
        if not self.outcome.done():
            self.outcome.set_result(greeting.hello)
        self.owner.greeted(self)

    def _on_refused(self, frame: tuple[Any, ...], *, proven: bool) -> None:
        rejection = parse_refused(frame)
        if not self.outcome.done():
            self.outcome.set_result(PeerUnreachable(f"refused: {rejection.text}", took_effect="no"))
        self.owner.refused(self, rejection, proven=proven)
        self.abort(f"refused: {rejection.text}")

    def _on_frame(self, frame: tuple[Any, ...]) -> None:
        if self.counters is not None:
            self.counters.frames_in += 1
        kind = frame[0]
        if kind == framing.RAFT and not self.dialed and self.lane in _RAFT_LANES:
            self.owner.raft_frame(self, frame)
        elif kind == framing.ANSWER and self.dialed:
            _, request_id, payload = _check_length(frame, 3)
            framing.check_plain(payload)
            self.outgoing_requests.complete(request_id, payload, None)
        elif kind == framing.FAILURE and self.dialed:
            _, request_id, *error = _check_length(frame, 6)
            self.outgoing_requests.complete(request_id, None, decode_error(tuple(error)))
        elif kind == framing.REQUEST and not self.dialed and self.lane in _REQUEST_LANES:
            self._on_request(frame)
        elif kind == framing.PING:
            self._write(_PONG)
        elif kind == framing.PONG:
            self._on_pong()
        elif kind == framing.HELLO:
            self._on_new_hello(frame)
        elif kind == framing.REFUSED:
            self._on_refused(frame, proven=True)
        elif self.lane is Lane.SNAPSHOT:
            self._on_snapshot_frame(frame)
        else:
            raise RemoteProtocolError(f"frame of kind {kind!r:.20} on lane {self.lane!r}")

    def _on_request(self, frame: tuple[Any, ...]) -> None:
        _, request_id, method, payload = _check_length(frame, 4)
        if type(request_id) is not int or type(method) is not str or len(method) > 64:
            raise RemoteProtocolError("malformed request")
        framing.check_plain(payload)
        self.serving += 1
        responder = Responder(request_id, self._respond)
        if self.serving > self.owner.settings.requests_max:
            # Not a protocol violation: the peer may have timed out on requests that the driver still
            # holds.
            responder.fail(Overloaded("too many pending requests from one peer"))
        else:
            self.owner.requested(self, method, payload, responder)

    def _on_pong(self) -> None:
        if self._ping_sent_at is not None and self.counters is not None and self.lane is Lane.FAST:
            self.counters.rtt_s = monotonic() - self._ping_sent_at
        self._ping_sent_at = None

    def _on_new_hello(self, frame: tuple[Any, ...]) -> None:
        greeting = parse_hello(frame)
        assert self.peer is not None, "the handshake is not complete"
        if greeting.hello.node_id != self.peer.node_id or greeting.hello.boot != self.peer.boot:
            raise RemoteProtocolError("the peer changed its identity")
        rejection = self.owner.greet(self, greeting)
        if rejection is not None:
            self.refuse(*rejection)
            return
        self.peer = greeting.hello
        self.owner.greeted(self)

    def _on_snapshot_frame(self, frame: tuple[Any, ...]) -> None:
        if self.snapshot is None:
            if self.dialed or frame[0] != framing.SNAPSHOT_BEGIN:
                raise RemoteProtocolError("no snapshot stream is open")
            self.snapshot = self.owner.snapshot_offered(self, frame)
        else:
            self.snapshot.on_frame(frame)

    # --- sending ----------------------------------------------------------------------------------

    def write_buffer_size(self) -> int:
        """Return the number of bytes that are buffered in this process."""
        if self._transport is None:
            return 0
        return self._transport.get_write_buffer_size() + self._queued_bytes

    def send(self, frame: bytes) -> None:
        """Write a packed frame now, after any queued frames. Does nothing if the connection is closed."""
        if self._queue:
            self._queue.append(frame)
            self._flush()
        else:
            self._write(frame)

    def send_soon(self, frame: bytes) -> None:
        """Queue a packed frame, to be written together with others by the next event-loop iteration."""
        if not self._queue and not self._is_receiving:
            self.owner.loop.call_soon(self._flush)
        self._queue.append(frame)
        self._queued_bytes += len(frame)

    def refuse(self, cause: RejectReason, text: str) -> None:
        """Send a ``REFUSED`` frame with the reason, and close the connection."""
        frame = pack_frame(refused_frame(cause, text, self.owner.hello))
        self._write(frame if self.dialed else self._with_proof(frame))
        self.close(f"refused: {text}")

    def resend_hello(self) -> None:
        """Send this node's ``Hello`` again after it has changed."""
        self._flush()
        self._send_hello()

    def request(self, method: str, payload: Any, deadline: float, done: Any) -> None:
        """Send a request. ``done`` is called exactly once, unless this method raises.

        Raises:
            LocalProtocolError: The payload cannot be encoded. Nothing was sent.
        """
        if self._ended:  # neither ``connection_lost`` nor a sweep would complete the request
            self.owner.loop.call_soon(done, None, PeerUnreachable(self.reason, took_effect="no"))
            return
        request_id = self.outgoing_requests.add(deadline, done)
        try:
            frame = pack_payload(
                (framing.REQUEST, request_id, method, payload), self.owner.settings.frame_bytes_max
            )
        except LocalProtocolError:
            self.outgoing_requests.withdraw(request_id)
            raise
        self.owner.sweeps.request(deadline)
        self.send_soon(frame)

    def _send_hello(self) -> None:
        assert self.lane is not None, "the lane must be known before HELLO is sent"
        self._sent_hello = self.owner.hello
        frame = pack_frame(hello_frame(self._sent_hello, self.lane, self.expected))
        self._write(self._with_proof(frame))

    def _with_proof(self, frame: bytes) -> bytes:
        return frame if self.peer is not None else self._secret.wrap_in_proof(frame)

    def _respond(self, request_id: int, value: Any, error: KvnodeError | None) -> None:
        self.serving -= 1
        if not self.is_open:
            return
        if self.write_buffer_size() > 2 * self.owner.settings.bulk_bytes_max:
            self.abort("the peer is not reading its responses")
            return
        if error is None:
            try:
                self.send_soon(
                    pack_payload(
                        (framing.ANSWER, request_id, value), self.owner.settings.frame_bytes_max
                    )
                )
            except LocalProtocolError as failure:
                # Send an error instead, so that the peer does not wait until its deadline.
                error = PeerUnreachable(f"the response {failure}", took_effect="unknown")
        if error is not None:
            self.send_soon(pack_frame((framing.FAILURE, request_id, *encode_error(error))))

    def _flush(self) -> None:
        if not self._queue or not self.is_open:
            return  # not marked as written, so connection_lost reports that nothing was sent
        data = self._queue[0] if len(self._queue) == 1 else b"".join(self._queue)
        count = len(self._queue)
        self._queue.clear()
        self._queued_bytes = 0
        self.outgoing_requests.mark_written()
        self._write(data, count)

    def _write(self, data: bytes, frames: int = 1) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        if self.counters is not None:
            self.counters.frames_out += frames
            self.counters.bytes_out += len(data)
        self._transport.write(data)

    # --- liveness ---------------------------------------------------------------------------------

    def check_alive(self) -> None:
        """Send a ping if this is the dialer, and abort if the peer is silent. Called once per ping
        interval.
        """
        settings = self.owner.settings
        size = self.write_buffer_size()
        if self._heard or size < self._buffer_seen:
            self._silent = 0
        else:
            self._silent += 1
        self._heard = False
        self._buffer_seen = size
        is_bulk = self.lane in {Lane.BULK, Lane.SNAPSHOT}
        limit = settings.bulk_silent_pings_max if is_bulk else settings.silent_pings_max
        if self._silent > limit:
            self.abort(f"silent for {self._silent} ping intervals")
        elif self.dialed and self._ping_sent_at is None:
            self._ping_sent_at = monotonic()  # uvloop's clock is frozen within an iteration
            self._write(_PING)

    @property
    def node_id(self) -> NodeId | None:
        """The peer's node id, or None before the handshake."""
        return None if self.peer is None else self.peer.node_id


_LOST = "connection lost"
_LOST_TLS = (
    "the peer closed the connection right after the TLS handshake; see its log for why it "
    "rejected this node's certificate"
)
_TLS_RECORD = b"\x16\x03"
_PING = pack_frame((framing.PING,))
_PONG = pack_frame((framing.PONG,))
_RAFT_LANES = frozenset({Lane.FAST, Lane.BULK})
_REQUEST_LANES = frozenset({Lane.BULK, Lane.ASK})


def _check_length(frame: tuple[Any, ...], length: int) -> tuple[Any, ...]:
    if len(frame) != length:
        raise RemoteProtocolError(f"frame of kind {frame[0]} with {len(frame)} fields")
    return frame
