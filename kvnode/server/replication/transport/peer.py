"""A persistent peer with two lanes, each of which dials and reconnects independently.

Each lane has one long-lived task, and no task is started per message. A lane is *up* while it has a
connection that has completed the handshake.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from kvnode.common.net.backoff import Backoff
from kvnode.errors import KvnodeError, PeerUnreachable
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.replication.ports import Done
from kvnode.server.replication.transport.connection import PeerConnection
from kvnode.server.replication.transport.dialing import Dialer
from kvnode.server.replication.transport.handshake import Lane
from kvnode.server.replication.transport.reports import Reports
from kvnode.server.replication.transport.resolve import PeerOrigin, Sources, parse_candidates
from kvnode.server.replication.transport.settings import TransportSettings
from kvnode.server.replication.transport.snapshot_stream import SnapshotStreamSender


class PeerOwner(Protocol):
    """The interface of the transport that owns a peer."""

    settings: TransportSettings
    loop: asyncio.AbstractEventLoop
    rng: random.Random
    dialer: Dialer
    reports: Reports
    sources: Sources

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a task that the transport owns: a failure is reported, and ``close`` cancels it."""
        ...

    def lane_down(self, node_id: NodeId) -> None:
        """Report that a lane broke or is full, so messages may have been lost."""
        ...


class PeerLane:
    """One lane to one peer."""

    def __init__(self, owner: PeerOwner, peer: Peer, lane: Lane) -> None:
        """Start dialing."""
        self._owner = owner
        self._peer = peer
        self._lane = lane
        self._connection: PeerConnection | None = None
        self._wake = asyncio.Event()
        self._nudge_after = float("-inf")
        settings = owner.settings
        self._backoff = Backoff(settings.backoff_min_s, settings.backoff_max_s, owner.rng)
        self.bytes_max = settings.fast_bytes_max if lane is Lane.FAST else settings.bulk_bytes_max
        self.task = owner.spawn(self._run(), f"lane {lane.name.lower()} to {peer.node_id}")

    @property
    def connection(self) -> PeerConnection | None:
        """The established connection, or None while the lane is down."""
        connection = self._connection
        return connection if connection is not None and connection.is_greeted else None

    def nudge(self) -> None:
        """Skip the backoff and dial now, because the peer has connected or has new addresses.

        This is rate limited. Otherwise two nodes whose connections break immediately would wake each
        other in a tight loop.
        """
        now = self._owner.loop.time()
        if now < self._nudge_after:
            return
        self._nudge_after = now + self._owner.settings.backoff_max_s / 4
        self._backoff.reset()
        self._wake.set()

    def send(self, frame: bytes, messages: int) -> None:
        """Write a frame of Raft messages, or drop it when the lane is down or full (RC-68)."""
        connection = self.connection
        if connection is None:
            self._peer.counters.dropped += messages
        elif connection.write_buffer_size() > self.bytes_max:
            self._peer.counters.dropped += messages
            if not connection.dropping:
                connection.dropping = True
                self._owner.loop.call_soon(self._owner.lane_down, self._peer.node_id)
        else:
            connection.dropping = False
            connection.send(frame)

    async def _run(self) -> None:
        has_failed = False
        while True:
            self._wake.clear()
            # The source is only a fallback, because behind NAT it is the address of another machine.
            source = self._owner.sources.get(self._peer.node_id) if has_failed else None
            try:
                connection = await self._owner.dialer.dial(
                    self._peer.candidates, self._lane, self._peer.node_id, source
                )
            except PeerUnreachable as error:
                has_failed = True
                self._owner.reports.peer_unreachable(self._peer.node_id, str(error))
            else:
                has_failed = False
                await self._use(connection)
            await self._sleep(self._backoff.next())

    async def _use(self, connection: PeerConnection) -> None:
        self._connection = connection
        self._peer.note_connected()
        since = self._owner.loop.time()
        try:
            reason = await connection.closed
        finally:
            self._connection = None
            connection.abort("no longer needed")
        self._peer.note_lost(self._lane, reason)
        if self._owner.loop.time() - since >= self._owner.settings.backoff_max_s:
            self._backoff.reset()
        self._owner.lane_down(self._peer.node_id)

    async def _sleep(self, delay_s: float) -> None:
        try:
            async with asyncio.timeout(delay_s):
                await self._wake.wait()
        except TimeoutError:
            return


class Peer:
    """A node that the driver wants to stay connected to."""

    def __init__(self, owner: PeerOwner, node_id: NodeId, addresses: tuple[str, ...]) -> None:
        """Start dialing both lanes."""
        self._owner = owner
        self.node_id = node_id
        self.counters = owner.reports.metrics.peer(node_id)
        self.addresses = addresses
        self.candidates = parse_candidates(addresses)
        self.fast = PeerLane(owner, self, Lane.FAST)
        self.bulk = PeerLane(owner, self, Lane.BULK)

    @property
    def is_connected(self) -> bool:
        """Whether both lanes are up."""
        return self.fast.connection is not None and self.bulk.connection is not None

    def set_addresses(self, addresses: tuple[str, ...]) -> None:
        """Replace the peer's candidate addresses. Established connections are not affected."""
        if addresses != self.addresses:
            self.addresses = addresses
            self.candidates = parse_candidates(addresses)
            self.nudge()

    def nudge(self) -> None:
        """Redial any lane that is down, without waiting for its backoff."""
        self.fast.nudge()
        self.bulk.nudge()

    def note_connected(self) -> None:
        """Record that a lane has connected."""
        self.counters.connects += 1
        if self.is_connected:
            self._owner.reports.peer_connected(self.node_id)

    def note_lost(self, lane: Lane, reason: str) -> None:
        """Record that a lane broke. Losing the fast lane also closes the bulk lane, which has a longer
        timeout.
        """
        self.counters.disconnects += 1
        if lane is Lane.FAST and self.bulk.connection is not None:
            self.bulk.connection.abort("the fast lane was disconnected")
        self._owner.reports.peer_lost(self.node_id, lane, reason)

    async def send_snapshot(
        self,
        term: int,
        meta: SnapshotMeta,
        next_chunk: Callable[[Done[bytes]], None],
        done: Callable[[KvnodeError | None], None],
    ) -> None:
        """Send one snapshot on a dedicated connection. ``done`` is called exactly once."""
        connection: PeerConnection | None = None
        error: KvnodeError | None = None
        try:
            connection = await self._owner.dialer.dial(
                self.candidates, Lane.SNAPSHOT, self.node_id, self._source_in_use()
            )
            await SnapshotStreamSender(connection).run(term, meta, next_chunk)
        except KvnodeError as failure:
            error = failure
        except asyncio.CancelledError:
            done(PeerUnreachable("this node is stopping"))
            raise
        finally:
            if connection is not None:
                connection.abort("snapshot stream finished")
        done(error)

    def _source_in_use(self) -> PeerOrigin | None:
        """Return the peer's source address if the bulk lane is connected to it."""
        source, bulk = self._owner.sources.get(self.node_id), self.bulk.connection
        return source if source and bulk and bulk.host == source.ip else None

    async def close(self) -> None:
        """Stop both lanes; their connections are closed when this returns."""
        tasks = [self.fast.task, self.bulk.task]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
