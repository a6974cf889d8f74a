"""Assembles a node from six subsystems, and runs their periodic work.

A ``Replica`` holds a ``NodeContext`` (the shared context) and the ``subsystems``. No component knows the
``Replica``: each one receives the node and its collaborators as constructor arguments.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.catalog.removals import RecentRemovals
from kvnode.errors import MustStop
from kvnode.ports import (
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
from kvnode.raft import RawNode
from kvnode.replica import pods
from kvnode.replica.clocks.wall_clock import WallClock
from kvnode.replica.facade import Status
from kvnode.replica.lifecycle import Lifecycle
from kvnode.replica.membership.operation.addresses import AddressBook, current_address
from kvnode.replica.membership.operation.parameters import autopilot_configuration
from kvnode.replica.node import NodeContext
from kvnode.replica.peer_client import PeerClient
from kvnode.replica.settings import ReplicaSettings
from kvnode.replica.state.recovery import recover
from kvnode.replica.status import describe
from kvnode.replica.subsystems.dispatch import SWEEP_TICKS, Dispatch
from kvnode.replica.subsystems.membership import Members
from kvnode.replica.subsystems.requests import Requests
from kvnode.replica.subsystems.storage import Storage
from kvnode.replica.subsystems.timers import Timers
from kvnode.replica.subsystems.watchers import Watchers
from kvnode.space.volume import Volume
from kvnode.store.changes import (
    CheckChange,
    Deregistered,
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
        self.identity, self.transport, self.scheduler = identity, transport, scheduler
        recovery = recover(recovered, journal, engines, snapshots)
        book = AddressBook()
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
            peers=PeerClient(transport, scheduler, book.hello_of),
            scheduler=scheduler,
            rng=rng,
            on_fatal=on_fatal,
            trace=trace,
            run_cycle=lambda: self.dispatch.driver.run_cycle(),
            has_requests=lambda: bool(self.requests.pending.count or self.timers.renewals.count),
            fail_requests=self._fail_requests,
        )
        self.watchers = Watchers(node)
        self.requests: Requests = Requests(
            node,
            lease_clock or scheduler.time,
            apply_soon=lambda: self.storage.applier.apply_soon(),
            is_verified=lambda peer: self.storage.forks.is_verified(peer),
        )
        self.members: Members = Members(
            node,
            self.requests,
            book,
            discover=discover,
            tried=tried,
            scale=scale,
            wall_clock=lambda: self.wall_clock.time(),
            is_receiving_snapshot=lambda peer: self.storage.sender.is_sending_to(peer),
        )
        self.wall_clock: WallClock = WallClock(node, wall_clock or scheduler.time)
        earlier = (node, self.watchers, self.requests, self.members)
        self.storage: Storage = Storage(
            *earlier,
            engines=engines,
            snapshots=snapshots,
            flusher=flusher,
            awaited=recovery.awaited,
            wall_clock=self.wall_clock,
            before_membership=lambda: self.timers.sessions.members_changed(),
            applied=self._applied,
            step_snapshot=lambda message: self.dispatch.step_snapshot(message),
        )
        self.long_reads = self.storage.long_reads
        self.timers: Timers = Timers(
            *earlier, lambda command, done: self.dispatch.dispatcher.propose_now(command, done)
        )
        self.dispatch: Dispatch = Dispatch(*earlier, self.storage, self.timers, self.wall_clock)
        self.removals = RecentRemovals(node.transport.hello.name, scheduler.time)
        self._connect(node)
        self._bind_facade(node)
        self._ticks = 0

    def _connect(self, node: NodeContext) -> None:
        """Subscribe to the changes of the store and to the events of the transport."""
        watchers, timers = self.watchers, self.timers
        node.store.listeners.update({
            KeyChange: watchers.keys.changed,
            TtlChange: timers.key_timers.changed,
            SessionChange: self._session_changed,
            EventFired: lambda index: watchers.events.changed(index, b"", True),
            IndexChange: watchers.catalog_changed,
            CheckChange: timers.check_timers.changed,
            Deregistered: self.removals.deregistered,
            StagingChange: self.storage.restorer.staging_changed,
        })  # fmt: skip
        node.transport.attach(self.dispatch.listener)

    def _bind_facade(self, node: NodeContext) -> None:
        """Bind ``ReplicaFacade`` directly to the components, which saves a call per request."""
        watchers, intake, members = self.watchers, self.requests.intake, self.members
        self.watches, self.isolation = watchers.keys, watchers.isolation
        self.session_watches, self.catalog_watches = watchers.sessions, watchers.catalog
        self.event_watches, self.query_watches = watchers.events, watchers.queries
        self.write, self.write_internal = intake.write_for_client, intake.write
        self.read, self.read_now = intake.read, intake.read_now
        self.probing = self.timers.probing
        self.renew_session = self.timers.renewals.renew
        self.await_restore_prepared = self.storage.restore_readiness.await_members
        self.pods = partial(pods.query, node, members.book, intake.read)
        self.pod_values = partial(pods.query_values, node, self.pods)
        self.autopilot_configuration = partial(autopilot_configuration, node)
        self.health, self.transfer_leadership = members.autopilot.query, members.leadership.transfer
        self.remove_member, self.force_leave = members.manager.remove, members.manager.force_leave
        self.join, self.leave = members.manual_joins.join, members.leave
        self.request_upgrade_status = members.upgrade.query
        self.finalize_upgrade = members.upgrade.finalize
        self.stop, self.halt = members.shutdown.begin, node.halt
        self.wake, self.fail = node.wake, node.fail

    # -- startup and periodic work ------------------------------------------------------------------

    def start(self) -> None:
        """Start ticking, connect to peers, and bootstrap or join a cluster if necessary."""
        self.storage.start()
        self.members.start()
        self.dispatch.start()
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
            self.dispatch.driver.wake_if_needed()

    def _run_jobs(self, now: float) -> None:
        self.dispatch.tick(now)
        self.timers.tick()  # after the dispatch, so that a queued update precedes its check's expiry
        self.members.tick(now)
        self.requests.tick()
        self.storage.tick()
        if self._ticks % SWEEP_TICKS == 0:
            self.requests.sweep(now)
            self.timers.sweep(now)
            self.storage.sweep()
            self.dispatch.sweep(now)
            self.members.sweep(now, may_step_down=self.storage.may_step_down)
        if self._ticks % (4 * SWEEP_TICKS) == 0 and self.node.cluster_id:
            self.storage.maintain(now)
            self.timers.maintain()
            self.members.maintain(now)
            self.wall_clock.run(now)

    # -- events that involve several subsystems -----------------------------------------------------

    def _session_changed(self, index: int, session_id: str, session: Session | None) -> None:
        self.watchers.session_changed(index, session_id, session)
        self.timers.sessions.changed(index, session_id, session)

    def _applied(self, membership_changed: bool) -> None:
        self.watchers.wake()
        if membership_changed:
            self.members.peers.refresh()
            self.timers.registrar.members_changed()
        self.members.commits.sweep(self.node.scheduler.time())

    def _fail_requests(self) -> None:
        self.requests.pending.fail_all()
        self.timers.renewals.fail_all()
        self.members.commits.fail_all()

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
    def stopped(self) -> bool:
        """Whether the node has stopped processing input."""
        return self.node.stopped

    @property
    def write_refusal(self) -> str:
        """Why this node rejects writes that add data while it leads (RC-70); empty if it has space."""
        return self.node.write_refusal

    @property
    def is_volume_full(self) -> bool:
        """Whether the volume is too full for any log entry (RC-70)."""
        return self.node.is_volume_full

    @property
    def reserve_bytes(self) -> int:
        """The disk space that must stay free (RC-70)."""
        return self.node.volume.thresholds.reserve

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
        node = self.node
        copying = self.storage.receiver.progress
        return describe(
            node,
            self.members.book,
            self.requests.contact,
            self.members.lag,
            copying=copying,
            problems=(
                self.history_conflict,
                self.storage.scrubber.problem,
                self.storage.disk_space.problem,
                copying,
                self.wall_clock.problem,
                self.members.scaling.problem,
                "" if node.cluster_id else self.members.formation.reason,
            ),
        )
