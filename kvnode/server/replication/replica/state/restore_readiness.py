"""Waits until the members have prepared the pieces of a restore, and finds those that lack the space."""

from functools import partial
from typing import Final

from kvnode.errors import DiskNearlyFull, KvnodeError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.replica.state.housekeeping import Housekeeper
from kvnode.server.replication.replica.state.restoring import Restorer

_RELAY_S_MAX: Final = 300.0
RESTORE_PREPARED: Final = PeerMethod("restore_prepared", Audience.MEMBERS, None, str | None)
RESTORE_FITS: Final = PeerMethod("restore_fits", Audience.MEMBERS, int, None)


class RestoreReadiness:
    """Queries the members for the node that runs a restore, and responds to such queries."""

    def __init__(
        self,
        node: NodeContext,
        intake: Intake,
        restorer: Restorer,
        housekeeper: Housekeeper,
    ) -> None:
        self._node = node
        self._intake = intake
        self._restorer = restorer
        self._housekeeper = housekeeper
        node.serve(RESTORE_PREPARED, lambda _sender, _payload, done: self._await_own(done))
        node.serve(RESTORE_FITS, self._serve_fits)

    def await_members(self, wait_s: float, done: Done[None]) -> None:
        """Implement ``ReplicaFacade.await_restore_prepared``."""
        node = self._node
        raft, membership = node.raft, node.raft.membership
        peers = sorted(set(membership.nodes()) - {raft.id})
        missing = {raft.id, *peers}

        def on_response(
            member: NodeId, full: str | None = None, error: KvnodeError | None = None
        ) -> None:
            if member not in missing:
                return
            missing.remove(member)
            if full is not None:
                # The final entry would stop that node, which can neither apply it nor skip it.
                error = DiskNearlyFull(f"{full} has no disk space for the restored state")
            if isinstance(error, DiskNearlyFull):
                missing.clear()
                done(None, error)
            elif not missing:
                done(None, None)

        node.scheduler.call_later(wait_s, partial(on_response, raft.id))
        self._await_own(partial(on_response, raft.id))
        # Read replicas are not connected to each other, so the leader queries them on this node's behalf.
        relays = raft.id in membership.read_replicas
        for peer in peers:
            respond = partial(on_response, peer)
            if relays and peer == raft.leader_id:
                node.peers.call(peer, RESTORE_FITS, round(1000 * wait_s), wait_s, respond)
            else:
                node.peers.call(peer, RESTORE_PREPARED, None, wait_s, respond)

    def _await_own(self, done: Done[str]) -> None:
        """Call ``done`` once this node has applied and prepared every acknowledged piece."""

        def applied(_view: object, _error: object) -> None:
            # Pieces can outgrow the log's limit long before the next round of housekeeping.
            self._housekeeper.compact_log(self._node.scheduler.time())
            self._restorer.when_prepared(done)

        self._intake.read(Consistency.CONSISTENT, applied)

    def _serve_fits(self, _sender: Hello, wait_ms: int, done: Done[None]) -> None:
        """Query the members on behalf of a read replica."""
        self.await_members(min(wait_ms / 1000, _RELAY_S_MAX), done)
