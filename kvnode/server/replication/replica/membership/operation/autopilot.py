"""Autopilot: the leader tracks the health of the members and removes dead servers (RC-48).

The configuration is replicated, so every leader uses the same one. The first leader that has autopilot
settings stores them. Observations are local, so a new leader starts from scratch. These Consul parameters
have an effect:

- ``LastContactThreshold`` and ``MaxTrailingLogs``: a member that exceeds either is unhealthy.
- ``ServerStabilizationTime``: how long a learner must keep up before it is promoted (``manager``).
- ``CleanupDeadServers`` and ``MinQuorum``: servers that are unreachable for ``dead_server_grace_s`` are
  removed, unless a StatefulSet determines the membership (``scaling``). A voter is removed only while
  fewer than half of the voters, rounded down, are unreachable. A cluster of three therefore removes
  none until a fourth has joined. Read replicas have their own grace period (``manager``).

A long partition can cause a live member to be removed. That costs one copy of the data but never the
data itself: the removed minority could not serve requests anyway, and it rejoins with new node ids
(RC-47).
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvnode.errors import KvnodeError, RemoteProtocolError
from kvnode.server.core.raft.quorum import majority
from kvnode.server.core.raft.types import Index, Member, NodeId, Role, Term
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import AutopilotConfiguration, AutopilotSet
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.facade import ClusterHealth, ServerHealth
from kvnode.server.replication.replica.membership.operation.addresses import (
    AddressBook,
    current_address,
)
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from kvnode.server.replication.replica.membership.operation.parameters import (
    NS,
    autopilot_configuration,
    configured_autopilot,
    has_autopilot_settings,
)
from kvnode.server.replication.replica.membership.operation.scaling import Scaling
from kvnode.server.replication.replica.methods import Audience, PeerMethod, decoded_by
from kvnode.server.replication.replica.node import NodeContext


class Autopilot:
    """Tracks member health. It runs on every node but is active only on the leader."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        leadership: Leadership,
        manager: MembershipManager,
        scaling: Scaling,
        write: Callable[[Command, Done[Result]], None],
    ) -> None:
        self._node = node
        self._book = book
        self._leadership = leadership
        self._manager = manager
        self._scaling = scaling
        self._write = write
        self._has_pending_settings = has_autopilot_settings(node.settings)
        """Whether this node's settings have yet to be stored, or compared with the stored ones."""
        self._since: dict[NodeId, tuple[bool, float]] = {}
        """For each member, whether it is healthy and the monotonic time when that last changed."""
        self._silent: dict[NodeId, float] = {}
        """For each unreachable server, the monotonic time when this leader noticed that."""
        self._removing = False
        node.serve(HEALTH, self.serve_health)

    # -- periodic work --------------------------------------------------------------------------------

    def run(self, now: float) -> None:
        """Update the health of every member and remove at most one dead server. Runs several times a
        second.
        """
        raft = self._node.raft
        if raft.role is not Role.LEADER or not raft.has_term_commit:
            self._since.clear()
            self._silent.clear()
            return
        if self._has_pending_settings:
            self._store_settings()
        parameters = autopilot_configuration(self._node)
        reachable = raft.reachable()
        since, silent = self._since, self._silent
        self._since, self._silent = {}, {}
        for node_id in raft.membership.nodes():
            healthy = self._is_healthy(node_id, parameters)
            known = since.get(node_id)
            self._since[node_id] = known if known and known[0] == healthy else (healthy, now)
            if node_id not in reachable and node_id not in raft.membership.read_replicas:
                self._silent[node_id] = silent.get(node_id, now)
        if parameters.cleanup_dead_servers and not self._scaling.is_on:
            self._clean_up(parameters, now)

    def _store_settings(self) -> None:
        """Store this node's settings unless the cluster has a configuration, and report a difference."""
        node = self._node
        wanted, stored = configured_autopilot(node.settings), node.store.autopilot()
        self._has_pending_settings = False

        def written(_result: Result | None, _error: KvnodeError | None) -> None:
            self._has_pending_settings = True  # the next run retries or compares

        if stored is None:
            self._write(AutopilotSet(*wanted[:8], cas=0), written)
        elif stored[:5] != wanted[:5]:
            node.trace("autopilot_settings_overridden", {})

    def _is_healthy(self, node_id: NodeId, parameters: AutopilotConfiguration) -> bool:
        raft, settings = self._node.raft, self._node.settings
        if node_id == raft.id:
            return True
        contact_s = self._contact_s(node_id)
        if node_id in raft.membership.read_replicas:  # read replicas are contacted less often
            contact_s -= settings.read_replica_ticks * settings.tick_s
        return (
            raft.is_reachable(node_id)
            and contact_s * NS <= parameters.last_contact_threshold_ns
            and raft.lag(node_id) <= parameters.max_trailing_logs
        )

    def _contact_s(self, node_id: NodeId) -> float:
        return self._node.raft.ticks_since_heard(node_id) * self._node.settings.tick_s

    def _clean_up(self, parameters: AutopilotConfiguration, now: float) -> None:
        raft, grace_s = self._node.raft, self._node.settings.dead_server_grace_s
        if not grace_s or raft.is_transferring or self._removing:
            return
        voters = raft.membership.voters
        silent_voters = len(voters.intersection(self._silent))
        must_keep_voters = silent_voters >= max(1, len(voters) // 2) or len(voters) - 1 < max(
            1, parameters.min_quorum
        )
        for node_id, silent_since in sorted(self._silent.items()):
            if now - silent_since >= grace_s and not (must_keep_voters and node_id in voters):
                self._removing = True
                self._manager.remove_lost("dead_member_removed", node_id, {}, self._removed)
                return  # one at a time; a later run sees the result

    def _removed(self, _value: Any, _error: KvnodeError | None) -> None:
        self._removing = False

    # -- requests -------------------------------------------------------------------------------------

    def query(self, done: Done[ClusterHealth]) -> None:
        """Get the cluster's health from the leader. Works on any node."""
        if self._node.is_leader:
            self._node.scheduler.call_soon(done, self.evaluate(), None)
        else:
            self._leadership.request(HEALTH, None, done)

    def serve_health(self, _sender: Hello, _payload: None, done: Done[ClusterHealth]) -> None:
        """Handle a member's request for the cluster's health."""
        done(self.evaluate(), None)

    def evaluate(self) -> ClusterHealth:
        """Leader: return the health of all members, including this node."""
        now, parameters = self._node.scheduler.time(), autopilot_configuration(self._node)
        members = self._node.raft.membership.members
        servers = tuple([self._server(member, parameters, now) for member in members])
        healthy_voters = sum(server.healthy and server.voter for server in servers)
        voters = sum(server.voter for server in servers)
        return ClusterHealth(
            healthy=all(server.healthy for server in servers),
            failure_tolerance=max(0, healthy_voters - majority(voters)),
            servers=servers,
        )

    def _server(
        self, member: Member, parameters: AutopilotConfiguration, now: float
    ) -> ServerHealth:
        raft, node_id = self._node.raft, member.node_id
        own = node_id == raft.id
        healthy = self._is_healthy(node_id, parameters)
        since = self._since.get(node_id)
        match = raft.log.last_index if own else raft.match_index(node_id)
        term = raft.log.last.term if own else raft.log.term_at(match)
        return ServerHealth(
            node_id=node_id,
            name=member.name,
            address=current_address(self._node, self._book, member),
            alive=raft.is_reachable(node_id),
            leader=own,
            voter=node_id in raft.membership.voters,
            last_contact_ms=0 if own else round(self._contact_s(node_id) * 1000),
            last_term=Term(term or 0),
            last_index=Index(match),
            healthy=healthy,
            stable_ms=int((now - since[1]) * 1000) if since and since[0] == healthy else 0,
        )


def decode_health(value: Any) -> ClusterHealth:
    """Decode the leader's response to ``health``.

    Raises:
        RemoteProtocolError: The value is malformed.
    """
    with suppress(TypeError, ValueError):
        healthy, tolerance, servers = value
        found = tuple([ServerHealth(*server) for server in servers])
        are_servers = all(tuple(map(type, server)) == _FIELD_TYPES for server in found)
        if are_servers and type(healthy) is bool and type(tolerance) is int:
            return ClusterHealth(healthy, tolerance, found)
    raise RemoteProtocolError("malformed health report from the leader")


_FIELD_TYPES = (str, str, str, bool, bool, bool, int, int, int, bool, int)


HEALTH: Final = PeerMethod("health", Audience.MEMBERS_OF_LEADER, None, decoded_by(decode_health))
