"""Assembles a node from its components, and runs their periodic jobs.

A ``Replica`` holds a ``NodeContext`` (the shared context), the components, and a ``Driver`` (the Raft
loop). No component knows the ``Replica``: each one receives the node and its collaborators as constructor
arguments. Where two components need each other, the one that is built first receives a callback.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.errors import MustStop
from kvnode.ports import (
    Done,
    IdentityStore,
    Journal,
    LogBase,
    Recovered,
    ScaleSource,
    Scheduler,
    SnapshotStore,
    Transport,
    Worker,
)
from kvnode.raft import RawNode
from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import (
    ZERO,
    Entry,
    HardState,
    Index,
    Membership,
    SnapshotMeta,
)
from kvnode.replica import pods
from kvnode.replica.clocks.check_timers import CheckTimers
from kvnode.replica.clocks.key_timers import KeyTimers
from kvnode.replica.clocks.leader_clock import LeaderClock
from kvnode.replica.clocks.registrar import Registrar
from kvnode.replica.clocks.renewals import Renewals
from kvnode.replica.clocks.sessions import SessionManager
from kvnode.replica.clocks.wall_clock import WallClock
from kvnode.replica.driver import Driver
from kvnode.replica.facade import Status
from kvnode.replica.isolation import LEADERLESS_MS, Isolation
from kvnode.replica.last_contact import LeaderContact
from kvnode.replica.lease import LeaderLease
from kvnode.replica.lifecycle import Lifecycle
from kvnode.replica.listener import TransportListener
from kvnode.replica.membership.addresses import AddressBook, current_address
from kvnode.replica.membership.admission import Admission
from kvnode.replica.membership.autopilot import Autopilot
from kvnode.replica.membership.bootstrap import FIRST_TERM
from kvnode.replica.membership.commits import CommitWaiters
from kvnode.replica.membership.departure import Departure
from kvnode.replica.membership.formation import Formation
from kvnode.replica.membership.lag import LagMonitor
from kvnode.replica.membership.leadership import Leadership
from kvnode.replica.membership.leave import Leave
from kvnode.replica.membership.manager import MembershipManager
from kvnode.replica.membership.manual_joins import ManualJoins
from kvnode.replica.membership.outage import OutageReport
from kvnode.replica.membership.parameters import autopilot_configuration
from kvnode.replica.membership.peers import PeerFinder
from kvnode.replica.membership.quorum_check import QuorumCheck
from kvnode.replica.membership.removal import Removal
from kvnode.replica.membership.rivals import RivalSearch
from kvnode.replica.membership.rollback import RollbackDetector
from kvnode.replica.membership.scaling import Scaling
from kvnode.replica.membership.step_down import StepDownMonitor
from kvnode.replica.membership.supersession import Supersession
from kvnode.replica.membership.upgrade import Upgrade
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.dispatcher import Dispatcher
from kvnode.replica.requests.forwarding import WRITE, Forwarder, serve_writes
from kvnode.replica.requests.intake import Intake
from kvnode.replica.requests.large_deletions import LargeDeletions
from kvnode.replica.requests.pending import PendingRequests
from kvnode.replica.requests.precomputer import Precomputer
from kvnode.replica.requests.service import PeerService
from kvnode.replica.settings import ReplicaSettings
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.digest_check import DigestChecker
from kvnode.replica.state.disk_space import DiskSpace
from kvnode.replica.state.fork_check import ForkCheck
from kvnode.replica.state.history import HistoryTrimmer
from kvnode.replica.state.housekeeping import Housekeeper
from kvnode.replica.state.recovery import recover
from kvnode.replica.state.restore_readiness import RestoreReadiness
from kvnode.replica.state.restoring import Restorer
from kvnode.replica.state.scrubber import Scrubber
from kvnode.replica.state.snapshot_receiver import SnapshotReceiver
from kvnode.replica.state.snapshot_sender import SnapshotSender
from kvnode.replica.state.snapshot_space import SnapshotSpace
from kvnode.replica.status import describe
from kvnode.replica.watches import Watches
from kvnode.scheduling.budget import WorkQueue
from kvnode.space.volume import Volume
from kvnode.store.changes import (
    CheckChange,
    EventFired,
    IndexChange,
    KeyChange,
    SessionChange,
    StagingChange,
    TtlChange,
)
from kvnode.store.encoding.records import Session
from kvnode.store.engine import EngineFactory
from kvnode.store.store import Store

FIRST_CAMPAIGN_TICKS = 4
SWEEP_TICKS = 5
"""Deadlines are checked at this interval in ticks, so a timeout may be reported up to one interval late."""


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
        recovery = recover(recovered, journal, engines, snapshots)
        node = self.node = NodeContext(
            settings=settings,
            identity=identity,
            life=Lifecycle(recovery.data),
            store=recovery.store,
            hard_state=recovery.hard_state,
            base=recovery.base,
            entries=recovery.entries,
            journal=journal,
            worker=worker,
            volume=volume,
            transport=transport,
            scheduler=scheduler,
            rng=rng,
            on_fatal=on_fatal,
            trace=trace,
        )
        # Each step uses only the components of the steps before it.
        self._build_watches(node)
        self._build_state(node, engines, snapshots, recovery.awaited)
        self._build_intake(node, lease_clock or scheduler.time)
        self._build_discovery(node, discover, tried)
        self._build_membership(node, scale)
        self.rivals = RivalSearch(node, self.book, self.lag, self.supersession, discover)
        self._build_expiry(node)
        self.wall_clock = WallClock(node, wall_clock or scheduler.time, self.book.hello_of)
        self._build_disk_space(node)
        self._build_dispatch(node, self.wall_clock.time)
        self._build_health_checks(node)
        self._build_driver(node)
        self._connect_store(node)
        self._bind_facade(node)
        self._connect_transport(node)
        self._ticks = 0
        self._ticked_at = scheduler.time()

    # -- construction -------------------------------------------------------------------------------

    def _build_watches(self, node: NodeContext) -> None:
        limit, index = node.settings.watchers_max, node.store.data_index
        self.watches = Watches(limit, index)
        self.session_watches = Watches(limit, index)
        self.catalog_watches = Watches(limit, index)
        self.event_watches = Watches(limit, index)
        self.query_watches = Watches(limit, index)
        self.isolation = Isolation()

    def _build_state(
        self,
        node: NodeContext,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        awaited: SnapshotMeta | None,
    ) -> None:
        """Build the components that apply entries and snapshots to the store and complete requests."""
        settings = node.settings
        self.pending = PendingRequests(
            settings.waiting_requests_max,
            settings.waiting_bytes_max,
            long_bytes=settings.long_write_bytes,
        )
        self.pending.callback_failed = lambda error: node.trace(
            "completion_failed", {"error": repr(error)}
        )
        self.restorer = Restorer(node, engines)
        self.applier = Applier(
            node,
            self.pending,
            self.restorer,
            is_watched=self._is_watched,
            before_membership=lambda: self.sessions.members_changed(),
            applied=self._applied,
        )
        self.precomputer = Precomputer(
            node, lambda: self.applier.is_busy or not node.life.may_apply
        )
        self.digest_checker = DigestChecker(node)
        self.sender = SnapshotSender(node)
        self.snapshot_space = SnapshotSpace(
            node,
            self.applier,
            self.restorer,
            engines,
            snapshots,
            awaited,
            lambda at: self.upgrade.mark(at),
        )
        self.receiver = SnapshotReceiver(
            node,
            self.applier,
            self.restorer,
            self.snapshot_space,
            engines,
            snapshots,
            step=self.step_snapshot,
            loaded=self._wake_watchers,
        )

    def _build_intake(self, node: NodeContext, lease_clock: Callable[[], float]) -> None:
        """Build the entry point for requests, and the housekeeping jobs that write through it."""
        self.contact = LeaderContact(node.scheduler)
        self.lease = LeaderLease(node, lease_clock)
        self.intake = Intake(node, self.pending, self.contact, self.applier.apply_soon, self.lease)
        self.history = HistoryTrimmer(node, self.intake)
        self.housekeeper = Housekeeper(node, self.intake, self.applier, self.sender)

    def _build_discovery(
        self,
        node: NodeContext,
        discover: Callable[[Done[list[str]]], None],
        tried: Callable[[str, str], None],
    ) -> None:
        """Build the components that find peers and bootstrap or join a cluster."""
        self.book = AddressBook()
        self.peers = PeerFinder(node, self.book, discover)
        self.manual_joins = ManualJoins(node)
        self.formation = Formation(
            node,
            self.book,
            self.peers,
            self.manual_joins,
            discover=discover,
            tried=tried,
            write_first=self._bootstrap_cluster,
        )
        self.rollback = RollbackDetector(node)
        self.forks = ForkCheck(node)
        self.supersession = Supersession(node, self.book)
        self.outage = OutageReport(node, self.contact)

    def _build_membership(self, node: NodeContext, scale: ScaleSource | None) -> None:
        """Build the components that add, monitor, upgrade and remove members."""
        self.leadership = Leadership(node)
        self.step_down_monitor = StepDownMonitor(node, self.book, self.leadership)
        self.commits = CommitWaiters(node)
        self.membership_manager = MembershipManager(node, self.leadership, self.commits)
        self.scaling = Scaling(node, self.membership_manager, scale)
        self.autopilot = Autopilot(
            node, self.book, self.leadership, self.membership_manager, self.scaling
        )
        self.lag = LagMonitor(node, self.intake.read, self.sender.is_sending_to)
        self.removal = Removal(node, self.formation, self.lag, self.supersession)
        self.scrubber = Scrubber(node, self.autopilot.query)
        self.quorum_check = QuorumCheck(node, self.book, self.autopilot.query)
        self.departure = Departure(
            node,
            self.leadership,
            self.membership_manager,
            self.scaling,
            self.quorum_check,
            self.removal,
        )
        self.upgrade = Upgrade(node, self.book, self.leadership, self.intake.write)
        self.admission = Admission(
            node, self.book, self.leadership, self.membership_manager, self.upgrade
        )

    def _build_expiry(self, node: NodeContext) -> None:
        """Build the timers that expire sessions and keys."""
        self.leader_clock = LeaderClock(node)
        propose_here = partial(self.intake.write, local_only=True)
        self.sessions = SessionManager(node, self.leader_clock, propose_here)
        self.key_timers = KeyTimers(node.store, self.leader_clock, propose_here)
        self.renewals = Renewals(
            node,
            self.leader_clock,
            renew=self.sessions.timers.renew,
            confirm_leader=self.intake.confirm_leader,
        )

    def _build_disk_space(self, node: NodeContext) -> None:
        self.disk_space = DiskSpace(
            node,
            self.sender,
            self.snapshot_space,
            self.lag,
            wall_clock=self.wall_clock.local,
            has_passed=self.wall_clock.has_passed,
        )
        # Measure before ``start``, because peers may send entries as soon as the transport listens.
        self.disk_space.monitor.start()

    def _build_dispatch(self, node: NodeContext, wall_clock: Callable[[], float]) -> None:
        """Build the components that pass pending requests to the Raft core or to the leader."""
        self.deletions = LargeDeletions(node, self.pending, self.precomputer, self.book.hello_of)
        self.forwarder = Forwarder(
            node.settings,
            self.pending,
            node.transport,
            node.wake,
            self.upgrade.level_error,
            self.deletions.is_large,
            WorkQueue(0.0, node.scheduler).begin,
        )
        self.dispatcher = Dispatcher(
            node,
            self.pending,
            self.forwarder,
            self.deletions,
            check_level=self.upgrade.level_error,
            check_lock=self.sessions.delays.check,
            is_overloaded=self.housekeeper.is_overloaded,
            wall_clock=wall_clock,
            has_lease=self.lease.holds,
        )
        self.dispatcher.may_forward_to = self.forks.is_verified

    def _build_health_checks(self, node: NodeContext) -> None:
        """Build the timers that update the catalog, and attach all timers to the leader's clock."""
        propose_now = self.dispatcher.propose_now
        self.check_timers = CheckTimers(
            node.store,
            self.leader_clock,
            propose_now,
            lambda: self.watches.settled - node.store.meta.index_offset,
        )
        self.dispatcher.on_report = self.check_timers.appended
        self.registrar = Registrar(node, self.leader_clock, self.book, propose_now)
        self.leader_clock.drive(self.check_timers, self.registrar, self.sessions, self.key_timers)

    def _build_driver(self, node: NodeContext) -> None:
        self.driver = Driver(
            node,
            pending=self.pending,
            dispatcher=self.dispatcher,
            forwarder=self.forwarder,
            deletions=self.deletions,
            applier=self.applier,
            precomputer=self.precomputer,
            restorer=self.restorer,
            sender=self.sender,
            receiver=self.receiver,
            leader_clock=self.leader_clock,
            renewals=self.renewals,
            contact=self.contact,
            commits=self.commits,
            peers=self.peers,
            rollback=self.rollback,
        )
        node.run_cycle = self.driver.run_cycle
        node.has_requests = lambda: bool(self.pending.count or self.renewals.count)
        node.fail_requests = self._fail_requests

    def _connect_store(self, node: NodeContext) -> None:
        """Route each kind of store change to the component that tracks it."""
        node.store.listeners = {
            KeyChange: self.watches.changed,
            TtlChange: self.key_timers.changed,
            SessionChange: self._session_changed,
            EventFired: lambda index: self.event_watches.changed(index, b"", True),
            IndexChange: self._catalog_changed,
            CheckChange: self.check_timers.changed,
            StagingChange: self.restorer.staging_changed,
        }

    def _connect_transport(self, node: NodeContext) -> None:
        """Route the messages and requests of peers to the components that handle them."""
        transport = node.transport
        node.serve(WRITE, partial(serve_writes, self.intake, node.settings.command_bytes_max))
        pods.serve_peers(node, self.intake.read)
        self.service = PeerService(node)
        transport.handler = TransportListener(
            node,
            self.contact,
            self.service,
            self.receiver,
            self.removal,
            self.rollback,
            self.forks,
            on_stepped=self.driver.wake_if_needed,
            on_hello=(
                self.peers.on_hello,
                self.rollback.on_hello,
                self.forks.on_hello,
                self.upgrade.on_hello,
                self.formation.on_hello,
            ),
        )
        transport.is_removed = node.is_removed
        transport.is_rolled_back = self.rollback.is_rolled_back
        transport.is_witness = self.rollback.is_witness

    def _bind_facade(self, node: NodeContext) -> None:
        """Bind the ``ReplicaFacade`` methods directly to components, which saves a call per request."""
        self.autopilot_configuration = partial(autopilot_configuration, node)
        self.health, self.force_leave = self.autopilot.query, self.membership_manager.force_leave
        self.remove_member = self.membership_manager.remove
        self.transfer_leadership = self.leadership.transfer
        self.join = self.manual_joins.join
        self.write, self.write_internal = self.intake.write_for_client, self.intake.write
        self.read, self.read_now = self.intake.read, self.intake.read_now
        self.pods = partial(pods.query, node, self.book, self.read)
        self.pod_values = partial(pods.query_values, node, self.pods)
        self.await_restore_prepared = RestoreReadiness(
            node, self.intake, self.restorer, self.housekeeper, self.book.hello_of
        ).await_members
        self.stop = self.departure.begin
        self.renew_session = self.renewals.renew
        self.request_upgrade_status, self.finalize_upgrade = (
            self.upgrade.query,
            self.upgrade.finalize,
        )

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
    def identity(self) -> IdentityStore:
        """The node's durable identity."""
        return self.node.identity

    @property
    def transport(self) -> Transport:
        """The connections to peers."""
        return self.node.transport

    @property
    def scheduler(self) -> Scheduler:
        """The node's clock and event loop."""
        return self.node.scheduler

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
    def stopped(self) -> bool:
        """Whether the node has stopped processing input."""
        return self.node.stopped

    @property
    def write_refusal(self) -> str:
        """Why writes that add data are rejected (RC-70); empty if they are accepted."""
        return self.node.write_refusal

    @property
    def is_volume_full(self) -> bool:
        """Whether the volume is too full for any log entry (RC-70)."""
        return self.node.is_volume_full

    @property
    def reserve_bytes(self) -> int:
        """The disk space that must stay free (RC-70)."""
        return self.node.volume.thresholds.reserve

    def halt(self) -> None:
        """Stop immediately, without a graceful shutdown."""
        self.node.halt()

    def wake(self) -> None:
        """Schedule a driver cycle."""
        self.node.wake()

    def fail(self, error: MustStop) -> None:
        """Stop the node because of a fatal error; see ``NodeContext.fail``."""
        self.node.fail(error)

    def leave(self, done: Done[bool]) -> None:
        """Remove this node from the cluster; see ``Leave``. Call ``stop`` if that succeeds."""
        Leave(self.node, self.membership_manager, self.quorum_check, self.removal, done).start()

    def leader_address(self) -> str:
        """Return the leader's peer address, or an empty string if no leader is known."""
        raft = self.node.raft
        leader = None if raft.leader_id is None else raft.membership.member(raft.leader_id)
        return "" if leader is None else current_address(self.node, self.book, leader)

    @property
    def history_conflict(self) -> str:
        """A message for the operator while this node knows of a second history; otherwise empty."""
        return self.rivals.problem or self.forks.problem or self.digest_checker.alarm

    def status(self) -> Status:
        """Return this node's current status."""
        node = self.node
        copying = self.receiver.progress
        return describe(
            node,
            self.book,
            self.contact,
            self.lag,
            copying=copying,
            problems=(
                self.history_conflict,
                self.scrubber.problem,
                self.disk_space.problem,
                copying,
                self.wall_clock.problem,
                self.scaling.problem,
                "" if node.cluster_id else self.formation.reason,
            ),
        )

    # -- startup and periodic jobs ------------------------------------------------------------------

    def start(self) -> None:
        """Start ticking, connect to peers, and bootstrap or join a cluster if necessary."""
        node = self.node
        if node.life.is_loading:
            self.receiver.discard_loaded()
        self.peers.refresh()
        self.formation.start()
        self.supersession.start()
        if node.raft.membership.voters == {node.raft.id}:
            self.rivals.before_serving(self._campaign)
        self._ticked_at = node.scheduler.time()
        node.scheduler.call_later(node.settings.tick_s, self._tick)
        node.wake()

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
        node.wake()

    def _run_jobs(self, now: float) -> None:
        """Run the jobs that are due on every tick, on every sweep, and about once a second."""
        node = self.node
        if not node.life.is_suspended and not self.rivals.delays_startup:
            node.raft.tick()
        self.rivals.poll(now)
        self.forks.poll()
        self.lease.tick()
        self.applier.apply_soon()
        self._watch_loop(now)
        self.leader_clock.follow()
        self.dispatcher.propose_stragglers()
        self.leader_clock.tick()
        self.history.trim_if_needed()
        self.step_down_monitor.slow_disk.tick()
        if self._ticks % SWEEP_TICKS == 0:
            has_leader = node.raft.leader_id is not None
            self.pending.sweep(
                now,
                node.raft.log.commit_index,
                has_leader=has_leader,
                no_leader=node.no_leader_message,
            )
            self.renewals.sweep(now)
            self.commits.sweep(now)
            self.deletions.measure(now)
            self.peers.poll(now)
            self.receiver.drop_outdated_stream()
            self.lag.learn_start()
            stalled_s = self.driver.save_wait_s(now)
            self.lag.tick(SWEEP_TICKS, stalled_s)
            self._watch_disk(stalled_s)
            self._watch_isolation(stalled_s)
            if node.cluster_id and not node.life.is_suspended:
                self.outage.poll()
                self.rollback.poll()
                self.upgrade.run()
                self.membership_manager.run(now)
                self.autopilot.run(now)
                # A voter's stream can cause a shortage of space, and the next leader would start it over.
                if not node.write_refusal or not self.sender.is_sending_to_voter:
                    self.step_down_monitor.run(now)
        if self._ticks % (4 * SWEEP_TICKS) == 0 and node.cluster_id:
            self.housekeeper.run(now)
            self.snapshot_space.request_snapshot()
            self.sessions.reap()
            self.digest_checker.run(now)
            self.scaling.run(now)
            self.wall_clock.run(now)

    def _watch_loop(self, now: float) -> None:
        """Log an event-loop stall that was long enough to cause a leader election (RC-69).

        No other action is needed. Another node may be the leader by now, but every linearizable read
        requires a new read round or a valid lease.
        """
        node = self.node
        stalled = now - self._ticked_at - node.settings.tick_s
        self._ticked_at = now
        if stalled > node.settings.election_ticks * node.settings.tick_s / 2:
            node.trace("loop_stalled", {"seconds": round(stalled, 3)})

    def _watch_disk(self, stalled_s: float) -> None:
        """Transfer leadership if the disk hangs, because this leader could complete no write (RC-69)."""
        node = self.node
        if (
            stalled_s > node.settings.disk_stall_s
            and node.is_leader
            and not node.raft.is_transferring
        ):
            node.trace("disk_stalled", {"seconds": round(stalled_s, 3), "term": node.raft.term})
            self.leadership.transfer_here(None, lambda _value, _error: None)

    def _watch_isolation(self, stalled_s: float) -> None:
        """Notify blocking queries, change feeds and stale reads when new entries stop reaching the
        store.
        """
        hung_s = stalled_s if stalled_s > self.node.settings.disk_stall_s else 0.0
        # A leader's data is never behind an acknowledged write.
        behind_s = 0.0 if self.node.is_leader else max(hung_s, self.lag.own_stuck_s)
        self.contact.stalled_ms = int(behind_s * 1000)
        is_behind = behind_s > 0 or not self.node.life.has_data
        self.isolation.update(is_behind or self.contact.lost_ms() >= LEADERLESS_MS)

    # -- callbacks that involve several components --------------------------------------------------

    def _session_changed(self, index: int, session_id: str, session: Session | None) -> None:
        self.session_watches.changed(index, session_id.encode(), not session_id)
        if session is None:  # its prepared queries end with it
            self.query_watches.changed(index, b"", True)
        self.sessions.changed(index, session_id, session)

    def _catalog_changed(self, index: int, name: bytes) -> None:
        self.catalog_watches.changed(index, name, not name)
        if self.query_watches.count:
            self.query_watches.changed(index, name, not name)

    def _applied(self, membership_changed: bool) -> None:
        """Notify watchers and membership components after entries have been applied."""
        self._wake_watchers()
        if membership_changed:
            self.peers.refresh()
            self.registrar.members_changed()
        self.commits.sweep(self.node.scheduler.time())

    def _is_watched(self) -> bool:
        return bool(
            self.watches.count
            or self.session_watches.count
            or self.catalog_watches.count
            or self.event_watches.count
            or self.query_watches.count
        )

    def _wake_watchers(self) -> None:
        """Call the watchers that the changes recorded so far affect."""
        self.watches.wake(self.node.store.data_index)
        self.session_watches.wake()
        self.catalog_watches.wake()
        self.event_watches.wake()
        self.query_watches.wake()

    def _fail_requests(self) -> None:
        """Fail all pending requests because the node is stopping."""
        self.pending.fail_all()
        self.renewals.fail_all()
        self.commits.fail_all()

    def _bootstrap_cluster(self, entries: list[Entry], then: Callable[[], None]) -> None:
        """Write the first entries of a new cluster (RC-55)."""
        node = self.node
        assert node.is_empty, "only an empty node can bootstrap a cluster"
        hard_state = HardState(FIRST_TERM, None)

        def saved() -> None:
            base = LogBase(ZERO, Membership())
            node.raft = node.make_raft(hard_state, base, entries, Index(0))
            voters = len(node.raft.membership.voters)
            node.trace("cluster_founded", {"term": FIRST_TERM, "index": 1, "voters": voters})
            then()
            # The other nodes must adopt the cluster ID first, or they would drop the pre-vote.
            delay = FIRST_CAMPAIGN_TICKS * node.settings.tick_s
            node.scheduler.call_later(delay, self._campaign)

        node.journal.save(hard_state, entries, node.if_durable(saved))

    def _campaign(self) -> None:
        node = self.node
        if node.life.may_vote and node.raft.leader_id is None:
            node.raft.campaign()
            node.wake()

    def step_snapshot(self, message: InstallSnapshot) -> None:
        """Pass a fully received, durable snapshot to the core, and act on its decision immediately."""
        try:
            if not self.node.life.is_suspended:
                self.node.raft.step(message)
        except MustStop as error:
            self.node.fail(error)
            return
        self.driver.run_cycle()
