"""Accepts the reads and writes of clients and peers."""

from collections.abc import Callable
from functools import partial

from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.replication.replica import node_query
from kvnode.server.replication.replica.first_catch_up import FirstCatchUp
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.lease import LeaderLease
from kvnode.server.replication.replica.membership.operation.level_floor import LevelFloor
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.confirmations import Confirmations
from kvnode.server.replication.replica.requests.forwarding import WRITE, serve_writes
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.replica.subsystems.foundation import Foundation


class Requests:
    """The entry point for requests, and the requests that are pending."""

    def __init__(
        self, node: NodeContext, foundation: Foundation, lease_clock: Callable[[], float]
    ) -> None:
        self._node = node
        settings = node.settings
        self.pending = foundation.pending
        self.contact = LeaderContact(node.scheduler)
        self.lease = LeaderLease(node, lease_clock)
        self.first_catch_up = FirstCatchUp(node)
        self.level_floor = LevelFloor(node, foundation.book)
        self.intake = Intake(
            node,
            self.pending,
            self.contact,
            foundation.applier.apply_soon,
            self.lease,
            self.first_catch_up,
        )
        self.confirmations = Confirmations(
            node, self.intake.confirm_leader, foundation.forks.is_verified
        )
        node.serve(WRITE, partial(serve_writes, self.intake, settings.command_bytes_max))
        node_query.serve_peers(node, self.intake.read)

    def leader_changed(self, leader: NodeId | None) -> None:
        """Start or stop measuring the time without a leader."""
        self.contact.leader_known(leader is not None)

    def skip_to(self, snapshot: SnapshotMeta) -> None:
        """Stop waiting for the writes whose entries a snapshot has replaced."""
        self.pending.skipped_to(snapshot.last.index)

    def tick(self) -> None:
        """Renew the lease."""
        self.lease.tick()

    def sweep(self, now: float) -> None:
        """Fail the requests whose deadline has passed."""
        node = self._node
        has_leader = node.raft.leader_id is not None
        is_held = has_leader and node.is_below_floor
        self.pending.sweep(
            now,
            node.raft.log.commit_index,
            has_leader=has_leader and not is_held,
            no_leader=self.level_floor.held_error if is_held else node.no_leader_error,
        )
