"""Streams the leader's store to followers that need compacted entries (thesis §5.1, RC-39, RC-41).

The worker thread reads the chunks and the event loop only forwards them, so heartbeats continue. An *offer*
with the size precedes the stream, so that the follower can make space or decline.

Voters, learners and read replicas each get one stream at a time, so none waits for a less important one.
While a more important stream runs, the others only send enough to stay open. A stream keeps the leader from
reclaiming space, so those of non-voters end, and start over later, when writes depend on that space (RC-70).
"""

from functools import partial
from typing import Final

from kvnode.errors import DiskNearlyFull, KvnodeError, MustStop, PeerUnreachable
from kvnode.server.core.raft.messages import InstallSnapshot
from kvnode.server.core.raft.types import Index, LogId, NodeId, SnapshotMeta, Term
from kvnode.server.core.store.snapshot import Dump
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.long_reads import LongReads
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.snapshot_space import (
    OFFER_SNAPSHOT,
    REQUEST_SNAPSHOT,
    Awaited,
    Offer,
)
from kvnode.server.replication.space.volume import Volume

_RECONNECT_S: Final = 10.0
_OFFER_TIMEOUT_S: Final = 5.0
_READ_REPLICA, _LEARNER, _VOTER = range(3)
_OUTRANKED_PAUSE_S: Final = 2.0
"""The interval between chunks while a more important stream runs. It is far below the stall timeout."""
_PAUSE_FACTOR_MAX: Final = 32
"""The pause doubles with each stream that fails midway, up to this multiple of ``snapshot_pause_s``."""


class SnapshotSender:
    """Sends the snapshots that the Raft core requests."""

    def __init__(self, node: NodeContext, long_reads: LongReads) -> None:
        """Start with no stream in progress."""
        self._node = node
        self._track = partial(long_reads.track, "snapshot", may_cancel=False)
        self._streams: dict[NodeId, _DumpReader | None] = {}
        """The reader of each stream in progress, or None while its offer is pending."""
        self._open_readers = 0
        self._is_giving_way = False
        self._holds: dict[NodeId, tuple[Index, float]] = {}
        """For each recent receiver, the index of its snapshot and the time of the latest chunk."""
        self._not_before: dict[NodeId, float] = {}
        """The earliest time of the next attempt, for each follower whose last one failed."""
        self._pause_factors: dict[NodeId, int] = {}
        node.serve(REQUEST_SNAPSHOT, self.serve_request)

    def is_sending_to(self, follower: NodeId) -> bool:
        """Return whether an offer or a stream to a member is in progress."""
        return follower in self._streams

    @property
    def is_sending_to_voter(self) -> bool:
        """Whether an offer or a stream to a voter is in progress."""
        return any(self._rank(follower) == _VOTER for follower in self._streams)

    @property
    def retains_files(self) -> bool:
        """Whether a stream keeps the engine from deleting replaced files."""
        return self._open_readers > 0

    def give_way(self, is_space_needed: bool) -> None:
        """Set whether writes need the space that is retained for non-voters. If so, release it."""
        self._is_giving_way = is_space_needed
        if is_space_needed:
            self._holds = {n: hold for n, hold in self._holds.items() if self._rank(n) == _VOTER}
            for follower, reader in self._streams.items():
                # The receiver may be too slow to request its next chunk soon.
                if reader is not None and self._rank(follower) != _VOTER:
                    self._release(reader)

    def _rank(self, follower: NodeId) -> int:
        membership = self._node.raft.membership
        if follower in membership.voters:
            return _VOTER
        return _READ_REPLICA if follower in membership.read_replicas else _LEARNER

    def _must_give_way(self, follower: NodeId) -> bool:
        return self._is_giving_way and self._rank(follower) != _VOTER

    def _is_outranked(self, follower: NodeId) -> bool:
        """Return whether a more important stream needs the bandwidth."""
        rank = self._rank(follower)
        return any(reader and self._rank(other) > rank for other, reader in self._streams.items())

    def _release(self, reader: _DumpReader) -> None:
        def closed(_value: None, _error: KvnodeError | None) -> None:
            self._open_readers -= 1

        if not reader.is_released:
            reader.is_released = True
            self._node.worker.submit(reader.close, closed)

    def hold_index(self, now: float) -> Index | None:
        """Return the index after which the receivers of snapshots still need the log, if any (RC-39)."""
        node = self._node
        commit_index = node.raft.log.commit_index
        self._holds = {
            follower: (max(index, node.raft.match_index(follower)), at)
            for follower, (index, at) in self._holds.items()
            if node.is_leader
            and now - at <= node.settings.snapshot_hold_s
            and node.raft.match_index(follower) < commit_index
        }
        return min((index for index, _ in self._holds.values()), default=None)

    def serve_request(self, sender: Hello, awaited: Awaited, done: Done[None]) -> None:
        """Handle the request of a follower that has discarded its state, and so cannot use entries."""
        node = self._node
        if awaited.term == node.raft.term:
            node.raft.require_snapshot(sender.node_id, LogId(awaited.last_index, awaited.last_term))
            node.wake()
        done(None, None)

    def start(self, message: InstallSnapshot) -> None:
        """Send the current store to the follower that the Raft core named, or postpone that."""
        node, follower, term = self._node, message.to, message.term
        now = node.scheduler.time()
        wait_s = self._not_before.get(follower, now) - now
        is_busy = self._rank(follower) in map(self._rank, self._streams)
        if is_busy or not self._node.life.may_apply or self._must_give_way(follower) or wait_s > 0:
            # The core does not request another snapshot until this one is reported as failed.
            pause = max(node.settings.snapshot_pause_s, wait_s)
            node.scheduler.call_later(pause, self._report_postponed, follower, term)
            return
        self._streams[follower] = None
        self._offer(follower, term, now + _RECONNECT_S)

    def _offer(self, follower: NodeId, term: Term, retry_until: float) -> None:
        """Announce the snapshot's size, waiting for the connection to a follower that is alive.

        An entry that the follower rejects breaks that connection, and a reported failure would resend it.
        """
        node = self._node
        if obstacle := self._obstacle(term):
            self._stream(follower, term, obstacle)
            return

        def on_response(_response: object, error: KvnodeError | None) -> None:
            is_broken = isinstance(error, PeerUnreachable) and follower in node.raft.reachable()
            if is_broken and node.scheduler.time() < retry_until:
                pause_s = node.settings.tick_s
                node.scheduler.call_later(pause_s, self._offer, follower, term, retry_until)
            else:
                self._stream(follower, term, error)

        offer = Offer(term, *self._position(), node.store.engine.size_bytes())
        node.peers.call(follower, OFFER_SNAPSHOT, offer, _OFFER_TIMEOUT_S, on_response)

    def _position(self) -> LogId:
        applied = Index(self._node.store.applied_index)
        term = self._node.raft.log.term_at(applied)
        assert term is not None, "the store is inside the log"
        return LogId(applied, term)

    def _obstacle(self, term: Term) -> KvnodeError | None:
        """Return why a stream of ``term`` must end, or None if it can continue."""
        node = self._node
        if node.stopped or not node.is_leader or node.raft.term != term:
            # The stream is useless now, and it would block the next leader's.
            return PeerUnreachable("this node is no longer the leader", took_effect="no")
        return _replaced() if not self._node.life.may_apply else None

    def _stream(self, follower: NodeId, term: Term, error: KvnodeError | None) -> None:
        node = self._node
        if error := error or self._obstacle(term):
            self._finish(follower, Index(node.store.applied_index), error)
            return
        last, engine = self._position(), node.store.engine
        meta = SnapshotMeta(last, node.raft.log.membership_at(last.index))
        reader = self._streams[follower] = _DumpReader(node.store.dump(self._track), node.volume)
        self._open_readers += 1
        self._holds[follower] = (last.index, node.scheduler.time())
        node.trace("snapshot_sending", {"term": term, "index": last.index, "to": follower})

        def next_chunk(done: Done[bytes]) -> None:
            if self._is_outranked(follower):
                node.scheduler.call_later(_OUTRANKED_PAUSE_S, read_chunk, done)
            else:
                read_chunk(done)

        def read_chunk(done: Done[bytes]) -> None:
            # After a restore, the dump would keep the old engine's files from being deleted.
            obstacle = self._obstacle(term) if node.store.engine is engine else _replaced()
            if reader.is_released:
                obstacle = DiskNearlyFull("the leader must reclaim disk space first")
            if obstacle:
                node.scheduler.call_soon(done, None, obstacle)
                return
            self._holds[follower] = (last.index, node.scheduler.time())
            node.worker.submit(reader.read, done)

        def ended(error: KvnodeError | None) -> None:
            self._release(reader)
            if isinstance(error, MustStop):
                node.fail(error)  # the local store could not be read
            self._finish(follower, last.index, error, has_sent=reader.has_begun)

        node.transport.send_snapshot(follower, term, meta, next_chunk, ended)

    def _finish(
        self, follower: NodeId, index: Index, error: KvnodeError | None, *, has_sent: bool = False
    ) -> None:
        node = self._node
        del self._streams[follower]
        if node.stopped:
            return
        now, is_member = node.scheduler.time(), node.raft.membership.member
        self._not_before = {n: at for n, at in self._not_before.items() if at > now}
        self._pause_factors = {n: f for n, f in self._pause_factors.items() if is_member(n)}
        if error is None:
            self._pause_factors.pop(follower, None)
        else:
            factor = 1
            if has_sent:
                factor = self._pause_factors.get(follower, 1)
                self._pause_factors[follower] = min(2 * factor, _PAUSE_FACTOR_MAX)
            self._not_before[follower] = now + factor * node.settings.snapshot_pause_s
            self._holds.pop(follower, None)
        fields = {"term": node.raft.term, "index": index, "to": follower, "error": str(error or "")}
        node.trace("snapshot_sent" if error is None else "snapshot_send_failed", fields)
        self._report(follower, index if error is None else None)

    def _report_postponed(self, follower: NodeId, term: Term) -> None:
        node = self._node
        if not node.stopped and node.raft.term == term and follower not in self._streams:
            self._report(follower, None)

    def _report(self, follower: NodeId, reached: Index | None) -> None:
        """Report the end of a stream to the core: the follower's new index, or None after a failure."""
        self._node.raft.report_snapshot(follower, reached)
        self._node.wake()


def _replaced() -> PeerUnreachable:
    return PeerUnreachable("the state was replaced meanwhile", took_effect="no")


class _DumpReader:
    """Reads a dump on the worker thread. The dump retains replaced files, which must not fill the volume."""

    def __init__(self, dump: Dump, volume: Volume) -> None:
        self._dump = dump
        self._volume = volume
        self._free_at_start = 0
        self.has_begun = self.is_released = False
        self.close = dump.close

    def read(self) -> bytes:
        """Return the next chunk, or an empty one at the end."""
        free = self._volume.free_bytes()
        if not self.has_begun:
            self.has_begun = True
            self._free_at_start = free
        if not self._volume.policy.may_send_snapshot(free, self._free_at_start):
            raise DiskNearlyFull("the leader's volume filled up while it was sending the snapshot")
        return next(self._dump, b"")
