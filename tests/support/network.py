"""The simulated network: an implementation of ``kvnode.server.replication.ports.Transport`` on virtual time.

It models ``transport`` over TCP and uses the same handshake validation. Each peer has one
outgoing connection with an urgent lane and an ordered lane. Requests succeed, fail or have an unknown
outcome, and snapshot streams have backpressure. A partition stalls frames until it heals, or until the
connection times out and they are lost.

Beyond TCP's behaviour, a seed may drop, duplicate and reorder Raft messages, which every handler must
tolerate (RC-27). Frames pass through the real framing code and limits of the receiver's build. A
rejected frame closes the connection.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from kvnode.common.net.cluster_ids import are_different
from kvnode.errors import (
    KvnodeError,
    LocalProtocolError,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
    Timeout,
)
from kvnode.server.core.raft.messages import AppendEntries, Message
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.core.wire_limits import FRAME_BYTES_MAX
from kvnode.server.replication.ports import Done, Hello, TransportHandler
from kvnode.server.replication.transport.admission import (
    BootTracker,
    check_expected_node,
    obey_rejection,
    removal_applies,
)
from kvnode.server.replication.transport.codec import (
    decode_error,
    decode_message,
    decode_meta,
    encode_error,
    encode_message,
    encode_meta,
)
from kvnode.server.replication.transport.framing import (
    HEADER_BYTES,
    RAFT,
    pack_messages,
    pack_payload,
    unpack_frame,
)
from kvnode.server.replication.transport.handshake import Greeting, Lane, RefusedFrame, RejectReason
from kvnode.server.replication.transport.snapshot_stream import CHUNK_SLACK_BYTES
from tests.support.clock import Event, NodeClock, World

if TYPE_CHECKING:
    from tests.support.builds import Build

Unpack = Callable[[bytes], tuple[Any, ...]]
REPEATED_BYTES_MAX = 200
"""Frames below this size often repeat exactly, so their decoded form is cached."""
REPEATED_MAX = 1000


def over_the_wire(value: Any) -> Any:
    """Encode and decode a value. Lists become tuples, and unsupported types raise an error."""
    return unpack_frame(pack_payload((RAFT, value))[HEADER_BYTES:])[1]


@dataclass
class NetworkConditions:
    """Network conditions. Times are in seconds and probabilities are per frame."""

    delay_min: float = 0.0002
    delay_max: float = 0.002
    slow: float = 0.0
    """Probability that a frame takes up to ``slow_max`` instead."""
    slow_max: float = 0.5
    loss: float = 0.0
    """Probability that a Raft frame is dropped."""
    double: float = 0.0
    """Probability that a Raft frame is duplicated."""
    reorder: bool = False
    """Whether Raft frames may be reordered."""
    breaks: float = 0.0
    """Probability that the connection breaks at a frame."""
    notice_max: float = 0.01
    """The longest time until an end notices that its connection was closed."""
    silence: float = 3.0
    """Duration of a partition after which connections across it time out."""


class Network:
    """Tracks endpoints, connections and partitions."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self.world = world
        self.rng = rng
        self.weather = NetworkConditions()
        self.endpoints: dict[str, SimTransport] = {}
        """Maps each address to the transport that listens on it."""
        self.cuts: set[tuple[str, str]] = set()
        """The (source, destination) host pairs that are partitioned in that direction."""
        self.clogs: dict[tuple[str, str], float] = {}
        """For each (source, destination) pair, the time until which frames are held back."""
        self.snapshot_delays: dict[str, float] = {}
        """For each host on a slow link, the seconds that one chunk of a snapshot takes."""
        self.frames = 0
        self.connections: dict[Connection, None] = {}
        self._decoded: dict[tuple[Unpack, bytes], tuple[Message, ...]] = {}

    def decode(self, unpack: Unpack, frame: bytes) -> tuple[Message, ...]:
        """Decode the messages in a frame. Small frames, mostly identical heartbeats, are cached.

        Raises:
            RemoteProtocolError: The receiver's ``unpack`` rejects the frame.
        """
        known = self._decoded.get((unpack, frame))
        if known is None:
            known = tuple([decode_message(raw) for raw in unpack(frame[HEADER_BYTES:])[1:]])
            if len(frame) < REPEATED_BYTES_MAX:
                if len(self._decoded) == REPEATED_MAX:
                    self._decoded.clear()
                self._decoded[unpack, frame] = known
        return known

    def passes(self, start: str, to: str) -> bool:
        """Return whether frames can currently travel from ``start`` to ``to``."""
        return start == to or (start, to) not in self.cuts

    def delay(self, start: str, to: str) -> float:
        """Return a random latency for the next frame."""
        weather, rng = self.weather, self.rng
        low, high = weather.delay_min, weather.delay_max
        if weather.slow and rng.random() < weather.slow:
            low, high = high, weather.slow_max
        took = low + (high - low) * rng.random()
        if self.clogs:
            took += max(0.0, self.clogs.get((start, to), 0.0) - self.world.now)
        return took

    def cut(self, one: str, other: str) -> None:
        """Partition two hosts and reset their connections, so that frames are lost instead of stalled."""
        self.cuts |= {(one, other), (other, one)}
        for connection in list(self.connections):
            if {connection.dialler.host, connection.listener.host} == {one, other}:
                connection.abort("partitioned")

    def heal(self) -> None:
        """Undo all cuts, and let all nodes reconnect without a backoff."""
        self.cuts.clear()
        self.resume()
        for transport in self.endpoints.values():
            for peer in transport._peers.values():
                transport.clock.call_soon(peer.dial)

    def resume(self) -> None:
        """Resume stalled frames on links that are no longer partitioned."""
        for connection in list(self.connections):
            connection.resume()

    def hurry(self) -> None:
        """Abort connections with long-delayed frames when faults end, so that they are redialled."""
        self.snapshot_delays.clear()
        for connection in list(self.connections):
            if connection.last_arrival() > self.world.now + 0.5:
                connection.abort("too slow")


class Connection:
    """An established connection, opened by ``dialler``, with two FIFO lanes per direction."""

    def __init__(
        self, network: Network, dialler: SimTransport, listener: SimTransport, lane: Lane
    ) -> None:
        self.network = network
        self.dialler = dialler
        self.listener = listener
        self.lane = lane
        self.dialler_hello = dialler.hello
        self.listener_hello = listener.hello
        self.is_open = True
        self.on_lost: list[Callable[[], None]] = []
        """Called on the dialler's side once the connection is gone."""
        self.on_lost_listener: list[Callable[[], None]] = []
        self.pending_requests: dict[int, tuple[Done[Any], Event]] = {}
        self._numbers = 0
        self._last: dict[tuple[SimTransport, bool], float] = {}
        self._stalled: dict[tuple[SimTransport, bool], list[Callable[[], None]]] = {}
        self._deaths: dict[SimTransport, Event] = {}
        network.connections[self] = None

    def last_arrival(self) -> float:
        """Return the arrival time of the last in-order frame."""
        return max(self._last.values(), default=0.0)

    def other(self, end: SimTransport) -> SimTransport:
        """Return the opposite end of the connection."""
        return self.listener if end is self.dialler else self.dialler

    def hello_of(self, end: SimTransport) -> Hello:
        """Return the latest ``Hello`` sent by ``end``."""
        return self.dialler_hello if end is self.dialler else self.listener_hello

    def transmit(
        self,
        start: SimTransport,
        arrive: Callable[[], None],
        *,
        urgent: bool = False,
        raft: bool = False,
    ) -> None:
        """Send one frame; ``arrive`` runs in the other end's process."""
        if not self.is_open:
            return
        network, weather = self.network, self.network.weather
        network.frames += 1
        if weather.breaks and network.rng.random() < weather.breaks:
            network.world.after(
                network.delay(start.host, self.other(start).host), self.abort, "it broke"
            )
            return
        if raft and weather.loss and network.rng.random() < weather.loss:
            return
        self._forward(start, arrive, urgent, raft)
        if raft and weather.double and network.rng.random() < weather.double:
            self._forward(start, arrive, urgent, raft)

    def _forward(
        self, start: SimTransport, arrive: Callable[[], None], urgent: bool, raft: bool
    ) -> None:
        network = self.network
        to = self.other(start)
        key = (start, urgent)
        if self._stalled.get(key) or not network.passes(start.host, to.host):
            self._stalled.setdefault(key, []).append(arrive)
            self._watch(start)
            return
        when = network.world.now + network.delay(start.host, to.host)
        if not (raft and network.weather.reorder):
            when = max(when, self._last.get(key, 0.0))
            self._last[key] = when
        network.world.plan(when, to.clock, self._arrive, (arrive,))

    def _arrive(self, arrive: Callable[[], None]) -> None:
        if self.is_open:
            arrive()

    def _watch(self, start: SimTransport) -> None:
        """Start the timeout that aborts a stalled connection."""
        if start not in self._deaths:
            silence = self.network.weather.silence * self.network.rng.uniform(0.8, 1.5)
            self._deaths[start] = self.network.world.after(silence, self._die, start)

    def _die(self, start: SimTransport) -> None:
        if any(frames for (end, _), frames in self._stalled.items() if end is start):
            self.abort("silent for too long")

    def resume(self) -> None:
        """Deliver stalled frames in order on lanes that are no longer partitioned."""
        for key in list(self._stalled):
            start, urgent = key
            if self.network.passes(start.host, self.other(start).host):
                frames = self._stalled.pop(key)
                for arrive in frames:
                    self._forward(start, arrive, urgent, raft=False)
        for start, event in list(self._deaths.items()):
            if not any(end is start for end, _ in self._stalled):
                event.cancel()
                del self._deaths[start]

    def abort(self, reason: str) -> None:
        """Close the connection. Each end is notified in a separate event."""
        if not self.is_open:
            return
        self.is_open = False
        self.network.connections.pop(self, None)
        self._stalled.clear()
        for event in self._deaths.values():
            event.cancel()
        world = self.network.world
        rng, late = self.network.rng, self.network.weather.notice_max
        world.after(rng.uniform(0, late), self._lost_dialler, reason, clock=self.dialler.clock)
        world.after(rng.uniform(0, late), self._lost_listener, clock=self.listener.clock)

    def _lost_dialler(self, reason: str) -> None:
        self.dialler.boots.leave(self.listener_hello)
        pending, self.pending_requests = self.pending_requests, {}
        for done, timer in pending.values():
            timer.cancel()
            done(None, PeerUnreachable(reason, took_effect="unknown"))
        for callback in self.on_lost:
            callback()

    def _lost_listener(self) -> None:
        self.listener.boots.leave(self.dialler_hello)
        for callback in self.on_lost_listener:
            callback()

    def request(self, method: str, payload: Any, timeout_s: float, done: Done[Any]) -> None:
        """Send a request to the listener. ``done`` is called exactly once."""
        try:
            sent = over_the_wire(payload)
        except LocalProtocolError as error:
            self.dialler.clock.call_soon(done, None, error)
            return
        self._numbers += 1
        number = self._numbers
        timer = self.dialler.clock.call_later(timeout_s, self._expire, number)
        self.pending_requests[number] = (done, timer)
        self.transmit(self.dialler, lambda: self._serve(number, method, sent))

    def _expire(self, number: int) -> None:
        found = self.pending_requests.pop(number, None)
        if found is not None:
            found[0](None, Timeout("the peer did not answer in time", took_effect="unknown"))

    def _serve(self, number: int, method: str, payload: Any) -> None:
        responded = False

        def respond(value: Any, error: KvnodeError | None) -> None:
            nonlocal responded
            assert not responded, f"{method} got two responses"
            responded = True
            packed = None
            if error is None:
                try:
                    packed = over_the_wire(value)
                except LocalProtocolError as broken:
                    error = PeerUnreachable(f"the answer {broken}", took_effect="unknown")
            raw = over_the_wire(encode_error(error)) if error is not None else ()
            self.transmit(self.listener, lambda: self._on_response(number, packed, raw))

        self.listener.handler.on_request(
            self.dialler_hello,
            method,
            payload,
            lambda value: respond(value, None),
            lambda error: respond(None, error),
        )

    def _on_response(self, number: int, value: Any, error: tuple[Any, ...]) -> None:
        found = self.pending_requests.pop(number, None)
        if found is not None:
            done, timer = found
            timer.cancel()
            if error:
                done(None, decode_error(error))
            else:
                done(value, None)


class _Peer:
    """A peer to which the transport maintains a connection."""

    def __init__(self, owner: SimTransport, node_id: NodeId, addresses: tuple[str, ...]) -> None:
        self.owner = owner
        self.node_id = node_id
        self.addresses = addresses
        self.connection: Connection | None = None
        self.closed = False
        self._backoff = 0.05
        self._timer: Event | None = owner.clock.call_soon(self.dial)

    def dial(self) -> None:
        """Dial all of the peer's addresses."""
        self._timer = None
        if self.closed or self.connection is not None:
            return
        if not self.addresses:
            self._later()
            return
        self.owner.dial_any(self.addresses, Lane.BULK, self.node_id, self._dialled)

    def _dialled(self, connection: Connection | None, _error: KvnodeError | None) -> None:
        if connection is None:
            self._later()
        elif self.closed or self.connection is not None:
            connection.abort("no longer needed")
        else:
            self._backoff = 0.05
            self.connection = connection
            connection.on_lost.append(self._lost)

    def _lost(self) -> None:
        self.connection = None
        if not self.closed:
            self._later()
            self.owner.handler.on_unreachable(self.node_id)

    def _later(self) -> None:
        self._backoff = min(2.0, self._backoff * 2)
        delay = self._backoff * self.owner.network.rng.uniform(0.5, 1.0)
        self._timer = self.owner.clock.call_later(delay, self.dial)

    def nudge(self) -> None:
        """Skip the backoff, because the peer is known to be up."""
        if self.connection is None and self._timer is not None:
            self._timer.cancel()
            self._timer = self.owner.clock.call_soon(self.dial)

    def close(self) -> None:
        """Disconnect and stop redialling."""
        self.closed = True
        if self.connection is not None:
            self.connection.abort("no longer a peer")


class SimTransport:
    """Implements ``kvnode.server.replication.ports.Transport`` for one simulated process."""

    def __init__(
        self,
        network: Network,
        host: str,
        hello: Hello,
        clock: NodeClock,
        on_sent: Callable[[Message], None],
        build: Build,
    ) -> None:
        self.network = network
        self.build = build
        """The build that this process runs, whose rules for frames and handshakes apply."""
        self.unpack: Unpack = build.module("transport.framing").unpack_frame
        self.host = host
        self.clock = clock
        self.handler: TransportHandler
        self.is_removed: Callable[[NodeId], bool] = lambda _node: False
        self.is_rolled_back: Callable[[Hello], bool] = lambda _hello: False
        self.is_witness: Callable[[str], bool] = lambda _node_id: True
        self.boots = BootTracker()
        self.stopped = False
        self.impostor = False
        """Whether the node runs on a cloned volume, so that no peer may accept its messages."""
        self._hello = hello
        self._peers: dict[NodeId, _Peer] = {}
        self._on_sent = on_sent
        self._incoming: _Stream | None = None
        self._streaming: set[NodeId] = set()
        self.address = hello.address
        network.endpoints[hello.address] = self
        clock.call_later(1.0, self._sweep)

    def attach(self, handler: TransportHandler) -> None:
        self.handler, self.is_removed = handler, handler.is_removed
        self.is_rolled_back, self.is_witness = handler.is_rolled_back, handler.is_witness

    def stop(self) -> None:
        """Stop listening and abort all connections when the process exits."""
        self.stopped = True
        if self.network.endpoints.get(self.address) is self:
            del self.network.endpoints[self.address]
        for connection in self._connections():
            connection.abort("the other process ended")

    def _connections(self) -> list[Connection]:
        return [c for c in self.network.connections if self in (c.dialler, c.listener)]

    def check(self, peer: Hello, lane: Lane, expected: str = "") -> tuple[RejectReason, str] | None:
        """Return the reason for rejecting a peer, or None."""
        removed, rolled_back = self.is_removed(peer.node_id), self.is_rolled_back(peer)
        rejection = self.build.module("transport.admission").check_peer(
            self._hello,
            peer,
            lane=self.build.module("transport.handshake").Lane(lane),
            expected=expected,
            removed=removed,
            rolled_back=rolled_back,
        )
        return rejection and (RejectReason(rejection[0].value), rejection[1])

    def enter(self, peer: Hello) -> tuple[RejectReason, str] | None:
        """Track the boot number of a peer, unless it belongs to another cluster."""
        is_foreign = are_different(self._hello.cluster_id, peer.cluster_id)
        return None if is_foreign else self.boots.enter(peer)

    def listens_to(self, sender: Hello) -> bool:
        """Return whether the sender's Raft messages and snapshots are delivered."""
        return bool(sender.cluster_id) and sender.cluster_id == self._hello.cluster_id

    @property
    def hello(self) -> Hello:
        return self._hello

    @hello.setter
    def hello(self, hello: Hello) -> None:
        if hello == self._hello:
            return
        self._hello = hello
        for connection in self._connections():
            connection.transmit(self, lambda c=connection: self._reintroduced(c, hello))  # type: ignore[misc]

    def _reintroduced(self, connection: Connection, hello: Hello) -> None:
        """Validate an updated ``Hello``. Runs in the receiver's process."""
        there = connection.other(self)
        rejection = there.check(hello, connection.lane)
        if rejection is not None:
            there.refuse(connection, rejection[0])
            return
        if connection.dialler is self:
            connection.dialler_hello = hello
        else:
            connection.listener_hello = hello
        there.boots.update(hello)
        there.greeted(hello, inbound=connection.dialler is self)

    def set_peers(self, peers: Mapping[NodeId, tuple[str, ...]]) -> None:
        for node_id in [n for n in self._peers if n not in peers]:
            self._peers.pop(node_id).close()
        for node_id, addresses in peers.items():
            if node_id == self._hello.node_id:
                continue
            peer = self._peers.get(node_id)
            if peer is None:
                self._peers[node_id] = _Peer(self, node_id, tuple(addresses))
            else:
                peer.addresses = tuple(addresses)

    def send(self, to: NodeId, messages: Sequence[Message]) -> None:
        ordered: list[tuple[Any, ...]] = []
        urgent: list[tuple[Any, ...]] = []
        for message in messages:
            self._on_sent(message)
            lane = ordered if type(message) is AppendEntries else urgent
            lane.append(encode_message(message))
        peer = self._peers.get(to)
        connection = peer.connection if peer is not None else None
        if connection is None:
            return
        for lane in filter(None, (urgent, ordered)):
            for frame, _ in pack_messages(lane):
                if not frame:
                    self.clock.call_soon(self.handler.on_unreachable, to)
                    continue
                connection.transmit(
                    self,
                    lambda c=connection, f=frame: self._arrived(c, f),  # type: ignore[misc]
                    urgent=lane is urgent,
                    raft=True,
                )

    def _arrived(self, connection: Connection, frame: bytes) -> None:
        """Deliver a Raft frame. Runs in the receiver's process."""
        there = connection.listener
        sender = connection.dialler_hello
        if not there.listens_to(sender):
            return
        assert not self.impostor, f"{there.host} accepted a clone of {sender.node_id}"
        try:
            messages = self.network.decode(there.unpack, frame)
        except RemoteProtocolError as error:
            connection.abort(f"protocol violated: {error}")
        else:
            there.handler.on_messages(sender, messages)

    def request(
        self, to: NodeId, method: str, payload: Any, timeout_s: float, done: Done[Any]
    ) -> None:
        peer = self._peers.get(to)
        connection = peer.connection if peer is not None else None
        if connection is None:
            error = PeerUnreachable(f"not connected to {to}", took_effect="no")
            self.clock.call_soon(done, None, error)
        else:
            connection.request(method, payload, timeout_s, done)

    def request_address(
        self,
        address: str,
        method: str,
        payload: Any,
        timeout_s: float,
        done: Done[tuple[Hello, Any]],
    ) -> None:
        finished = False

        def finish(value: tuple[Hello, Any] | None, error: KvnodeError | None) -> None:
            nonlocal finished
            if not finished:
                finished = True
                done(value, error)

        def dialled(connection: Connection | None, error: KvnodeError | None) -> None:
            if connection is None or finished:
                finish(None, error)
                return

            def on_response(value: Any, problem: KvnodeError | None) -> None:
                there = connection.listener_hello
                connection.abort("answered")
                finish((there, value) if problem is None else None, problem)

            connection.request(
                method, payload, max(0.001, deadline - self.clock.time()), on_response
            )

        deadline = self.clock.time() + timeout_s
        self.clock.call_later(
            timeout_s + 0.001, finish, None, Timeout(f"{address} was not reached", took_effect="no")
        )
        self.dial(address, Lane.ASK, "", dialled)

    def send_snapshot(
        self,
        to: NodeId,
        term: int,
        meta: SnapshotMeta,
        next_chunk: Callable[[Done[bytes]], None],
        done: Callable[[KvnodeError | None], None],
    ) -> None:
        peer = self._peers.get(to)
        if peer is None or not peer.addresses:
            self.clock.call_soon(done, PeerUnreachable(f"not connected to {to}", took_effect="no"))
            return
        if to in self._streaming:
            self.clock.call_soon(done, Overloaded(f"a snapshot is on its way to {to} already"))
            return
        self._streaming.add(to)

        def finished(error: KvnodeError | None) -> None:
            self._streaming.discard(to)
            done(error)

        def dialled(connection: Connection | None, error: KvnodeError | None) -> None:
            if connection is None:
                finished(error)
            else:
                _Stream(connection, term, meta, next_chunk, finished)

        self.dial_any(peer.addresses, Lane.SNAPSHOT, to, dialled)

    def connected(self) -> Mapping[NodeId, bool]:
        return {node_id: peer.connection is not None for node_id, peer in self._peers.items()}

    # -- connections --------------------------------------------------------------------------

    def dial_any(
        self,
        addresses: tuple[str, ...],
        lane: Lane,
        expected: NodeId,
        done: Callable[[Connection | None, KvnodeError | None], None],
    ) -> None:
        """Dial all addresses concurrently and keep the first successful handshake."""
        left, won = len(addresses), False

        def dialled(connection: Connection | None, error: KvnodeError | None) -> None:
            nonlocal left, won
            left -= 1
            if connection is None:
                if not left and not won:
                    done(None, error)
            elif won:
                connection.abort("another address answered first")
            else:
                won = True
                done(connection, None)

        for address in addresses:
            self.dial(address, lane, expected, dialled)

    def dial(
        self,
        address: str,
        lane: Lane,
        expected: str,
        done: Callable[[Connection | None, KvnodeError | None], None],
    ) -> None:
        """Connect and perform the handshake. ``done`` runs once, in the dialler's process."""
        network, world = self.network, self.network.world
        target = network.endpoints.get(address)
        error = PeerUnreachable(f"{address} does not answer", took_effect="no")
        if target is None:
            world.after(network.rng.uniform(0.001, 0.05), done, None, error, clock=self.clock)
            return
        there = target

        over = False

        def finish(connection: Connection | None, problem: KvnodeError | None) -> None:
            nonlocal over
            if not over:
                over = True
                timer.cancel()
                done(connection, problem)
            elif connection is not None:
                connection.abort("too late")

        def both_ways() -> bool:
            return network.passes(self.host, there.host) and network.passes(there.host, self.host)

        # Time out if the other process exits or the link is partitioned during the handshake.
        timer = self.clock.call_later(1.5, finish, None, error)

        def at_listener() -> None:
            if there.stopped or not both_ways():
                return
            greeting = Greeting(self._hello, lane, expected)
            rejection = check_expected_node(there.hello, greeting) or there.check(self._hello, lane)
            rejection = rejection or there.enter(self._hello)
            if rejection is not None:
                cluster = there.hello.cluster_id
                back(lambda: rejected(rejection[0], cluster))
                return
            connection = Connection(network, self, there, lane)
            connection.listener_hello = there.hello
            there.greeted(self._hello, inbound=True)
            back(lambda: at_dialler(connection))

        def rejected(reason: RejectReason, cluster: str) -> None:
            self.refused(reason, cluster, expected)
            finish(None, PeerUnreachable(f"refused: {reason.value}", took_effect="no"))

        def back(then: Callable[[], None]) -> None:
            delay = network.delay(there.host, self.host)
            world.after(delay, then, clock=self.clock)

        def at_dialler(connection: Connection) -> None:
            if not connection.is_open or not both_ways():
                connection.abort("the greeting was lost")
                return
            theirs = connection.listener_hello
            rejection = self.check(theirs, lane, expected) or self.enter(theirs)
            if rejection is not None:
                self.refuse(connection, rejection[0])
                finish(None, PeerUnreachable(f"refused: {rejection[0].value}", took_effect="no"))
                return
            self.greeted(theirs, inbound=False)
            finish(connection, None)

        world.after(network.delay(self.host, there.host), at_listener, clock=there.clock)

    def greeted(self, theirs: Hello, *, inbound: bool) -> None:
        """Handle a completed handshake or an updated ``Hello``."""
        if are_different(self._hello.cluster_id, theirs.cluster_id):
            return
        for connection in self._connections():
            peer = connection.hello_of(connection.other(self))
            if self.boots.is_outdated(peer):
                connection.abort("a newer process of the same node appeared")
        if theirs.node_id == self._hello.node_id:
            return
        known = self._peers.get(theirs.node_id)
        if known is not None and inbound:
            known.nudge()
        self.handler.on_peer_hello(theirs)

    def refuse(self, connection: Connection, reason: RejectReason) -> None:
        """Send a rejection to the other end and close the connection."""
        there = connection.other(self)
        cluster = self._hello.cluster_id
        if self.network.passes(self.host, there.host):
            self.network.world.after(
                self.network.delay(self.host, there.host),
                there.refused,
                reason,
                cluster,
                self._hello.node_id,
                clock=there.clock,
            )
        connection.abort("refused")

    def refused(self, reason: RejectReason, cluster_id: str, by: str) -> None:
        """Handle a rejection by the node with the ID ``by``, which is empty if it is unknown."""
        frame = RefusedFrame(reason, "", cluster_id)
        obey_rejection(self.handler, self._hello, frame, by_witness=self.is_witness(by))

    def _sweep(self) -> None:
        self.clock.call_later(1.0, self._sweep)
        for connection in list(self.network.connections):
            peer = connection.dialler_hello
            is_removed = connection.listener is self and self.is_removed(peer.node_id)
            if is_removed and removal_applies(self._hello, peer):
                self.refuse(connection, RejectReason.REMOVED)


class _Stream:
    """A snapshot transfer that sends one chunk at a time and waits until it is stored."""

    def __init__(
        self,
        connection: Connection,
        term: int,
        meta: SnapshotMeta,
        next_chunk: Callable[[Done[bytes]], None],
        done: Callable[[KvnodeError | None], None],
    ) -> None:
        self._connection = connection
        self._next_chunk = next_chunk
        self._done: Callable[[KvnodeError | None], None] | None = done
        self._begun = False
        self._end_given = False
        self._over = False
        connection.on_lost.append(lambda: self._finish(PeerUnreachable("snapshot broken off")))
        connection.on_lost_listener.append(self._receiver_lost)
        raw = over_the_wire(encode_meta(meta))
        connection.transmit(connection.dialler, lambda: self._begin(term, decode_meta(raw)))

    @property
    def _handler(self) -> TransportHandler:
        return self._connection.listener.handler

    def _begin(self, term: int, meta: SnapshotMeta) -> None:
        there = self._connection.listener
        sender = self._connection.dialler_hello
        wanted = there.listens_to(sender)
        if wanted and there._incoming is not None:
            wanted = False
            if there._incoming._connection.dialler_hello.node_id == sender.node_id:
                there._incoming._connection.abort("a newer stream of the same sender")
        if wanted and self._handler.on_snapshot_begin(sender, term, meta):
            self._begun = True
            there._incoming = self
            self._back(self._send_next)
        else:
            self._over = True
            self._back(lambda: self._finish(PeerUnreachable("the peer refused the snapshot")))

    def _back(self, then: Callable[[], None]) -> None:
        self._connection.transmit(self._connection.listener, then)

    def _send_next(self) -> None:
        if self._done is not None:
            self._next_chunk(self._has_chunk)

    def _has_chunk(self, chunk: bytes | None, error: KvnodeError | None) -> None:
        if self._done is None:
            return
        if error is not None:
            self._finish(error)
            return
        data = bytes(chunk or b"")
        if len(data) > FRAME_BYTES_MAX - CHUNK_SLACK_BYTES:
            self._finish(KvnodeError(f"a snapshot chunk of {len(data)} bytes does not fit a frame"))
            return
        connection = self._connection
        send = partial(connection.transmit, connection.dialler, lambda: self._chunk(data))
        if data and (delay := connection.network.snapshot_delays.get(connection.listener.host)):
            connection.dialler.clock.call_later(delay, send)
        else:
            send()

    def _chunk(self, data: bytes) -> None:
        sender = self._connection.dialler_hello
        if data:
            self._handler.on_snapshot_chunk(sender, data, self._stored)
        else:
            self._end_given = True
            self._handler.on_snapshot_end(sender, True, self._ended)

    def _stored(self, error: KvnodeError | None) -> None:
        if self._over:
            return
        if error is not None:
            text = str(error)
            self._receiver_fails()
            self._back(lambda: self._finish(PeerUnreachable(f"a chunk was not stored: {text}")))
        else:
            self._back(self._send_next)

    def _ended(self, error: KvnodeError | None) -> None:
        self._receiver_over()
        if error is None:
            self._back(lambda: self._finish(None))
        else:
            text = str(error)
            self._back(lambda: self._finish(PeerUnreachable(f"not stored: {text}")))

    def _receiver_over(self) -> None:
        self._over = True
        there = self._connection.listener
        if there._incoming is self:
            there._incoming = None

    def _receiver_fails(self) -> None:
        begun = self._begun and not self._end_given and not self._over
        self._receiver_over()
        if begun:
            self._end_given = True
            self._handler.on_snapshot_end(
                self._connection.dialler_hello, False, lambda _error: None
            )

    def _receiver_lost(self) -> None:
        if not self._over and not self._end_given:
            self._receiver_fails()
        else:
            self._receiver_over()

    def _finish(self, error: KvnodeError | None) -> None:
        done, self._done = self._done, None
        if done is None:
            return
        self._connection.abort("snapshot stream finished")
        done(error)
