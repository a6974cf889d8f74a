"""The leader tracks which members run their health checks (RC-86).

A member whose disk is full, slow or hung still responds to heartbeats, but it does not learn of new checks,
and eventually stops its share. The leader therefore queries the voters, which respond with the condition that
their runners use (``Probing.can_probe``). For other members, it uses their log position.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.server.core.catalog.assignment import is_run, prober_of
from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.core.store.commands.cluster_node import read_probers
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.probing import IS_FAILING, IS_PROBING, Probing, reference_to

ROUND_S: Final = 2.0
"""The interval between queries. A member must have applied the entries committed before the previous one."""
RELAPSE_S: Final = 60.0
"""A member that stalls again within this time of its return must wait before the next one. Each move of a
check restarts its interval and its count of failures, so a share that kept moving might never fail a check.
"""
BACKOFF_MIN_S: Final = 10.0
BACKOFF_MAX_S: Final = 600.0
SCAN_MAX: Final = 1000
"""The number of checks that are read for a warning."""
NAMED_MAX: Final = 3
"""The number of members that a warning names."""

_CHECKS_NOT_RUN: Final = declare(
    "checks_not_run",
    Severity.WARNING,
    meaning="Health checks are assigned to a node that does not run them.",
    remedy="Start or remove the nodes that they are assigned to.",
)


@dataclass(slots=True)
class _Observations:
    """The leader's observations of one member. Times are those of the leader's clock."""

    is_stalled: bool = False
    """Whether it responds, but does not keep up."""
    backoff_s: float = 0.0
    eligible_at: float = -inf


class ProberMonitor:
    """Observes the members while this node is the leader."""

    def __init__(self, node: NodeContext, clock: LeaderClock, probing: Probing) -> None:
        self._node = node
        self._clock = clock
        self._probing = probing
        self._states: dict[NodeId, _Observations] = {}
        self._round_at = -inf
        self._round_commit = 0
        node.conditions.watch(_CHECKS_NOT_RUN, lambda: self.warning)

    def begin(self) -> None:
        """Presume that all members keep up, because this node has become the leader."""
        self.stop()

    def stop(self) -> None:
        """Clear all observations."""
        self._states = {}
        self._round_at = -inf
        self._round_commit = 0

    def run(self) -> None:
        """Evaluate the other members, if a round is due."""
        if self._clock.now < self._round_at + ROUND_S:
            return
        node = self._node
        raft = node.raft
        index = self._round_commit
        self._round_at = self._clock.now
        self._round_commit = raft.log.commit_index
        has_shares = bool(read_probers(node.store.engine.get))
        peers = [each.node_id for each in raft.membership.members if each.node_id != raft.id]
        self._states = {peer: self._states.get(peer) or _Observations() for peer in peers}
        for peer in peers:
            if has_shares and peer in raft.membership.voters:
                done = partial(self._observe, peer, index)
                node.peers.call(peer, IS_PROBING, index, ROUND_S, done)
            else:
                self._observe(peer, index, None, None)

    def _observe(
        self, peer: NodeId, index: int, is_probing: bool | None, _error: KvnodeError | None
    ) -> None:
        raft = self._node.raft
        now = self._clock.now
        state = self._states.get(peer)
        if state is None or not self._node.is_leader or not raft.is_reachable(peer):
            return
        if is_probing is None:
            is_probing = raft.match_index(peer) >= index
        if not is_probing:
            if not state.is_stalled and now >= state.eligible_at:
                doubled_s = min(max(BACKOFF_MIN_S, 2 * state.backoff_s), BACKOFF_MAX_S)
                state.backoff_s = doubled_s if now < state.eligible_at + RELAPSE_S else 0.0
            state.eligible_at = now + state.backoff_s
        state.is_stalled = not is_probing

    def is_eligible(self, node_id: NodeId) -> bool:
        """Whether a live voter may have a share of the cluster's checks."""
        if node_id == self._node.raft.id:
            return self._probing.can_probe
        state = self._states.get(node_id) or _Observations()
        return not state.is_stalled and self._clock.now >= state.eligible_at

    def verify_failure(self, check: Check, done: Callable[[bool], None]) -> None:
        """Call ``done``, now or later, with whether a member runs the check and sees it fail.

        The status does not show this, because a new check is critical before its first probe.
        """
        node = self._node
        member = self._reachable_members().get(self._runner_of(check))
        if member is None:
            done(False)
        elif member.node_id == node.raft.id:
            done(self._probing.is_failing(check))
        else:
            node.peers.call(
                member.node_id,
                IS_FAILING,
                reference_to(check),
                ROUND_S,
                lambda is_failing, _error: done(is_failing is True and not node.stopped),
            )

    def _runner_of(self, check: Check) -> str:
        """Return the name of the node that should run a check, or ``CLUSTER_NODE`` if there is none."""
        probers = read_probers(self._node.store.engine.get) if check.node == CLUSTER_NODE else ()
        return prober_of(check, probers) if probers else check.node

    def _reachable_members(self) -> dict[str, Member]:
        raft = self._node.raft
        members = raft.membership.members
        return {member.name: member for member in members if raft.is_reachable(member.node_id)}

    @property
    def warning(self) -> str:
        """On the leader, a message about the checks that no node runs; otherwise empty."""
        node = self._node
        if not node.is_leader or not node.life.has_data:
            return ""
        known = self._known_indexes()
        owners = sorted(known)
        if not known.keys().isdisjoint(read_probers(node.store.engine.get)):
            owners.insert(0, CLUSTER_NODE)
        checks: list[Check] = []
        for owner in owners:
            if len(checks) < SCAN_MAX:
                checks += node.store.catalog().checks_after(None, SCAN_MAX - len(checks), owner)
        runners = [
            runner
            for check in filter(is_run, checks)
            if (runner := self._runner_of(check)) in known
            and (check.node == CLUSTER_NODE or check.create_index > known[runner])
        ]
        if not runners:
            return ""
        count = f"at least {len(runners)}" if len(checks) >= SCAN_MAX else str(len(runners))
        names = sorted(set(runners))
        listed = ", ".join(names[:NAMED_MAX]) + (" and others" if len(names) > NAMED_MAX else "")
        return (
            f"no node runs {count} of the health checks assigned to {listed}; "
            "such checks keep their status and deregister no service"
        )

    def _known_indexes(self) -> dict[str, int]:
        """Return the data index up to which each stalled or unreachable member runs its own checks."""
        raft = self._node.raft
        reachable = self._reachable_members()
        known = {each.name: -1 for each in raft.membership.members if each.name not in reachable}
        for name, member in reachable.items():
            state = self._states.get(member.node_id)
            if state is not None and state.is_stalled:
                known[name] = raft.match_index(member.node_id) + self._node.store.meta.index_offset
        return known
