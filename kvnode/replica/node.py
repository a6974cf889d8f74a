"""What the parts of one node share: who it is, its Raft core and store, disk, clock and network.

A part takes a ``Node`` and, by its constructor, the few other parts that it needs. It asks for a turn with
``wake`` and ends the node with ``fail``; what a turn does is the business of ``replica`` alone.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvnode.errors import DiskFailed, InvariantBroken, KvnodeError, MustStop
from kvnode.ports import IdentityStore, Journal, LogBase, Scheduler, Transport, Worker
from kvnode.raft import RaftConfig, RawNode
from kvnode.raft.types import Entry, HardState, Index, Member, NodeId, Role
from kvnode.replica.settings import ReplicaSettings
from kvnode.scheduling.budget import Share
from kvnode.scheduling.steps import TURN_S, Job, Steps, take_share
from kvnode.store.store import Store

_LEADER: Final = Role.LEADER
"""Asked for at each request and each turn: spares compiled code two look-ups."""


class Node:
    """The context that ``Replica`` passes to each of its components."""

    # ``Replica`` sets these three callbacks once it has built the components that implement them.
    run_cycle: Callable[[], None]
    """Runs one driver cycle. Components request one with ``wake``."""
    close_requests: Callable[[bool], bool]
    """Starts (True) or stops (False) rejecting new requests. Returns whether any request is pending."""
    fail_requests: Callable[[], None]
    """Fails all pending requests because the node is stopping."""

    def __init__(
        self,
        *,
        settings: ReplicaSettings,
        identity: IdentityStore,
        store: Store,
        hard_state: HardState,
        base: LogBase,
        entries: Sequence[Entry],
        journal: Journal,
        worker: Worker,
        transport: Transport,
        scheduler: Scheduler,
        rng: random.Random,
        on_fatal: Callable[[MustStop], None],
        trace: Callable[[str, dict[str, Any]], None],
    ) -> None:
        """``on_fatal`` is told, once, why the node cannot go on."""
        self.settings = settings
        self.identity = identity
        self.journal = journal
        self.worker = worker
        self.transport = transport
        self.scheduler = scheduler
        self.rng = rng
        self.trace = trace
        self._on_fatal = on_fatal
        self.store = store
        self.raft: RawNode = self.make_raft(hard_state, base, entries, Index(store.applied_index))
        """Replaced when this node bootstraps a cluster, so components must not cache it."""
        self.state, self.reason = "starting", ""
        self.stopped = False
        self.write_refusal = ""
        """Why writes that add data are refused (RC-70); empty: they are taken. Set by the agent."""
        self.is_volume_full = False
        """Whether there is no room for entries of any kind (RC-70). Set by the agent."""
        self.is_cycle_due = False
        self._share = Share(TURN_S, scheduler)

    def make_raft(
        self, hard_state: HardState, base: LogBase, entries: Sequence[Entry], applied: Index
    ) -> RawNode:
        """Create a Raft core from durable state."""
        settings = self.settings
        config = RaftConfig(
            node_id=self.identity.record.node_id,
            election_ticks=settings.election_ticks,
            heartbeat_ticks=settings.heartbeat_ticks,
            read_replica_ticks=settings.read_replica_ticks,
            uncommitted_bytes_max=settings.uncommitted_bytes_max,
            tick_ms=settings.tick_ms,
            promise_ms=self.identity.record.promise_ms,
        )
        return RawNode(
            config,
            hard_state=hard_state,
            base=base.last,
            membership=base.membership,
            entries=entries,
            applied_index=applied,
            random=self.rng,
            tracer=self.trace,
        )

    def wake(self) -> None:
        """Make sure that a turn comes."""
        if not self.is_cycle_due and not self.stopped:
            self.is_cycle_due = True
            self.scheduler.call_soon(self.run_cycle)

    def work_on(self, work: Steps[Any]) -> Job | None:
        """Take this turn's share of work on the store, see ``steps.take_share``."""
        return take_share(work, self.settings.apply_steps_max, self._share.has_time)

    def fail(self, error: MustStop) -> None:
        """This node cannot go on safely: say nothing more, and tell the agent (RC-8, RC-75)."""
        if self.stopped:
            return
        self.stopped = True
        if self.state != "removed":
            self.state, self.reason = "failed", str(error)
        self._on_fatal(error)

    def fail_disk(self, error: KvnodeError) -> None:
        """Something durable failed."""
        self.fail(error if isinstance(error, MustStop) else DiskFailed(str(error)))

    def if_durable(self, then: Callable[[], None]) -> Callable[[KvnodeError | None], None]:
        """Return the completion of a write: it calls ``then``, or ends the node if the write failed."""

        def done(error: KvnodeError | None) -> None:
            if error is None:
                then()
            else:
                self.fail_disk(error)

        return done

    def fail_job(self, error: KvnodeError | None, what: str) -> None:
        """Something failed that this node can neither skip nor try again; ``what`` says what."""
        self.fail(error if isinstance(error, MustStop) else InvariantBroken(f"{what}: {error}"))

    def journal_done(self, error: KvnodeError | None) -> None:
        """Completion of a journal call that nothing waits for."""
        if error is not None:
            self.fail_disk(error)

    @property
    def cluster_id(self) -> str:
        """Empty before the node belongs to a cluster."""
        return self.identity.record.cluster_id

    @property
    def is_empty(self) -> bool:
        """Whether this node holds no log and belongs to no cluster."""
        return not self.cluster_id and self.raft.log.last_index == 0

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        return self.raft.role is _LEADER

    @property
    def patience_s(self) -> float:
        """How long a request that comes now may wait: for a leader, or for the answer of the one there is."""
        settings = self.settings
        if self.raft.leader_id is None:
            return settings.leader_wait_s
        return max(settings.leader_wait_s, settings.read_index_timeout_s)

    def own_member(self) -> Member:
        """This node as a member."""
        hello = self.transport.hello
        return Member(hello.node_id, hello.name, hello.address)

    def is_removed(self, node_id: NodeId) -> bool:
        """Whether a committed membership says that an incarnation may never come back (RC-47)."""
        # Only a committed removal counts: a node that hears of it sets its data aside for good, and an
        # uncommitted one may still be rolled back with the log (RC-42, RC-47).
        log = self.raft.log
        membership = log.membership_at(log.commit_index)
        return node_id in membership.removed and membership.member(node_id) is None
