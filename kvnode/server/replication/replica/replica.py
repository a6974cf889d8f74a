"""Assembles a node from its subsystems, connects their events, and runs their periodic work.

A ``Replica`` holds a ``NodeContext`` (the shared context) and the ``subsystems``. No component knows the
``Replica``: each one receives the node and its collaborators as constructor arguments.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.errors import MustStop
from kvnode.server.core.catalog.check_changes import CheckChanges
from kvnode.server.core.catalog.removals import RecentRemovals
from kvnode.server.core.raft import RawNode
from kvnode.server.core.store.admin_log import AdminChange
from kvnode.server.core.store.changes import (
    CheckChange,
    Deregistered,
    EventFired,
    IndexChange,
    KeyChange,
    LockEnded,
    ServiceEvicted,
    SessionChange,
    StagingChange,
    StatusChange,
    TtlChange,
)
from kvnode.server.core.store.commands.admin_changes import RecordChange
from kvnode.server.core.store.encoding.catalog import Check
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.engine import EngineFactory
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import (
    Done,
    IdentityStore,
    Journal,
    Recovered,
    ScaleSource,
    Scheduler,
    SnapshotStore,
    Transport,
    Worker,
)
from kvnode.server.replication.replica import node_query
from kvnode.server.replication.replica.application_log import ApplicationLog
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.clocks.sessions import SessionManager
from kvnode.server.replication.replica.clocks.timekeeper import Timekeeper
from kvnode.server.replication.replica.events import NodeEvents
from kvnode.server.replication.replica.facade import Status
from kvnode.server.replication.replica.locks.turns import LockTurns
from kvnode.server.replication.replica.member_query import MemberQuery
from kvnode.server.replication.replica.member_reports import (
    DENIALS,
    SETTINGS,
    USAGE,
    NodeDenials,
    NodeUsage,
)
from kvnode.server.replication.replica.membership.operation.addresses import (
    AddressBook,
    current_address,
)
from kvnode.server.replication.replica.membership.operation.parameters import (
    autopilot_configuration,
)
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.node_inputs import NodeEnvironment
from kvnode.server.replication.replica.peer_client import PeerClient
from kvnode.server.replication.replica.settings import ReplicaSettings
from kvnode.server.replication.replica.state.recovery import recover
from kvnode.server.replication.replica.status import describe
from kvnode.server.replication.replica.subsystems.consensus import SWEEP_TICKS, Consensus
from kvnode.server.replication.replica.subsystems.dispatch import Dispatch
from kvnode.server.replication.replica.subsystems.foundation import Foundation
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.replica.subsystems.requests import Requests
from kvnode.server.replication.replica.subsystems.storage import Storage
from kvnode.server.replication.replica.subsystems.timers import Timers
from kvnode.server.replication.replica.subsystems.watchers import Watchers
from kvnode.server.replication.space.policy import SpaceState
from kvnode.server.replication.space.volume import Volume


class Replica:
    """One node of the cluster. Implements ``ReplicaFacade``."""

    def __init__(
        self,
        *,
        settings: ReplicaSettings,
        identity: IdentityStore,
        recovered: Recovered,
        journal: Journal,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        worker: Worker,
        flusher: Worker,
        volume: Volume,
        transport: Transport,
        scheduler: Scheduler,
        rng: random.Random,
        discover: Callable[[Done[list[str]]], None],
        tried: Callable[[str, str], None] = lambda _address, _problem: None,
        scale: ScaleSource | None = None,
        lease_clock: Callable[[], float] | None = None,
        wall_clock: Callable[[], float] | None = None,
        on_fatal: Callable[[MustStop], None],
        trace: Callable[[str, dict[str, Any]], None],
    ) -> None:
        """Restore the node from disk. This replays no entries, but is slow if it loads a snapshot.

        ``lease_clock`` defaults to the scheduler's clock; see ``LeaderLease`` for a better choice.
        ``wall_clock`` has the same default, and returns the machine's Unix time.

        Raises:
            MustStop: The data on disk is inconsistent.
        """
        self.identity = identity
        self.transport = transport
        self.scheduler = scheduler
        recovery = recover(recovered, journal, engines, snapshots)
        environment = NodeEnvironment(
            identity, journal, worker, volume, transport, scheduler, rng, on_fatal, trace
        )
        book = AddressBook()
        peers = PeerClient(transport, scheduler, book.hello_of)
        node = self.node = NodeContext(settings, environment, recovery, peers)
        watchers = self.watchers = Watchers(node)
        foundation = Foundation(node, watchers, book, engines, wall_clock or scheduler.time)
        self.wall_clock = foundation.wall_clock
        requests = self.requests = Requests(node, foundation, lease_clock or scheduler.time)
        members = self.members = Members(
            node, foundation, requests, discover=discover, tried=tried, scale=scale
        )
        clock, propose_here = LeaderClock(node), partial(requests.intake.write, local_only=True)
        timekeeper = self.timekeeper = Timekeeper(node, clock, self.wall_clock, propose_here)
        self.cluster_time = timekeeper.time
        storage = self.storage = Storage(
            node,
            watchers,
            foundation,
            requests,
            members,
            engines=engines,
            snapshots=snapshots,
            flusher=flusher,
            awaited=recovery.awaited,
            time=timekeeper.time,
        )
        # The dispatcher needs the sessions' lock-delays, and the other timers need the dispatcher.
        sessions = SessionManager(node, clock, propose_here)
        self.lock_turns = LockTurns(node, watchers.keys, sessions.delays.is_running)
        sessions.delays.consult(self.lock_turns.queues.proposing)
        dispatch = self.dispatch = Dispatch(
            node, foundation, requests, members, storage, sessions.delays
        )
        timers = self.timers = Timers(
            node,
            watchers,
            requests,
            members,
            clock,
            timekeeper,
            sessions,
            dispatch.dispatcher.propose_now,
        )
        self.application_log = ApplicationLog(node, sessions.expiring.get)
        self.member_settings = MemberQuery(node, SETTINGS, "{}")
        self.member_denials = MemberQuery(node, DENIALS, NodeDenials())
        self.member_usage = MemberQuery(node, USAGE, NodeUsage())
        self.consensus = Consensus(node, watchers, requests, members, storage, timers, dispatch)
        self.long_reads = foundation.long_reads
        self.removals = RecentRemovals(node.transport.hello.name, scheduler.time)
        self.check_changes = CheckChanges(node.store.data_index)
        node.request_queues = [requests.pending, timers.renewals, timers.heartbeats]
        self._subscribe(node.events)
        self._connect(node)
        self._bind_facade(node)
        self._ticks = 0

    def _subscribe(self, events: NodeEvents) -> None:
        """Name the listeners of each event, in the order in which they run."""
        events.cycle_due = [self.consensus.driver.run_cycle]
        events.leader_changed = [
            self.application_log.leader_changed,
            self.requests.leader_changed,
            self.dispatch.leader_changed,
            self.members.leader_changed,
            self.lock_turns.reset,
        ]
        events.membership_changed = [self.members.membership_changed]
        events.snapshot_received = [self.consensus.driver.step_snapshot]
        # All work on the old state ends before the receiver begins to load the new one (RC-38).
        events.snapshot_accepted = [
            self.storage.abandon_work,
            self.requests.skip_to,
            self.members.skip_to,
            self.storage.receiver.accepted,
            self.members.snapshot_accepted,
        ]
        events.check_update_appended = [self.timers.unapplied_checks.appended]
        events.member_removal_appended = [self._record_change]
        events.applying_membership = [self.timers.sessions.members_changed]
        events.applied = [self._applied]
        events.service_ended = [
            self.requests.pending.fail_all,
            self.timers.renewals.fail_all,
            self.timers.heartbeats.write_all,
            self.members.commits.fail_all,
            self.lock_turns.reset,
            self.application_log.end_period,
        ]

    def _connect(self, node: NodeContext) -> None:
        """Subscribe to the changes of the store and to the events of the transport."""
        watchers = self.watchers
        timers = self.timers
        node.store.listeners.update({
            KeyChange: watchers.keys.changed,
            TtlChange: timers.key_timers.changed,
            SessionChange: self._session_changed,
            EventFired: lambda index: watchers.events.changed(index, b"", True),
            IndexChange: watchers.catalog_changed,
            CheckChange: self._check_changed,
            Deregistered: self.removals.deregistered,
            StatusChange: self._status_changed,
            ServiceEvicted: self.application_log.service_evicted,
            LockEnded: self.application_log.lock_ended,
            StagingChange: self.storage.restorer.staging_changed,
        })  # fmt: skip
        node.transport.attach(self.consensus.listener)

    def _bind_facade(self, node: NodeContext) -> None:
        """Bind ``ReplicaFacade`` directly to the components, which saves a call per request."""
        watchers = self.watchers
        intake = self.requests.intake
        members = self.members
        self.watches = watchers.keys
        self.change_signal = watchers.changes
        self.isolation = watchers.isolation
        self.session_watches = watchers.sessions
        self.catalog_watches = watchers.catalog
        self.event_watches = watchers.events
        self.query_watches = watchers.queries
        self.write = self.timers.heartbeats.write
        self.write_internal = intake.write
        self.read = intake.read
        self.read_now = intake.read_now
        self.is_in_sync = intake.is_in_sync
        self.probing = self.timers.probing
        self.renew_session = self.timers.renewals.renew
        self.await_restore_prepared = self.storage.restore_readiness.await_members
        self.query_nodes = partial(node_query.query, node, members.book, intake.read)
        self.query_values = partial(node_query.query_values, node, intake.read, self.query_nodes)
        self.autopilot_configuration = partial(autopilot_configuration, node)
        self.health = members.autopilot.query
        self.transfer_leadership = members.leadership.transfer
        self.remove_member = members.manager.remove
        self.force_leave = members.manager.force_leave
        self.join = members.manual_joins.join
        self.leave = members.leave
        self.request_upgrade_status = members.upgrade.query
        self.finalize_upgrade = members.upgrade.finalize
        self.stop = members.shutdown.begin
        self.conditions = node.conditions
        self.halt = node.halt
        self.wake = node.wake
        self.fail = node.fail

    # -- startup and periodic work ------------------------------------------------------------------

    def start(self) -> None:
        """Start ticking, connect to peers, and bootstrap or join a cluster if necessary."""
        self.storage.start()
        self.members.start()
        self.consensus.start()
        self.node.scheduler.call_later(self.node.settings.tick_s, self._tick)
        self.node.wake()

    def _tick(self) -> None:
        node = self.node
        if node.stopped:
            return
        node.scheduler.call_later(node.settings.tick_s, self._tick)
        self._ticks += 1
        try:
            self._run_jobs(node.scheduler.time())
        except MustStop as error:
            node.fail(error)
        if node.has_requests() or self._ticks % SWEEP_TICKS == 0:
            node.wake()  # requeued requests wait for this cycle
        else:
            self.consensus.driver.wake_if_needed()

    def _run_jobs(self, now: float) -> None:
        self.consensus.tick(now)
        self.dispatch.tick()
        self.timers.tick()  # after the dispatch, so that a queued update precedes its check's expiry
        self.members.tick(now)
        self.requests.tick()
        self.storage.tick()
        if self._ticks % SWEEP_TICKS == 0:
            self.requests.sweep(now)
            self.timers.sweep(now)
            self.storage.sweep()
            self.dispatch.sweep(now)
            self.consensus.sweep(now)
            self.members.sweep(now, may_step_down=self.storage.may_step_down)
        if self._ticks % (4 * SWEEP_TICKS) == 0 and self.node.cluster_id:
            self.storage.maintain(now)
            self.timers.maintain()
            self.application_log.maintain(now)
            self.lock_turns.queues.sweep()
            self.members.maintain(now)
            self.wall_clock.run(now)

    # -- events that involve several subsystems -----------------------------------------------------

    def _record_change(self, change: AdminChange) -> None:
        self.dispatch.dispatcher.propose_now(RecordChange(change), lambda _result, _error: None)

    def _session_changed(self, index: int, session_id: str, session: Session | None) -> None:
        self.watchers.session_changed(index, session_id, session)
        self.timers.sessions.changed(index, session_id, session)
        if not session_id:
            self.lock_turns.reset()
        elif session is None:
            self.lock_turns.queues.session_ended(session_id)

    def _check_changed(self, check: Check | None) -> None:
        self.timers.check_timers.changed(check)
        if check is None:
            self.check_changes.missed(self.store.data_index)
        elif not check.status:
            self.check_changes.add(self.store.data_index, check, is_status=False)

    def _status_changed(
        self, index: int, check: Check, previous: str, is_registration: bool
    ) -> None:
        self.application_log.status_changed(index, check, previous, is_registration)
        self.check_changes.add(index, check, is_status=True)

    def _applied(self, membership_changed: bool) -> None:
        self.watchers.wake()
        if membership_changed:
            self.members.peers.refresh()
            self.timers.registrar.members_changed()
        self.members.commits.sweep(self.node.scheduler.time())

    # -- the node's state, for the agent, the HTTP API and the simulator ---------------------------

    @property
    def store(self) -> Store:
        """The replicated state machine."""
        return self.node.store

    @store.setter
    def store(self, store: Store) -> None:
        self.node.store = store

    @property
    def raft(self) -> RawNode:
        """The Raft core."""
        return self.node.raft

    @property
    def settings(self) -> ReplicaSettings:
        """The node's settings."""
        return self.node.settings

    @property
    def cluster_id(self) -> str:
        """The cluster ID; empty until the node belongs to a cluster."""
        return self.node.cluster_id

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""
        return self.node.is_leader

    @property
    def state(self) -> str:
        """The lifecycle state; see ``Status.state``."""
        return self.node.life.name

    @property
    def reason(self) -> str:
        """Why the node is stopping, was removed or has failed; otherwise empty."""
        return self.node.life.reason

    @property
    def is_new(self) -> bool:
        """Whether the node has never caught up; see ``first_catch_up``."""
        return self.requests.first_catch_up.is_pending

    @property
    def should_shed_clients(self) -> bool:
        """Whether the node is unfit, and another one may serve its clients better."""
        return self.is_new or self.consensus.fitness.should_shed_clients

    def is_applying(self) -> bool:
        """Return whether committed entries, or a restore, remain to be applied in later iterations."""
        return self.storage.applier.is_busy

    @property
    def stopped(self) -> bool:
        """Whether the node has stopped processing input."""
        return self.node.stopped

    @property
    def space_state(self) -> SpaceState:
        """The writes that this node has space for (RC-70)."""
        return self.node.space_state

    @property
    def is_volume_full(self) -> bool:
        """Whether the volume is too full for any log entry (RC-70)."""
        return self.node.is_volume_full

    @property
    def reserve_bytes(self) -> int:
        """The disk space that must stay free (RC-70)."""
        return self.node.volume.thresholds.reserve

    def watch_members(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` whenever the leader, the membership or a peer's ``Hello`` may have changed."""
        events = self.node.events
        events.peer_changed.append(listener)
        events.membership_changed.append(listener)
        events.leader_changed.append(lambda _leader: listener())
        events.snapshot_accepted.append(lambda _snapshot: listener())

    def leader_address(self) -> str:
        """Return the leader's peer address, or an empty string if no leader is known."""
        raft = self.node.raft
        leader = None if raft.leader_id is None else raft.membership.member(raft.leader_id)
        return "" if leader is None else current_address(self.node, self.members.book, leader)

    @property
    def history_conflict(self) -> str:
        """A message for the operator while this node knows of a second history; otherwise empty."""
        return (
            self.members.cluster_search.problem
            or self.storage.forks.problem
            or self.storage.digest_checker.alarm
        )

    def status(self) -> Status:
        """Return this node's current status."""
        return describe(
            self.node,
            self.members.book,
            self.requests.contact,
            self.members.lag,
            copying=self.storage.receiver.progress,
        )
