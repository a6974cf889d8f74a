"""Makes space for a snapshot that the leader offers, if necessary by discarding the old state (RC-79).

Discarding weakens no vote and no acknowledgement. The log, the term and the vote stay. Only a node whose log
lacks a committed entry discards its state, and it accepts no entries until it has installed a snapshot. It
therefore cannot win an election, and the majority that holds the latest committed entry has its state.

A full node drops all entries, including the deletes that would free it, so the leader never learns that it
needs a snapshot. It therefore requests offers, and declines them until the cluster's data fits again.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog, DiskNearlyFull, KvnodeError, Overloaded
from kvnode.server.core.features import Feature
from kvnode.server.core.raft.types import Index, LogId, NodeId, SnapshotMeta, Term
from kvnode.server.core.store.engine import Engine, EngineFactory
from kvnode.server.replication.ports import Done, Hello, SnapshotStore
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.incoming_snapshot import switch_to_empty
from kvnode.server.replication.replica.state.restoring import Restorer

_REQUEST_TIMEOUT_S: Final = 1.0
FULL_PATIENCE_S: Final = 5.0
"""A full node requests an offer at this interval. After a briefer shortage, it catches up from the log."""


class Offer(NamedTuple):
    """The leader's term, and the position and size of its snapshot."""

    term: int
    last_index: Index
    last_term: Term
    size: int


OFFER_SNAPSHOT: Final = PeerMethod("offer_snapshot", Audience.MEMBERS, Offer, None)


class Awaited(NamedTuple):
    """The requester's term, and the position that the snapshot must reach."""

    term: int
    last_index: Index
    last_term: Term


REQUEST_SNAPSHOT: Final = PeerMethod("request_snapshot", Audience.MEMBERS, Awaited, None)


class SnapshotSpace:
    """Responds to offers, and requests a snapshot for as long as this node has no state or no space."""

    def __init__(
        self,
        node: NodeContext,
        applier: Applier,
        restorer: Restorer,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        awaited: SnapshotMeta | None,
        mark_level: Callable[[int], None],
    ) -> None:
        """``mark_level`` queues a worker job after which older versions reject the data directory."""
        self._node = node
        self._applier = applier
        self._restorer = restorer
        self._engines = engines
        self._snapshots = snapshots
        self._mark_level = mark_level
        self.awaited = awaited
        """The snapshot for which the state was discarded. No earlier one is accepted."""
        self.offered_term = 0
        """The term of the latest accepted offer."""
        self._has_run_out = False
        """Whether the last stream did not fit, although its offer did."""
        self._shortage = ("", Index(0))
        """Why the latest offer did not fit, and its index."""
        self._is_paused = False
        self._request_at = node.scheduler.time() + FULL_PATIENCE_S
        node.serve(OFFER_SNAPSHOT, self.serve_offer)

    @property
    def shortage(self) -> str:
        """Why the snapshot that this node needs does not fit; otherwise empty."""
        message, index = self._shortage
        return message if self._node.store.applied_index < index else ""

    def ran_out(self) -> None:
        """Record that a stream did not fit, so that the next offer discards the state."""
        self._has_run_out = True

    def note_pause(self, is_paused: bool) -> None:
        """Record whether the node has paused, so that it declines a snapshot that would not end the pause."""
        self._is_paused = is_paused

    def satisfied(self) -> None:
        """Record that the core has accepted a snapshot."""
        self.awaited, self._has_run_out = None, False

    def is_useful(self, last: LogId) -> bool:
        """Return whether a snapshot that ends at ``last`` is recent enough."""
        if self.awaited is not None and last.index < self.awaited.last.index:
            return False
        return last.index > self._node.raft.log.commit_index

    def serve_offer(self, _sender: Hello, offer: Offer, done: Done[None]) -> None:
        """Respond once there is space for the snapshot."""
        node = self._node
        term, last, size = offer.term, LogId(offer.last_index, offer.last_term), offer.size
        if term != node.raft.term or not self.is_useful(last) or not node.life.may_load:
            done(None, Overloaded("not accepting a snapshot now"))
            return
        node.life.handle(Trigger.BEGIN_LOAD)
        self._mark_level(Feature.SNAPSHOT_OFFERS.level)
        self._restorer.discard()
        decide = partial(self._decide, last, size, partial(self._respond, term, done))
        node.worker.submit(node.volume.free_bytes, decide)

    def _respond(self, term: int, done: Done[None], error: KvnodeError | None) -> None:
        self._node.life.handle(Trigger.END_LOAD)
        self._node.wake()
        if error is None:
            self.offered_term, self._shortage = term, ("", Index(0))
        done(None, None if error is None else DiskNearlyFull(str(error)))

    def _decide(
        self,
        last: LogId,
        size: int,
        respond: Callable[[KvnodeError | None], None],
        free: int | None,
        error: KvnodeError | None,
    ) -> None:
        node, policy = self._node, self._node.volume.policy
        if node.stopped:
            return
        if free is None:
            respond(error)
            return
        can_discard = self._may_discard(last) and policy.may_discard_state(free)
        discardable = node.store.engine.size_bytes() if can_discard else 0
        demand = policy.snapshot_demand(free, size, discardable, is_paused=self._is_paused)
        if not demand.fits:
            message = (
                f"the leader's data needs {demand.needed >> 10} KiB, but {node.transport.hello.name} "
                f"has space for {demand.available >> 10} KiB; enlarge its volume or delete other files on it"
            )
            self._shortage = (message, last.index)
            respond(DiskNearlyFull(message))
        elif can_discard and (self._has_run_out or not policy.may_keep_state(free, size)):
            node.trace("state_discarded", {"index": last.index, "bytes": size, "free_bytes": free})
            self._discard_state(SnapshotMeta(last, node.raft.membership), respond)
        else:
            respond(None)

    def _may_discard(self, committed: LogId) -> bool:
        node = self._node
        lacks_entry = self.is_useful(committed) and not node.raft.log.matches(committed)
        return lacks_entry and node.store.applied_index > 0

    def _discard_state(
        self, meta: SnapshotMeta, respond: Callable[[KvnodeError | None], None]
    ) -> None:
        node = self._node
        self.awaited = meta
        node.life.handle(Trigger.DISCARD)
        node.store.mark_discarded()
        self._applier.abandon()

        def switched(empty: Engine | None, error: KvnodeError | None) -> None:
            if empty is None:
                node.fail_job(error, "the state could not be discarded")
            elif not node.stopped:
                old = node.store.discard(empty)
                node.worker.submit(old.close, lambda _value, error: respond(error))

        node.worker.submit(partial(switch_to_empty, self._engines, self._snapshots, meta), switched)

    def request_snapshot(self) -> None:
        """Request a snapshot if this node cannot use entries, because a leader may keep sending those."""
        node, leader = self._node, self._node.raft.leader_id
        now = node.scheduler.time()
        if not node.is_volume_full:
            self._request_at = now + FULL_PATIENCE_S
        if leader is None or node.life.is_loading:
            return
        if self.awaited is not None and node.is_leader:
            lost = f"this node was elected without entry {self.awaited.last}: other voters have lost data"
            node.fail(CorruptLog(lost))
        elif self.awaited is not None:
            self._request(leader, self.awaited.last)
        elif now >= self._request_at and not node.is_leader:
            self._request_at = now + FULL_PATIENCE_S
            # The leader commits the entry that a request names. No entry has term 0, so this request
            # commits nothing, and yields an offer only if the leader has applied that index.
            self._request(leader, LogId(Index(node.raft.log.commit_index + 1), Term(0)))

    def _request(self, leader: NodeId, last: LogId) -> None:
        payload = Awaited(self._node.raft.term, last.index, last.term)
        self._node.peers.call(
            leader, REQUEST_SNAPSHOT, payload, _REQUEST_TIMEOUT_S, lambda _value, _error: None
        )
