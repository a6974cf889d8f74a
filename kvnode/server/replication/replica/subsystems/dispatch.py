"""Moves pending requests to the Raft core, or to the leader."""

from kvnode.common.scheduling.budget import WorkQueue
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.clocks.lock_delays import LockDelays
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.dispatcher import Dispatcher
from kvnode.server.replication.replica.requests.forwarding import Forwarder
from kvnode.server.replication.replica.requests.large_commands import LargeCommands
from kvnode.server.replication.replica.requests.precomputer import Precomputer
from kvnode.server.replication.replica.requests.space_gate import SpaceGate
from kvnode.server.replication.replica.requests.waves import Wave
from kvnode.server.replication.replica.subsystems.foundation import Foundation
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.replica.subsystems.requests import Requests
from kvnode.server.replication.replica.subsystems.storage import Storage


class Dispatch:
    """The dispatcher, and the components that screen, delay and forward its requests."""

    def __init__(
        self,
        node: NodeContext,
        foundation: Foundation,
        requests: Requests,
        members: Members,
        storage: Storage,
        lock_delays: LockDelays,
    ) -> None:
        pending = requests.pending
        self._level_floor = requests.level_floor
        level_error = members.upgrade.level_error
        self.precomputer = Precomputer(
            node, lambda: storage.applier.is_busy or not node.life.may_apply
        )
        self.large_commands = LargeCommands(node, pending, self.precomputer)
        run_sliced = WorkQueue(0.0, node.scheduler).begin
        self._forwarder = Forwarder(
            node.settings,
            pending,
            node.peers,
            requests.confirmations.request_read_index,
            node.wake,
            level_error,
            self.large_commands.is_large,
            run_sliced,
        )
        self.wave = Wave(node)
        self._space_gate = SpaceGate(node, pending, members.unfit_leader.expects_successor)
        self.dispatcher = Dispatcher(
            node,
            pending,
            self._forwarder,
            self.large_commands,
            self.wave,
            self._space_gate,
            check_level=level_error,
            check_lock=lock_delays.check,
            is_overloaded=storage.housekeeper.is_overloaded,
            wall_clock=foundation.wall_clock,
            has_lease=requests.lease.holds,
            may_forward_to=storage.forks.is_verified,
        )

    def leader_changed(self, leader: NodeId | None) -> None:
        """Forward requests to the new leader."""
        self._forwarder.follow(leader)

    def tick(self) -> None:
        """Propose the writes that have waited for the level floor, for disk space or for a batch."""
        self._level_floor.tick(self.dispatcher.propose_now)
        self._space_gate.tick()
        self.dispatcher.propose_delayed()

    def sweep(self, now: float) -> None:
        """Measure the growth rate of the log."""
        self.large_commands.measure(now)
