"""A single-node replica without Raft, which applies commands to a real store in the next loop iteration."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from kvnode.catalog.growth import GrowthGuard
from kvnode.errors import KvnodeError
from kvnode.raft.types import Index, NodeId, Role, Term
from kvnode.replica.clocks.key_timers import KeyTimers
from kvnode.replica.clocks.lock_delays import LockDelays
from kvnode.replica.clocks.session_timers import SessionTimers
from kvnode.replica.facade import (
    ClusterHealth,
    Consistency,
    MemberStatus,
    PodStatus,
    PodValue,
    ReadView,
    ServerHealth,
    Status,
    UpgradeStatus,
)
from kvnode.replica.isolation import Isolation
from kvnode.replica.watches import Watches
from kvnode.store.changes import EventFired, IndexChange, KeyChange, SessionChange, TtlChange
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Register
from kvnode.store.commands.cluster import AutopilotConfiguration
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.restore import Rebuild, RestoreFinish
from kvnode.store.commands.sessions import KvLock, KvPut, SessionDestroy
from kvnode.store.commands.txn import Txn
from kvnode.store.encoding.catalog import Check, Node, Service
from kvnode.store.encoding.records import Session
from kvnode.store.results import Result
from kvnode.store.store import Store
from tests.replica.fake_leader_clock import FakeLeaderClock
from tests.store.memory import MemoryEngine

ME = NodeId("11111111-1111-4111-8111-111111111111")
OTHER = NodeId("22222222-2222-4222-8222-222222222222")
REGISTERED = Register(
    "kvnode-0",
    Node(ME, "kvnode-0", "10.0.0.1", meta=(("consul-network-segment", ""),)),
    Service("kvnode-0", "consul", "consul", port=8300),
    (
        Check(
            "kvnode-0",
            "serfHealth",
            "Serf Health Status",
            "passing",
            output="Agent alive and reachable",
            is_local=True,
        ),
    ),
)
"""The catalog entry that a leader registers for a member."""


class FakeReplica:
    """Implements ``ReplicaFacade``. Tests inject failures through its attributes."""

    def __init__(self) -> None:
        self.store = Store(MemoryEngine())
        self.watches = Watches(100_000, 0)
        self.store.listeners[KeyChange] = self.watches.changed
        self.session_watches = Watches(100_000, 0)
        self.isolation = Isolation()
        self.event_watches = Watches(100_000, 0)
        self.store.listeners[EventFired] = lambda index: self.event_watches.changed(
            index, b"", True
        )
        self.cluster_health = ClusterHealth(True, 0, (
            ServerHealth(ME, "kvnode-0", "10.0.0.1:8300", True, True, True, 0, Term(3), Index(42),
                         True, 60_000),
            ServerHealth(OTHER, "kvnode-1", "10.0.0.2:8300", True, False, True, 22, Term(3), Index(40), True,
                         60_000),
        ))  # fmt: skip
        self.upgrade = UpgradeStatus(0, 1, "kvnode-1 runs kvnode 0.1.0", -1)
        self.left: list[str] = []
        self.joined: list[str] = []
        self.store.listeners[SessionChange] = self._on_session
        self.catalog_watches = Watches(100_000, 0)
        self.store.listeners[IndexChange] = lambda index, name: self.catalog_watches.changed(
            index, name, not name
        )
        self.delays = LockDelays(self.store, time.monotonic)
        self.clock = FakeLeaderClock(time.monotonic)
        self.growth = GrowthGuard(self.store)
        self.timers = SessionTimers(self.store, self.clock, self._end, lambda _node: True)
        self.key_timers = KeyTimers(self.store, self.clock, self.write)
        self.store.listeners[TtlChange] = self._on_ttl
        self.store.apply_batch([(9, REGISTERED)])
        self._ticking = False
        self.next_index = 10
        self.write_error: KvnodeError | None = None
        self.read_error: KvnodeError | None = None
        self.view = ReadView(True, 0)
        self.view_now: ReadView | None = None
        self.stale_view = ReadView(True, 0)
        self.commands: list[Command] = []
        self.reads: list[Consistency] = []
        self.held: list[Callable[[], None]] | None = None
        """If this is a list, callbacks are collected in it instead of being called."""
        self.removed: list[NodeId] = []
        self.transferred: list[NodeId | None] = []
        self.admin_error: KvnodeError | None = None
        self.pod_rows: list[PodStatus] = []
        self.queried_addresses: tuple[str, ...] = ()
        self.state = Status(
            node_id=ME,
            name="kvnode-0",
            cluster_id="c",
            role=Role.LEADER,
            term=Term(3),
            leader_id=ME,
            leader_name="kvnode-0",
            leader_address="10.0.0.1:8300",
            commit_index=Index(42),
            applied_index=Index(42),
            last_index=Index(42),
            last_term=Term(3),
            first_index=Index(1),
            snapshot_index=Index(0),
            snapshot_term=Term(0),
            last_contact_ms=0,
            leader_lost_ms=0,
            catch_up_index=Index(5),
            voters=2,
            members=(
                MemberStatus(ME, "kvnode-0", "10.0.0.1:8300", "10.0.0.1:8500", True, True, True,
                             Index(42)),
                MemberStatus(OTHER, "kvnode-1", "10.0.0.2:8300", "", True, False, False,
                             Index(40)),
            ),
            state="running",
            reason="",
        )  # fmt: skip

    def _complete(self, call: Callable[[], None]) -> None:
        if self.held is not None:
            self.held.append(call)
        else:
            asyncio.get_running_loop().call_soon(call)

    def release(self) -> None:
        """Call all held callbacks and stop holding them."""
        held, self.held = self.held or [], None
        for call in held:
            call()

    # A minimal version of the replica's session handling: timers, lock-delays and watchers.

    def _on_session(self, index: int, session_id: str, session: Session | None) -> None:
        self.session_watches.changed(index, session_id.encode(), False)
        if session is None:
            self.delays.ended(index)
            self.timers.ended(session_id)
        else:
            self.timers.created(session)
        self._begin_ticking()

    def _on_ttl(self, key: bytes, since: int, ttl_ns: int) -> None:
        self._begin_ticking()
        self.key_timers.changed(key, since, ttl_ns)

    def _begin_ticking(self) -> None:
        if not self._ticking:
            self._ticking = True
            self.clock.lead(self.timers, self.key_timers)
            self._tick()

    def _tick(self) -> None:
        self.clock.tick()
        asyncio.get_running_loop().call_later(0.02, self._tick)

    def _end(self, session_id: str) -> None:
        self.write(SessionDestroy(session_id), lambda _result, _error: None)

    def renew_session(self, session_id: str, done: Any) -> None:
        if self.read_error is not None:
            self._complete(lambda: done(None, self.read_error))
        else:
            self._complete(lambda: done(self.timers.renew(session_id), None))

    def write(self, command: Command, done: Any) -> None:
        self.commands.append(command)
        excess = self.growth.admit(command, self.next_index)
        if excess is not None:
            self._complete(lambda: done(None, excess))
            return
        if isinstance(command, (KvLock, KvPut, Idempotent, Txn)):
            verdict = self.delays.check(command)
            if isinstance(verdict, Result):
                self._complete(lambda: done(verdict, None))
                return
            command = verdict
        self._complete(lambda: self._apply(command, done))

    def _apply(self, command: Command, done: Any) -> None:
        if self.write_error is not None:
            done(None, self.write_error)
            return
        index, self.next_index = self.next_index, self.next_index + 1
        if isinstance(command, RestoreFinish) and self.store.is_restore_due(command):
            fresh = MemoryEngine()
            assert Rebuild(fresh, 0).finish(self.store.engine.snapshot(), index, command) == ""
            self.store.replace(fresh)
            result = Result(True, self.store.data_index)
        else:
            result = self.store.apply_batch([(index, command)])[0]
        self.watches.wake(self.store.data_index)
        self.session_watches.wake()
        self.catalog_watches.wake()
        self.event_watches.wake()
        done(result, None)

    def read(self, consistency: Consistency, done: Any) -> None:
        self.reads.append(consistency)
        stale = consistency is Consistency.STALE
        if self.read_error is not None and not stale:
            self._complete(lambda: done(None, self.read_error))
        else:
            self._complete(lambda: done(self.stale_view if stale else self.view, None))

    def read_now(self, consistency: Consistency) -> ReadView | None:
        return self.view_now

    reserve_bytes = 256 << 20

    def await_restore_prepared(self, wait_s: float, done: Any) -> None:
        self._complete(lambda: done(None, None))

    def leader_address(self) -> str:
        return self.state.leader_address

    def status(self) -> Status:
        return self.state

    def pods(self, addresses: tuple[str, ...], done: Any) -> None:
        self.queried_addresses = addresses
        self._complete(lambda: done(self.pod_rows, None))

    def pod_values(self, key: bytes, addresses: tuple[str, ...], done: Any) -> None:
        self.queried_addresses = addresses
        pair = self.store.get(key)
        value = None if pair is None else pair.value
        self._complete(lambda: done([PodValue(row.address, value) for row in self.pod_rows], None))

    def remove_member(self, node_id: NodeId, done: Any, *, readmit_s: float = 0) -> None:
        self.removed.append(node_id)
        self._complete(lambda: done(None, self.admin_error))

    def transfer_leadership(self, target: NodeId | None, done: Any) -> None:
        self.transferred.append(target)
        self._complete(lambda: done(None, self.admin_error))

    def autopilot_configuration(self) -> AutopilotConfiguration:
        return self.store.autopilot() or AutopilotConfiguration(
            True, 200_000_000, 250, 0, 10**9, "", False, "", 0, 0
        )

    def health(self, done: Any) -> None:
        self._complete(
            lambda: done(None if self.admin_error else self.cluster_health, self.admin_error)
        )

    def request_upgrade_status(self, done: Any) -> None:
        self._complete(lambda: done(None if self.admin_error else self.upgrade, self.admin_error))

    def finalize_upgrade(self, done: Any) -> None:
        self._complete(lambda: done(None if self.admin_error else 1, self.admin_error))

    def force_leave(self, name: str, done: Any) -> None:
        self.left.append(name)
        known = any(name in (member.name, member.node_id) for member in self.state.members)
        self._complete(lambda: done(None if self.admin_error else known, self.admin_error))

    def join(self, address: str, done: Any) -> None:
        self.joined.append(address)
        self._complete(lambda: done(None if self.admin_error else "kvnode-1", self.admin_error))
