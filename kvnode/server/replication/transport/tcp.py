"""``TcpTransport``, the production transport, which connects peers and connections to the driver.

This module enforces the limits and decides which Raft messages are delivered. ``admission`` decides
which nodes may connect, ``connection`` handles the bytes, and ``peer`` handles reconnecting.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any

from kvnode.common.net.addresses import Address, parse_address
from kvnode.common.net.cluster_ids import are_different
from kvnode.common.scheduling.alarm import Alarm
from kvnode.common.scheduling.tasks import spawn
from kvnode.common.tls.listener import TlsListener
from kvnode.common.tls.plain import PlainListener
from kvnode.errors import (
    KvnodeError,
    LocalProtocolError,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
)
from kvnode.server.core.raft.messages import AppendEntries, InstallSnapshot, Message
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.replication.ports import Done, Hello, TransportHandler
from kvnode.server.replication.transport.admission import (
    BootTracker,
    check_expected_node,
    check_peer,
    obey_rejection,
    removal_applies,
)
from kvnode.server.replication.transport.codec import TAGS, decode_message, encode_message
from kvnode.server.replication.transport.connection import PeerConnection
from kvnode.server.replication.transport.dialing import Dialer
from kvnode.server.replication.transport.framing import pack_frame, pack_messages
from kvnode.server.replication.transport.handshake import (
    Greeting,
    RefusedFrame,
    RejectReason,
    check_hello,
    refused_frame,
)
from kvnode.server.replication.transport.peer import Peer, PeerLane
from kvnode.server.replication.transport.peer_tls import PLAIN_REFUSED, PeerTls
from kvnode.server.replication.transport.reports import Reports
from kvnode.server.replication.transport.requests import Responder
from kvnode.server.replication.transport.resolve import Resolve, Sources, ThreadResolver
from kvnode.server.replication.transport.secret import PeerSecrets
from kvnode.server.replication.transport.settings import TransportSettings
from kvnode.server.replication.transport.snapshot_stream import SnapshotStreamReceiver


class TcpTransport:
    """A ``ports.Transport`` over TCP. It belongs to one event loop and is not thread-safe.

    Attributes:
        handler: The driver; see ``attach``. Without one, the transport can only query addresses.
        metrics: Counters.
        secrets: Returns the current peer secrets. A change applies to new connections only.
        tls: The TLS configuration, or None.
        port: The bound port, set by ``start``.
    """

    def __init__(
        self,
        hello: Hello,
        *,
        bind_host: str = "127.0.0.1",
        bind_port: int = 0,
        rng: random.Random | None = None,
        settings: TransportSettings | None = None,
        resolve: Resolve | None = None,
        tls: PeerTls | None = None,
        secrets: Callable[[], PeerSecrets] = PeerSecrets,
    ) -> None:
        """Create the transport. It does not listen until ``start`` is called.

        Args:
            hello: This node's ``Hello``. If its address ends in ``:0``, ``start`` fills in the bound
                port.
            bind_host: Address to listen on.
            bind_port: Port to listen on; 0 picks a free one.
            rng: Source of the backoff jitter.
            settings: Limits and timeouts.
            resolve: Resolves host names. The default runs ``getaddrinfo`` in threads.
            tls: The TLS configuration, or None for plaintext connections.
            secrets: Returns the peer secrets to prove and to accept.

        Raises:
            LocalProtocolError: Peers would reject ``hello``, for example because a string is too long.
        """
        self.loop = asyncio.get_running_loop()
        self.handler: TransportHandler | None = None
        self.settings = settings or TransportSettings()
        self.rng = rng or random.Random()
        self.tls = tls
        self.secrets = secrets
        self.dialer = Dialer(self, resolve or ThreadResolver(), tls)
        self.sources = Sources(self.loop.time)
        self.reports = Reports(self.loop.time)
        self.metrics = self.reports.metrics
        self.port = 0
        check_hello(hello)
        self._hello = hello
        self._bind = (bind_host, bind_port)
        self._listener: PlainListener | TlsListener | None = None
        self._peers: dict[NodeId, Peer] = {}
        self._connections: dict[PeerConnection, None] = {}
        self._accepted = 0
        self._strangers: dict[PeerConnection, None] = {}
        self._boots = BootTracker()
        self._incoming: SnapshotStreamReceiver | None = None
        self._streaming: set[NodeId] = set()
        self._address_requests = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self.sweeps = Alarm(self._sweep)
        self._next_ping_at = 0.0
        self._closing = False

    # --- lifecycle --------------------------------------------------------------------------------

    def attach(self, handler: TransportHandler) -> None:
        """Pass incoming events to ``handler``. Call this before ``start``."""
        self.handler = handler

    async def start(self) -> None:
        """Start listening.

        Raises:
            OSError: The address cannot be bound.
        """
        assert self.handler is not None, "the handler must be set before start"
        assert not self.port, "started twice"
        self._listener = (
            PlainListener(lambda: PeerConnection(self))
            if self.tls is None
            else self._create_tls_listener(self.tls)
        )
        await self._listener.start(*self._bind)
        self.port = self._listener.port
        if self._hello.address.endswith(":0"):
            advertised = parse_address(self._hello.address)
            self._hello = self._hello._replace(address=str(Address(advertised.host, self.port)))
        self._next_ping_at = self.loop.time() + self.settings.ping_s
        self.sweeps.request(self._next_ping_at)

    async def close(self) -> None:
        """Stop listening, close every connection, fail everything that is pending. Idempotent."""
        self._closing = True
        self.sweeps.close()
        if self._listener is not None:
            self._listener.close()
        if isinstance(self._listener, TlsListener):
            await self._listener.wait_closed()  # a handshake may still produce a connection
        peers, self._peers = list(self._peers.values()), {}
        for peer in peers:
            await peer.close()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for _ in range(3):
            await asyncio.sleep(0)  # let connections that are being accepted register
        for connection in list(self._connections):
            connection.close("this node is stopping")
        await self._all_closed()
        for connection in list(self._connections):
            connection.abort("this node is stopping")
        await self._all_closed()
        if self._listener is not None:
            await self._listener.wait_closed()

    async def _all_closed(self) -> None:
        closing = [connection.closed for connection in self._connections]
        if closing:
            await asyncio.wait(closing, timeout=1.0)

    @property
    def hello(self) -> Hello:
        """This node's ``Hello``. Setting it sends the new value to all connected peers."""
        return self._hello

    @hello.setter
    def hello(self, hello: Hello) -> None:
        if hello == self._hello:
            return
        check_hello(hello)
        has_joined = hello.cluster_id != self._hello.cluster_id
        self._hello = hello
        for connection in list(self._connections):
            if not connection.is_greeted:
                continue
            peer = connection.peer
            assert peer is not None, "greeted"
            if has_joined and self._is_foreign(peer):
                connection.refuse(RejectReason.CLUSTER, f"our cluster is now {hello.cluster_id}")
            else:
                connection.resend_hello()

    # --- Transport --------------------------------------------------------------------------------

    def set_peers(self, peers: Mapping[NodeId, tuple[str, ...]]) -> None:
        """Set the peers to stay connected to, ignoring this node's id; see ``ports.Transport``."""
        self.metrics.configured = frozenset(peers)
        for node_id in [n for n in self._peers if n not in peers]:
            _ = self.spawn(self._peers.pop(node_id).close(), f"close {node_id}")
        for node_id, addresses in peers.items():
            if node_id == self._hello.node_id or self._closing:
                continue
            peer = self._peers.get(node_id)
            if peer is None:
                self._peers[node_id] = Peer(self, node_id, addresses)
            else:
                peer.set_addresses(addresses)

    def send(self, to: NodeId, messages: Sequence[Message]) -> None:
        """Send Raft messages, each on its lane; see ``kvnode.server.replication.ports.Transport``."""
        peer = self._peers.get(to)
        if peer is None:
            self.metrics.peer(to).dropped += len(messages)
            return
        fast: list[tuple[Any, ...]] = []
        bulk: list[tuple[Any, ...]] = []
        for message in messages:
            kind = type(message)
            if kind is AppendEntries or kind is InstallSnapshot:
                bulk.append(encode_message(message))
            else:
                fast.append((TAGS[kind], *message))
        if fast:
            self._send(peer, peer.fast, fast)
        if bulk:
            self._send(peer, peer.bulk, bulk)

    def request(
        self, to: NodeId, method: str, payload: Any, timeout_s: float, done: Done[Any]
    ) -> None:
        """Send a request to a peer; see ``kvnode.server.replication.ports.Transport``.

        It can also fail with ``Overloaded`` if too much is pending for the peer, or with
        ``LocalProtocolError`` if the payload cannot be encoded.
        """
        peer = self._peers.get(to)
        connection = None if peer is None else peer.bulk.connection
        error: KvnodeError
        if connection is None:
            error = PeerUnreachable(f"not connected to {to}", took_effect="no")
        elif (
            len(connection.outgoing_requests) >= self.settings.requests_max
            or connection.write_buffer_size() > self.settings.bulk_bytes_max
        ):
            error = Overloaded(f"too many pending requests to {to}")
        else:
            try:
                connection.request(method, payload, self.loop.time() + timeout_s, done)
            except LocalProtocolError as failure:
                error = failure
            else:
                return
        self.loop.call_soon(done, None, error)

    def request_address(
        self,
        address: str,
        method: str,
        payload: Any,
        timeout_s: float,
        done: Done[tuple[Hello, Any]],
    ) -> None:
        """Send a request to an address, which may be this node's own; see ``ports.Transport``.

        It can also fail with ``Overloaded``. ``took_effect`` is "no" for an invalid address
        (``PeerUnreachable``) and for a ``Timeout`` before the request was written.
        """
        error: KvnodeError
        try:
            target = parse_address(address)
        except ValueError as problem:
            error = PeerUnreachable(str(problem), took_effect="no")
        else:
            if self._address_requests < self.settings.address_requests_max and not self._closing:
                self._address_requests += 1
                deadline = self.loop.time() + timeout_s
                task = self.spawn(
                    self.dialer.request(target, method, payload, deadline, done), f"ask {address}"
                )
                task.add_done_callback(self._address_request_done)
                return
            error = Overloaded("too many pending requests to addresses")
        self.loop.call_soon(done, None, error)

    def send_snapshot(
        self,
        to: NodeId,
        term: int,
        meta: SnapshotMeta,
        next_chunk: Callable[[Done[bytes]], None],
        done: Callable[[KvnodeError | None], None],
    ) -> None:
        """Stream a snapshot; see ``ports.Transport``. A second stream to a peer gets
        ``Overloaded``.
        """
        peer = self._peers.get(to)
        error: KvnodeError
        if peer is None or self._closing:
            error = PeerUnreachable(f"not connected to {to}", took_effect="no")
        elif to in self._streaming:
            error = Overloaded(f"a snapshot is already being sent to {to}")
        else:
            self._streaming.add(to)

            def finished(problem: KvnodeError | None) -> None:
                self._streaming.discard(to)
                self.metrics.snapshots_sent += problem is None
                done(problem)

            _ = self.spawn(
                peer.send_snapshot(term, meta, next_chunk, finished), f"snapshot to {to}"
            )
            return
        self.loop.call_soon(done, error)

    def connected(self) -> Mapping[NodeId, bool]:
        """Return for each peer whether both lanes are up; see ``ports.Transport``."""
        return {node_id: peer.is_connected for node_id, peer in self._peers.items()}

    def _address_request_done(self, _: object) -> None:
        self._address_requests -= 1

    # --- sending ----------------------------------------------------------------------------------

    def _send(self, peer: Peer, lane: PeerLane, messages: list[tuple[Any, ...]]) -> None:
        for frame, count in pack_messages(messages, self.settings.frame_bytes_max):
            if frame:
                lane.send(frame, count)
                continue
            # Report it like a broken connection, so that the leader sends less or falls back to a
            # snapshot.
            peer.counters.dropped += count
            self.reports.message_unsendable(peer.node_id)
            self.loop.call_soon(self.lane_down, peer.node_id)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a task that this transport owns: a failure is reported, and ``close`` cancels it."""
        task = spawn(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def lane_down(self, node_id: NodeId) -> None:
        """Notify the driver that a lane to a peer broke or is full."""
        if not self._closing and self.handler is not None:
            self.handler.on_unreachable(node_id)

    # --- ConnectionOwner: callbacks from connections ----------------------------------------------

    def opened(self, connection: PeerConnection) -> None:
        """Register a new connection and enforce the limits on incoming ones."""
        self._connections[connection] = None
        if connection.dialed:
            return
        self.metrics.accepted += 1
        self._accepted += 1
        self._strangers[connection] = None
        connection.deadline = self.loop.time() + self.settings.greet_timeout_s
        self.sweeps.request(connection.deadline)
        if self._closing or self._accepted > self.settings.accepted_max:
            self._drop_stranger(connection, "too many connections")
        elif len(self._strangers) > self.settings.strangers_max:
            self._drop_stranger(next(iter(self._strangers)), "too many connections")

    def lost(self, connection: PeerConnection) -> None:
        """Unregister a closed connection."""
        self._connections.pop(connection, None)
        self._strangers.pop(connection, None)
        if not connection.dialed:
            self._accepted -= 1
        if connection.peer is not None and not self._is_foreign(connection.peer):
            self._boots.leave(connection.peer)

    def greet(
        self, connection: PeerConnection, greeting: Greeting
    ) -> tuple[RejectReason, str] | None:
        """Accept or reject a peer's ``Hello``, and record the boot number of an accepted peer."""
        theirs, handler = greeting.hello, self.handler
        rejection = None if connection.dialed else check_expected_node(self._hello, greeting)
        rejection = rejection or check_peer(
            self._hello,
            theirs,
            lane=greeting.lane,
            expected=connection.expected,
            removed=self._is_removed(theirs),
            rolled_back=handler is not None and handler.is_rolled_back(theirs),
        )
        if self.tls is not None and not connection.dialed:  # a dialer has checked the name already
            rejection = self.tls.check_certificate(connection.certificate, theirs) or rejection
        if rejection is None and not self._is_foreign(theirs):
            if connection.peer is None:
                rejection = self._boots.enter(theirs)
            else:
                self._boots.update(theirs)
        if rejection is not None:
            is_waiting = not connection.has_peer_closed()
            self.reports.refused(connection.host, theirs, *rejection, is_waiting=is_waiting)
        return rejection

    def greeted(self, connection: PeerConnection) -> None:
        """Handle an accepted ``Hello``: close connections of older processes and notify the driver."""
        theirs = connection.peer
        assert theirs is not None, "greeted"
        self._strangers.pop(connection, None)
        connection.deadline = float("inf")
        if self._is_foreign(theirs):
            return  # a recovered node keeps its id, so it must not be mistaken for the member
        connection.counters = self.metrics.peer(theirs.node_id)
        for other in list(self._connections):
            if other.peer is not None and self._boots.is_outdated(other.peer):
                other.abort("a newer process of the same node has connected")
        if theirs.node_id == self._hello.node_id:
            return
        if not connection.dialed:
            self.sources.record(theirs.node_id, theirs.address, connection.host)
        peer = self._peers.get(theirs.node_id)
        if peer is not None and not connection.dialed:
            peer.nudge()  # the peer is up, so skip the backoff
        if self.handler is not None and not self._closing:
            self.handler.on_peer_hello(theirs)

    def refused(self, connection: PeerConnection, refused: RefusedFrame, *, proven: bool) -> None:
        """Handle a rejection by a peer.

        It is trusted only on a connection that *this node* dialed. A node that merely connects, or lacks
        the secret, therefore cannot make this one give up its data.
        """
        self.reports.refused_by_peer(connection.host, connection.expected, refused)
        if not connection.dialed or not proven or self.handler is None:
            return
        ours = self._hello
        if are_different(ours.cluster_id, refused.cluster_id):
            self.reports.other_cluster(connection.host, refused.cluster_id, ours.cluster_id)
        by_witness = self.handler.is_witness(connection.expected)
        obey_rejection(self.handler, ours, refused, by_witness=by_witness)

    def raft_frame(self, connection: PeerConnection, frame: tuple[Any, ...]) -> None:
        """Decode Raft messages and deliver them to the driver, unless they come from another cluster."""
        sender = connection.peer
        assert sender is not None, "greeted"
        assert self.handler is not None, "started"
        messages = [decode_message(raw) for raw in frame[1:]]
        for message in messages:
            if message.sender != sender.node_id or message.to != self._hello.node_id:
                raise RemoteProtocolError("a Raft message with a wrong sender or receiver")
        if self._closing or not messages:
            return
        if self._accepts_raft_from(sender):
            self.handler.on_messages(sender, messages)
        else:
            self.metrics.messages_foreign += len(messages)

    def requested(
        self, connection: PeerConnection, method: str, payload: Any, responder: Responder
    ) -> None:
        """Pass a peer's request to the driver."""
        assert connection.peer is not None, "greeted"
        assert self.handler is not None, "started"
        if self._closing:
            responder.fail(PeerUnreachable("this node is stopping", took_effect="no"))
        else:
            self.handler.on_request(
                connection.peer, method, payload, responder.reply, responder.fail
            )

    def snapshot_offered(
        self, connection: PeerConnection, frame: tuple[Any, ...]
    ) -> SnapshotStreamReceiver:
        """Open an incoming snapshot stream; there is at most one at a time."""
        sender = connection.peer
        assert sender is not None, "greeted"
        assert self.handler is not None, "started"
        rejection = ""
        if self._closing or not self._accepts_raft_from(sender):
            rejection = "the sender is not in the receiver's cluster"
        elif self._incoming is not None:
            rejection = f"a snapshot from {self._incoming.sender.node_id} is being received"
            if self._incoming.sender.node_id == sender.node_id:
                # The sender has abandoned that stream. Close it so that the next attempt can start.
                self._incoming.connection.abort("replaced by a newer stream from the same sender")
        incoming = SnapshotStreamReceiver(connection, sender, self.handler, self._stream_finished)
        incoming.begin(frame, rejection)
        if connection.is_open and not rejection:
            self._incoming = incoming
        return incoming

    # --- helpers ----------------------------------------------------------------------------------

    def _is_foreign(self, peer: Hello) -> bool:
        return are_different(self._hello.cluster_id, peer.cluster_id)

    def _is_removed(self, peer: Hello) -> bool:
        return self.handler is not None and self.handler.is_removed(peer.node_id)

    def _accepts_raft_from(self, sender: Hello) -> bool:
        """A node accepts Raft messages only once its cluster ID is durable (RC-55)."""
        return bool(sender.cluster_id) and sender.cluster_id == self._hello.cluster_id

    def _stream_finished(self, incoming: SnapshotStreamReceiver, ok: bool) -> None:
        if self._incoming is incoming:
            self._incoming = None
        self.metrics.snapshots_received += ok

    def _create_tls_listener(self, tls: PeerTls) -> TlsListener:
        def plaintext_rejection() -> bytes:
            return pack_frame(refused_frame(RejectReason.TLS, PLAIN_REFUSED, self._hello))

        return TlsListener(
            tls.server,
            lambda: PeerConnection(self),
            self.reports.handshake_failed,
            plain_response=plaintext_rejection,
            allow_plain=lambda: not tls.required,
            handshake_timeout_s=self.settings.greet_timeout_s,
            shutdown_timeout_s=self.settings.greet_timeout_s,
            waiting_max=self.settings.handshakes_max,
        )

    def _drop_stranger(self, connection: PeerConnection, reason: str) -> None:
        self.metrics.strangers_dropped += connection in self._strangers
        self._strangers.pop(connection, None)
        connection.abort(reason)

    def _sweep(self) -> None:
        """Check deadlines, and once per ping interval also liveness and removals. This is the only
        timer.
        """
        now = self.loop.time()
        pinging = now >= self._next_ping_at
        if pinging:
            self._next_ping_at = now + self.settings.ping_s
        soonest = now + self.settings.sweep_s
        self.sweeps.request(max(soonest, self._next_ping_at))
        for connection in list(self._connections):
            self.metrics.requests_timed_out += connection.outgoing_requests.expire(now)
            if connection.deadline <= now:
                self._drop_stranger(connection, "the handshake or close timed out")
            elif pinging and connection.is_greeted:
                self._watch(connection)
            due = min(connection.deadline, connection.outgoing_requests.earliest)
            self.sweeps.request(max(soonest, due))

    def _watch(self, connection: PeerConnection) -> None:
        peer = connection.peer
        assert peer is not None, "greeted"
        if not connection.dialed and removal_applies(self._hello, peer) and self._is_removed(peer):
            connection.refuse(RejectReason.REMOVED, "this node id was removed from the cluster")
        else:
            connection.check_alive()
