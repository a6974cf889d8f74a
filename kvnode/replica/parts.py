"""The parts of one node: builds them, and gives each what it needs of the others.

``replica`` adds the turn, which sets them to work.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kvnode.errors import MustStop
from kvnode.ports import (
    Done,
    Hello,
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
from kvnode.raft import RaftConfig, RawNode, Ready
from kvnode.raft.messages import InstallSnapshot, Message
from kvnode.raft.types import (
    ZERO,
    Entry,
    HardState,
    Index,
    Membership,
    NodeId,
    Role,
    Term,
)
from kvnode.replica import pods
from kvnode.replica.clocks.check_timers import CheckTimers
from kvnode.replica.clocks.key_timers import KeyTimers
from kvnode.replica.clocks.leader_clock import LeaderClock
from kvnode.replica.clocks.registrar import Registrar
from kvnode.replica.clocks.renewals import Renewals
from kvnode.replica.clocks.sessions import Sessions
from kvnode.replica.facade import Consistency, Status
from kvnode.replica.isolation import Isolation
from kvnode.replica.last_contact import LeaderContact
from kvnode.replica.lease import LeaderLease
from kvnode.replica.listener import Listener
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.admission import Admission
from kvnode.replica.membership.autopilot import Autopilot
from kvnode.replica.membership.bootstrap import FIRST_TERM
from kvnode.replica.membership.commits import CommitWaiters
from kvnode.replica.membership.departure import Departure
from kvnode.replica.membership.formation import Formation
from kvnode.replica.membership.lag import LagMonitor
from kvnode.replica.membership.leadership import Leadership
from kvnode.replica.membership.manager import MembershipManager
from kvnode.replica.membership.manual_joins import Invitations
from kvnode.replica.membership.outage import OutageReport
from kvnode.replica.membership.parameters import autopilot_configuration
from kvnode.replica.membership.peers import PeerFinder, serve_where
from kvnode.replica.membership.quorum_check import QuorumCheck
from kvnode.replica.membership.removal import Removal
from kvnode.replica.membership.rollback import RollbackDetector
from kvnode.replica.membership.scaling import Scaling
from kvnode.replica.membership.step_down import Handover
from kvnode.replica.membership.upgrade import Upgrade
from kvnode.replica.node import Node
from kvnode.replica.requests.dispatcher import Dispatcher
from kvnode.replica.requests.forwarding import Forwarder, serve_writes
from kvnode.replica.requests.intake import Intake
from kvnode.replica.requests.large_deletions import LargeDeletions
from kvnode.replica.requests.pending import PendingRequests
from kvnode.replica.requests.precomputer import Preparer
from kvnode.replica.requests.service import Method, Service
from kvnode.replica.settings import ReplicaSettings
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.digest_check import Comparison
from kvnode.replica.state.history import HistoryKeeper
from kvnode.replica.state.housekeeping import Upkeep
from kvnode.replica.state.recovery import recover
from kvnode.replica.state.restoring import Restorer, await_prepared
from kvnode.replica.state.snapshots import SnapshotReceiver, SnapshotSender
from kvnode.replica.status import describe
from kvnode.replica.watches import Watches
from kvnode.scheduling.budget import Backlog
from kvnode.store.changes import (
    CheckChange,
    EventFired,
    KeyChange,
    RegistryChange,
    SessionChange,
    StagingChange,
    TtlChange,
)
from kvnode.store.encoding.records import Session
from kvnode.store.engine import EngineFactory

FIRST_CAMPAIGN_TICKS = 4
VOLUME_FULL = "the volume is full: the log takes no entries until there is room"


class Parts(Node):
    """One node, built and connected; its turn is in ``replica.Replica``."""

    def __init__(  # noqa: PLR0915  # a list of parts, read from top to bottom
        self,
        *,
        settings: ReplicaSettings,
        identity: IdentityStore,
        recovered: Recovered,
        journal: Journal,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        worker: Worker,
        transport: Transport,
        scheduler: Scheduler,
        rng: random.Random,
        discover: Callable[[Done[list[str]]], None],
        tried: Callable[[str, str], None] = lambda _address, _problem: None,
        scale: ScaleSource | None = None,
        lease_clock: Callable[[], float] | None = None,
        on_fatal: Callable[[MustStop], None],
        trace: Callable[[str, dict[str, Any]], None],
    ) -> None:
        """Wake up with what the disk holds. Slow: replays nothing, but may load a snapshot.

        ``lease_clock`` is that of ``scheduler`` unless there is one that suits leases better.

        Raises:
            MustStop: The disk's contents do not fit together.
        """
        super().__init__(
            settings=settings,
            identity=identity,
            journal=journal,
            worker=worker,
            transport=transport,
            scheduler=scheduler,
            rng=rng,
            on_fatal=on_fatal,
            trace=trace,
        )
        recovery = recover(recovered, journal, engines, snapshots)
        self.store = recovery.store
        self.watches = Watches(settings.watchers_max, self.store.data_index)
        self.session_watches = Watches(settings.watchers_max, self.store.data_index)
        self.registry_watches = Watches(settings.watchers_max, self.store.data_index)
        self.event_watches = Watches(settings.watchers_max, self.store.data_index)
        self.raft = self._make_raft(
            recovery.hard_state, recovery.base, recovery.entries, Index(self.store.applied_index)
        )
        self.pending = PendingRequests(
            settings.waiting_requests_max,
            settings.waiting_bytes_max,
            long_bytes=settings.long_write_bytes,
        )
        self.pending.callback_failed = lambda error: trace(
            "completion_failed", {"error": repr(error)}
        )
        self.contact = LeaderContact(scheduler)
        self.isolation = Isolation()
        self.outage = OutageReport(self, self.contact)
        self.lease = LeaderLease(self, lease_clock or scheduler.time)
        self.restorer = Restorer(self, engines)
        self.applier = Applier(
            self,
            self.pending,
            self.restorer,
            is_watched=self._is_watched,
            before_membership=lambda: self.sessions.members_changed(),
            applied=self._applied,
        )
        self.applier.loading = recovery.pending_snapshot
        self.preparer = Preparer(
            self, lambda: self.applier.is_busy or self.applier.is_replacing_store
        )
        self.intake = Intake(self, self.pending, self.contact, self.applier.apply_soon, self.lease)
        self.book = AddressBook()
        self.leader_clock = LeaderClock(self)
        propose_here = partial(self.intake.write, local_only=True)
        self.sessions = Sessions(self, self.leader_clock, propose_here)
        self.key_timers = KeyTimers(self.store, self.leader_clock, propose_here)
        self.renewals = Renewals(
            self,
            self.leader_clock,
            renew=self.sessions.timers.renew,
            confirm_leader=self.intake.confirm_leader,
            is_restoring=lambda: self.applier.rebuilding,
            is_closing=lambda: self.intake.closing,
        )
        self.peers = PeerFinder(self, self.book, discover)
        self.invitations = Invitations(self)
        self.formation = Formation(
            self,
            self.book,
            self.peers,
            self.invitations,
            discover=discover,
            tried=tried,
            write_first=self._found_cluster,
        )
        self.rollback = RollbackDetector(self)
        self.leadership = Leadership(self)
        self.handover = Handover(self, self.book, self.leadership)
        self.commits = CommitWaiters(self)
        self.membership_manager = MembershipManager(self, self.leadership, self.commits)
        self.scaling = Scaling(self, self.membership_manager, scale)
        self.autopilot = Autopilot(
            self, self.book, self.leadership, self.membership_manager, self.scaling
        )
        self.comparison = Comparison(self, self.applier)
        self.sender = SnapshotSender(self, self.applier)
        self.receiver = SnapshotReceiver(
            self,
            self.applier,
            engines,
            snapshots,
            step=self.step_snapshot,
            loaded=self._wake_watchers,
        )
        self.history = HistoryKeeper(self, self.intake)
        self.upkeep = Upkeep(self, self.intake, self.applier, self.sender)
        self.lag = LagMonitor(self, self.intake.read, lambda node: self.sender.busy_with == node)
        self.removal = Removal(self, self.formation, self.lag)
        self.departure = Departure(
            self,
            self.leadership,
            self.membership_manager,
            self.scaling,
            QuorumCheck(self, self.book, self.autopilot.ask),
            self.removal,
        )
        self.upgrade = Upgrade(self, self.book, self.leadership, self.intake.write)
        self.deletions = LargeDeletions(self, self.pending, self.preparer, self.book.hello_of)
        self.forwarder = Forwarder(
            settings,
            self.pending,
            transport,
            self.wake,
            self.upgrade.refusal,
            self.deletions.is_large,
            Backlog(0.0, scheduler).begin,
        )
        self.dispatcher = Dispatcher(
            self,
            self.pending,
            self.forwarder,
            self.deletions,
            refusal=self.upgrade.refusal,
            judge_lock=self.sessions.delays.judge,
            is_overloaded=self.upkeep.is_overloaded,
            has_lease=self.lease.holds,
        )
        propose_now = self.dispatcher.propose_now
        self.check_timers = CheckTimers(
            self.store,
            self.leader_clock,
            propose_now,
            lambda: self.watches.settled - self.store.meta.index_offset,
        )
        self.dispatcher.on_report = self.check_timers.appended
        self.registrar = Registrar(self, self.leader_clock, self.book, propose_now)
        self.leader_clock.drive(self.check_timers, self.registrar, self.sessions, self.key_timers)
        self.store.listeners = {
            KeyChange: self.watches.changed,
            TtlChange: self.key_timers.changed,
            SessionChange: self._session_changed,
            EventFired: lambda index: self.event_watches.changed(index, b"", True),
            RegistryChange: self._registry_changed,
            CheckChange: self.check_timers.changed,
            StagingChange: self.restorer.staging_changed,
        }

        self.admission = Admission(
            self, self.book, self.leadership, self.membership_manager, self.upgrade
        )
        self.service = Service(self, self._methods())

        # What the facade promises and one part does alone.
        self.autopilot_configuration = partial(autopilot_configuration, self)
        self.health, self.force_leave = self.autopilot.ask, self.membership_manager.force_leave
        self.remove_member = self.membership_manager.remove
        self.transfer_leadership = self.leadership.transfer
        self.join = self.invitations.join
        self.write, self.read = self.intake.write, self.intake.read
        self.read_now = self.intake.read_now
        self.pods = partial(pods.ask, self, self.book, self.read)
        self.pod_values = partial(pods.ask_values, self, self.pods)
        self.await_restore_prepared = partial(
            await_prepared, self, self._when_restore_prepared, self.book.hello_of
        )
        self.stop = self.departure.begin
        self.renew_session = self.renewals.renew
        self.ask_upgrade, self.finalize_upgrade = self.upgrade.ask, self.upgrade.finalize

        # What the turn remembers; see ``replica``.
        self._outbox: dict[NodeId, list[Message]] = {}
        self._spread_due = False
        self._ticks = 0
        self._unsaved: list[Ready] = []
        """What this turn has to save."""
        self._saves: deque[float] = deque()
        """When each save that the journal has not confirmed yet was queued."""
        self._ticked_at = scheduler.time()
        self._known: tuple[Role, Term, NodeId | None] = (Role.FOLLOWER, Term(0), None)
        self._known_membership = self.raft.membership
        transport.handler = Listener(
            self,
            self.contact,
            self.service,
            self.receiver,
            self.removal,
            self.rollback,
            on_hello=(
                self.peers.on_hello,
                self.rollback.on_hello,
                self.upgrade.on_hello,
                self.formation.on_hello,
            ),
        )
        transport.is_removed = self.is_removed
        transport.is_rolled_back = self.rollback.is_rolled_back

    def _methods(self) -> dict[str, Method]:
        """Who answers what peers ask."""
        return {
            "who": self.formation.serve_who,
            "pledge": self.formation.serve_pledge,
            "invite": self.invitations.serve_invite,
            "join": self.admission.serve_join,
            "join_hop": self.admission.serve_join_hop,
            "where": partial(serve_where, self.book),
            "write": partial(serve_writes, self.intake, self.settings.command_bytes_max),
            "read_index": self.intake.serve_read_index,
            "lead": self.intake.serve_lead,
            "renew": self.renewals.serve_renew,
            "transfer": self.leadership.serve_transfer,
            "remove": self.membership_manager.serve_remove,
            "force_leave": self.membership_manager.serve_force_leave,
            "health": self.autopilot.serve_health,
            "upgrade": self.upgrade.serve_upgrade,
            "pod": self._serve_pod,
            "value": self._serve_value,
            "digest": self.comparison.serve_digest,
            "diverged": self.comparison.serve_diverged,
            "has_room": self.handover.serve_has_room,
            "prepare": self.preparer.serve_prepare,
            "prepare_command": self.preparer.serve_prepare_command,
            "restore_prepared": lambda _sender, _payload, done: self._when_restore_prepared(done),
        }

    def _when_restore_prepared(self, done: Done[Any]) -> None:
        """After the read this node has applied all pieces that anybody was told of."""
        self.read(Consistency.CONSISTENT, lambda _view, _error: self.restorer.when_prepared(done))

    def _serve_pod(self, _sender: Hello, _payload: Any, done: Done[Any]) -> None:
        self.read(Consistency.STALE, lambda _view, _error: done(pods.describe(self), None))

    def _serve_value(self, _sender: Hello, payload: Any, done: Done[Any]) -> None:
        key = payload if type(payload) is bytes else b""
        self.read(Consistency.STALE, lambda _view, _error: done(pods.value_of(self, key), None))

    def _make_raft(
        self, hard_state: HardState, base: LogBase, entries: Sequence[Entry], applied: Index
    ) -> RawNode:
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

    # -- what callers ask ---------------------------------------------------------------------------

    def status(self) -> Status:
        """This node's state."""
        copying = self.receiver.progress
        return describe(
            self,
            self.book,
            self.contact,
            self.lag,
            copying=copying,
            problems=(
                self.comparison.alarm,
                VOLUME_FULL if self.is_volume_full else "",
                self.write_refusal,
                copying,
                self.scaling.problem,
                "" if self.cluster_id else self.formation.reason,
            ),
        )

    # -- what the parts ask of each other -----------------------------------------------------------

    def _session_changed(self, index: int, session_id: str, session: Session | None) -> None:
        self.session_watches.changed(index, session_id.encode(), not session_id)
        self.sessions.changed(index, session_id, session)

    def _registry_changed(self, index: int, name: bytes) -> None:
        self.registry_watches.changed(index, name, not name)

    def _applied(self, membership_changed: bool) -> None:
        """Entries have reached the store: tell whoever waits for what they changed."""
        self._wake_watchers()
        if membership_changed:
            self.peers.refresh()
            self.registrar.members_changed()
        self.commits.sweep(self.scheduler.time())

    def _is_watched(self) -> bool:
        return bool(
            self.watches.count
            or self.session_watches.count
            or self.registry_watches.count
            or self.event_watches.count
        )

    def _wake_watchers(self) -> None:
        """Call everybody whom the changes noted by now concern."""
        self.watches.wake(self.store.data_index)
        self.session_watches.wake()
        self.registry_watches.wake()
        self.event_watches.wake()

    def close_requests(self, closing: bool) -> bool:
        """Refuse new requests, or take them again. Returns whether any is open."""
        self.intake.closing = closing
        return bool(self.pending.count or self.renewals.count)

    def fail_requests(self) -> None:
        """Answer everybody who waits: this node stops."""
        self.pending.fail_all()
        self.renewals.fail_all()
        self.commits.fail_all()

    def _found_cluster(self, entries: list[Entry], then: Callable[[], None]) -> None:
        """Write the first entries of a new cluster (RC-55)."""
        assert self.is_empty, "only an empty node founds a cluster"
        hard_state = HardState(FIRST_TERM, None)

        def saved() -> None:
            base = LogBase(ZERO, Membership())
            self.raft = self._make_raft(hard_state, base, entries, Index(0))
            voters = len(self.raft.membership.voters)
            self.trace("cluster_founded", {"term": FIRST_TERM, "index": 1, "voters": voters})
            then()
            # The others adopt the cluster's id first; a poll before that would be lost.
            delay = FIRST_CAMPAIGN_TICKS * self.settings.tick_s
            self.scheduler.call_later(delay, self._campaign)

        self.journal.save(hard_state, entries, self.if_durable(saved))

    def _campaign(self) -> None:
        if not self.stopped and self.raft.leader_id is None:
            self.raft.campaign()
            self.wake()

    def step_snapshot(self, message: InstallSnapshot) -> None:
        """A whole snapshot is durable here: the core decides at once."""
        try:
            self.raft.step(message)
        except MustStop as error:
            self.fail(error)
            return
        self._turn()
