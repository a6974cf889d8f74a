"""Runs the Raft loop, connects it to the transport, and reacts when it stalls."""

from typing import Final

from kvnode.server.replication.replica.driver import Driver
from kvnode.server.replication.replica.fitness import Fitness
from kvnode.server.replication.replica.isolation import LEADERLESS_MS
from kvnode.server.replication.replica.listener import TransportListener
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.request_flow import RequestFlow
from kvnode.server.replication.replica.requests.service import PeerService
from kvnode.server.replication.replica.state.state_machine import StateMachine
from kvnode.server.replication.replica.subsystems.dispatch import Dispatch
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.replica.subsystems.requests import Requests
from kvnode.server.replication.replica.subsystems.storage import Storage
from kvnode.server.replication.replica.subsystems.timers import Timers
from kvnode.server.replication.replica.subsystems.watchers import Watchers

SWEEP_TICKS: Final = 5
"""Deadlines are checked at this interval in ticks, so a timeout may be reported up to one interval late."""


class Consensus:
    """The driver, and the listener that feeds it the peers' messages."""

    def __init__(
        self,
        node: NodeContext,
        watchers: Watchers,
        requests: Requests,
        members: Members,
        storage: Storage,
        timers: Timers,
        dispatch: Dispatch,
    ) -> None:
        self._node = node
        self._isolation = watchers.isolation
        self._contact = requests.contact
        self._members = members
        self._leader_clock = timers.leader_clock
        self._ticked_at = 0.0
        self.fitness = Fitness(node, members.book, members.lag, watchers.isolation)
        flow = RequestFlow(
            requests.pending,
            dispatch.dispatcher,
            dispatch.large_commands,
            dispatch.wave,
            timers.renewals,
            timers.heartbeats,
            timers.leader_clock,
        )
        state = StateMachine(
            storage.applier, dispatch.precomputer, storage.sender, storage.disk_space.monitor
        )
        self.driver = Driver(node, flow, state)
        self.service = PeerService(node)
        self.listener = TransportListener(
            node,
            requests.contact,
            self.service,
            storage.receiver,
            members.removal,
            members.rollback,
            storage.forks,
            on_stepped=self.driver.wake_if_needed,
            on_hello=(
                members.peers.on_hello,
                members.rollback.on_hello,
                storage.forks.on_hello,
                members.upgrade.on_hello,
                members.formation.on_hello,
            ),
        )

    def start(self) -> None:
        """Begin to measure the delay of ticks."""
        self._ticked_at = self._node.scheduler.time()

    def tick(self, now: float) -> None:
        """Advance Raft's clock, and start or stop the leader's clock if the role has changed."""
        node = self._node
        if not node.life.is_suspended and not self._members.cluster_search.delays_startup:
            node.raft.tick()
        self._watch_loop(now)
        self._leader_clock.follow()

    def sweep(self, now: float) -> None:
        """React to a disk that hangs."""
        stalled_s = self.driver.save_wait_s(now)
        self._members.lag.tick(SWEEP_TICKS, stalled_s)
        self._watch_disk(stalled_s)
        self._watch_isolation(stalled_s)
        self.fitness.announce()

    def _watch_loop(self, now: float) -> None:
        """Log an event-loop stall that was long enough to cause a leader election (RC-69).

        No other action is needed. Another node may be the leader by now, but every linearizable read
        requires a new read round or a valid lease.
        """
        node = self._node
        stalled = now - self._ticked_at - node.settings.tick_s
        self._ticked_at = now
        if stalled > node.settings.election_ticks * node.settings.tick_s / 2:
            node.trace("loop_stalled", {"seconds": round(stalled, 3)})

    def _watch_disk(self, stalled_s: float) -> None:
        """Transfer leadership if the disk hangs, because this leader could complete no write (RC-69).

        An attempt delays reads and renewals, so none is made while every reachable voter is unfit too.
        """
        node, raft = self._node, self._node.raft
        if stalled_s <= node.settings.disk_stall_s or not node.is_leader or raft.is_transferring:
            return
        unfit = self.fitness.unfit_voters()
        if unfit and raft.reachable() & raft.membership.voters <= unfit | {raft.id}:
            return
        node.trace("disk_stalled", {"seconds": round(stalled_s, 3), "term": raft.term})
        self._members.leadership.transfer_here(None, lambda _value, _error: None)

    def _watch_isolation(self, stalled_s: float) -> None:
        """Notify blocking queries, change feeds and stale reads when new entries stop reaching the
        store.
        """
        hung_s = stalled_s if stalled_s > self._node.settings.disk_stall_s else 0.0
        # A leader's data is never behind an acknowledged write.
        behind_s = 0.0 if self._node.is_leader else max(hung_s, self._members.lag.own_stuck_s)
        self._contact.stalled_for(behind_s)
        is_behind = behind_s > 0 or not self._node.life.has_data
        self._isolation.update(is_behind or self._contact.lost_ms() >= LEADERLESS_MS)
