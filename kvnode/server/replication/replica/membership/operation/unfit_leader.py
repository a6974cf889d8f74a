"""Transfers leadership away from a leader whose volume is nearly full (RC-70), whose disk is slow
(RC-69) or whose data is corrupt (RC-82).

Each voter knows only its own volume, so the leader first asks the candidates whether they have free
space. Until they have responded, it delays writes and keeps the history, so that clients do not notice a
shortage on one node. If none has space, it remains the leader, and rejects writes that add data while its
own volume is nearly full. A completely full leader cannot even commit deletes, so it then settles for any
voter that still accepts entries.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError, Overloaded
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.slow_disk import SlowDiskDetector
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

POLL_INTERVAL_S: Final = 2.0
"""Seconds between two rounds of ``has_space`` requests, except while writes wait for a successor."""
WRITE_PATIENCE_S: Final = 3.0
"""How long writes wait for a successor before they are rejected."""
HISTORY_PATIENCE_S: Final = 30.0
"""How long the history is kept for a voter that may have space, but lags or does not respond."""
RECOVERY_S: Final = 60.0
"""A voter declines leadership for this long after it has rejected writes. Otherwise, leadership would circle
among voters whose free space hovers around the reserve.
"""
AMPLE_RECOVERY_S: Final = 3.0
"""A voter has also recovered once it has had ample space for this long."""
COOLDOWN_S: Final = 60.0
COOLDOWN_MAX_S: Final = 3600.0
"""After a transfer because of a slow disk, this node starts no other one for ``COOLDOWN_S``, doubling up to
this limit. Leadership therefore settles even if the slowness follows the leader, as it can under load."""

HAS_SPACE: Final = PeerMethod("has_room", Audience.MEMBERS, None, bool)
ACCEPTS_ENTRIES: Final = PeerMethod("accepts_entries", Audience.MEMBERS, None, bool)


class UnfitLeaderMonitor:
    """Checks at every sweep whether another voter should lead."""

    def __init__(self, node: NodeContext, leadership: Leadership) -> None:
        self._node = node
        self._leadership = leadership
        self.slow_disk = SlowDiskDetector(node)
        self._poll_at: float | None = None
        self._short_since = math.inf
        """Since when this leader has been short of space and free to step down."""
        self._may_step_down = True
        self._declined: set[NodeId] = set()
        """The voters whose latest response during this shortage was that they have no space."""
        self._rejected_at = -math.inf
        self._scarce_at = -math.inf
        self._full_at = -math.inf
        self._is_measuring = False
        self._cooldown_s = COOLDOWN_S
        self._cooldown_until = -math.inf
        node.serve(HAS_SPACE, self.serve_has_space)
        node.serve(ACCEPTS_ENTRIES, self.serve_accepts_entries)

    def expects_successor(self) -> bool:
        """Return whether writes should wait, because a voter with free space may be about to take over."""
        return self._may_step_down and self._is_searching(WRITE_PATIENCE_S)

    def may_find_successor(self) -> bool:
        """Return whether this leader's shortage may still turn out to be its own only."""
        return self._is_searching(HISTORY_PATIENCE_S)

    def _is_searching(self, patience_s: float) -> bool:
        node = self._node
        if not node.is_leader or not node.space_state.is_short:
            return False
        if node.scheduler.time() - self._short_since >= patience_s:
            return False
        others = node.raft.membership.voters - {node.raft.id} - self._declined
        return bool(others & node.raft.reachable())

    def _candidates(self) -> frozenset[NodeId]:
        """Return the voters that should lead instead of this node, provided that they have free space."""
        node, raft = self._node, self._node.raft
        if not node.is_leader or raft.is_transferring:
            return frozenset()
        if node.space_state.is_short or node.corruption:
            return raft.membership.voters - {raft.id}
        if node.scheduler.time() < self._cooldown_until:
            return frozenset()
        return raft.membership.voters & self.slow_disk.faster_voters

    def run(self, now: float, *, may_step_down: bool) -> None:
        """Ask the candidates whether they have free space, if there are any and a round is due."""
        node = self._node
        self._may_step_down = may_step_down
        candidates = self._candidates()
        if not candidates:
            self._poll_at = None
            return
        if self._poll_at is None:
            self._poll_at = now + POLL_INTERVAL_S
        if now < self._poll_at and not self.expects_successor():
            return
        self._poll_at = now + POLL_INTERVAL_S
        self._query(HAS_SPACE, candidates, self._on_has_space)
        if node.is_volume_full and not self.expects_successor():
            self._query(ACCEPTS_ENTRIES, candidates, self._on_response)

    def note_space(self) -> None:
        """Record the latest measurement of the volume. A shortage can be shorter than a sweep's interval."""
        node = self._node
        now = node.scheduler.time()
        if node.space_state.is_short:
            self._rejected_at = now
        if node.space_state.is_short or not node.volume.policy.is_ample(node.free_bytes):
            self._scarce_at = now
        if node.is_volume_full:
            self._full_at = now
        if not node.is_leader or not node.space_state.is_short:
            self._short_since = math.inf
            self._declined.clear()
        elif self._may_step_down:
            self._short_since = min(self._short_since, now)

    def _query(
        self,
        method: PeerMethod[None, bool],
        voters: frozenset[NodeId],
        on_response: Callable[[NodeId, bool | None, KvnodeError | None], None],
    ) -> None:
        for voter in sorted(voters & self._node.raft.reachable()):
            done = partial(on_response, voter)
            self._node.peers.call(voter, method, None, POLL_INTERVAL_S, done)

    def _on_has_space(
        self, voter: NodeId, has_space: bool | None, error: KvnodeError | None
    ) -> None:
        if has_space is True:
            self._declined.discard(voter)
        elif error is None:
            self._declined.add(voter)
        self._on_response(voter, has_space, error)

    def _on_response(self, voter: NodeId, is_fit: bool | None, _error: KvnodeError | None) -> None:
        """Transfer leadership to the first candidate that is fit and has all committed entries."""
        node, raft = self._node, self._node.raft
        if (
            is_fit is not True
            or not self._may_step_down
            or voter not in self._candidates()
            or raft.match_index(voter) < raft.log.commit_index
        ):
            return
        fields = {"term": raft.term, "to": voter}
        if node.space_state.is_short:
            node.trace("volume_handed_over", fields)
        elif node.corruption:
            node.trace("corrupt_leader_replaced", fields)
        else:
            node.trace("disk_slow", {**fields, "seconds": round(self.slow_disk.sync_s, 3)})
            self._cooldown_until = node.scheduler.time() + self._cooldown_s
            self._cooldown_s = min(2 * self._cooldown_s, COOLDOWN_MAX_S)
        self._leadership.transfer_here(voter, lambda _leader, _error: None)

    def serve_has_space(self, _sender: Hello, _payload: None, done: Done[bool]) -> None:
        """Handle ``has_space``: report whether this node is intact and would accept writes that add data."""
        node = self._node
        now = node.scheduler.time()
        has_recovered = (
            now - self._rejected_at >= RECOVERY_S or now - self._scarce_at >= AMPLE_RECOVERY_S
        )
        if node.space_state.is_short or node.corruption:
            done(False, None)
        elif has_recovered:
            self._measure(node.volume.policy.may_lead_writes, done)
        elif node.volume.policy.is_ample(node.free_bytes):
            # A refusal would cost the history, although this node will probably accept in a moment.
            done(None, Overloaded("the volume was nearly full a moment ago"))
        else:
            done(False, None)

    def serve_accepts_entries(self, _sender: Hello, _payload: None, done: Done[bool]) -> None:
        """Handle ``accepts_entries``: report whether this node is intact and could commit deletes."""
        node = self._node
        if node.corruption or node.scheduler.time() - self._full_at < RECOVERY_S:
            done(False, None)
        else:
            self._measure(node.volume.policy.may_lead_deletes, done)

    def _measure(self, is_enough: Callable[[int], bool], done: Done[bool]) -> None:
        """Respond whether enough space is free now. Equal volumes fill together, between two checks."""
        if self._is_measuring:
            done(None, Overloaded("the free space is being measured"))
            return

        def measured(free: int | None, _error: KvnodeError | None) -> None:
            self._is_measuring = False
            done(free is not None and is_enough(free), None)

        self._is_measuring = True
        self._node.volume.poller.submit(self._node.volume.free_bytes, measured)
