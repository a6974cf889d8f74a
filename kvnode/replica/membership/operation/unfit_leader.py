"""Transfers leadership away from a leader whose volume is nearly full (RC-70), whose disk is slow
(RC-69) or whose data is corrupt (RC-82).

Each voter knows only its own volume, so the leader first asks the candidates whether they have free
space. If none does, it remains the leader, and rejects writes that add data while its own volume is
nearly full.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from kvnode.errors import KvnodeError
from kvnode.features import Feature
from kvnode.ports import Done, Hello
from kvnode.raft.types import NodeId
from kvnode.replica.membership.operation.addresses import AddressBook
from kvnode.replica.membership.operation.leadership import Leadership
from kvnode.replica.membership.operation.slow_disk import SlowDiskDetector
from kvnode.replica.methods import Audience, PeerMethod
from kvnode.replica.node import NodeContext

POLL_INTERVAL_S: Final = 2.0
"""Seconds between two rounds of ``has_space`` requests, and before the first one. If all volumes fill at
the same rate, this gives the other voters time to notice that theirs are nearly full too.
"""
RECOVERY_S: Final = 60.0
"""A voter declines leadership for this long after it has rejected writes. Otherwise, leadership would circle
among voters whose free space hovers around the reserve.
"""
COOLDOWN_S: Final = 60.0
COOLDOWN_MAX_S: Final = 3600.0
"""After a transfer because of a slow disk, this node starts no other one for ``COOLDOWN_S``, doubling up to
this limit. Leadership therefore settles even if the slowness follows the leader, as it can under load."""

HAS_SPACE: Final = PeerMethod("has_room", Audience.MEMBERS, feature=Feature.SPACE_QUERY)


class UnfitLeaderMonitor:
    """Checks at every sweep whether another voter should lead."""

    def __init__(self, node: NodeContext, book: AddressBook, leadership: Leadership) -> None:
        self._node = node
        self._book = book
        self._leadership = leadership
        self.slow_disk = SlowDiskDetector(node)
        self._poll_at: float | None = None
        self._rejected_at = float("-inf")
        self._cooldown_s = COOLDOWN_S
        self._cooldown_until = float("-inf")
        node.serve(HAS_SPACE, self.serve_has_space)

    def _candidates(self) -> frozenset[NodeId]:
        """Return the voters that should lead instead of this node, provided that they have free space."""
        node, raft = self._node, self._node.raft
        if not node.is_leader or raft.is_transferring:
            return frozenset()
        if node.write_refusal or node.corruption:
            return raft.membership.voters - {raft.id}
        if node.scheduler.time() < self._cooldown_until:
            return frozenset()
        return raft.membership.voters & self.slow_disk.faster_voters

    def run(self, now: float) -> None:
        """Ask the candidates whether they have free space, if there are any and a round is due."""
        if self._node.write_refusal:
            self._rejected_at = now
        candidates = self._candidates()
        if not candidates:
            self._poll_at = None
        elif self._poll_at is None:
            self._poll_at = now + POLL_INTERVAL_S
        elif now >= self._poll_at:
            self._poll_at = now + POLL_INTERVAL_S
            for voter in sorted(candidates & self._node.raft.reachable()):
                if HAS_SPACE.is_known_to(self._book.hello_of(voter)):
                    on_response = partial(self._on_response, voter)
                    self._node.transport.request(
                        voter, HAS_SPACE.name, None, POLL_INTERVAL_S, on_response
                    )

    def _on_response(self, voter: NodeId, has_space: Any, _error: KvnodeError | None) -> None:
        """Transfer leadership to the first candidate that has free space and all committed entries."""
        node, raft = self._node, self._node.raft
        if (
            has_space is not True
            or voter not in self._candidates()
            or raft.match_index(voter) < raft.log.commit_index
        ):
            return
        fields = {"term": raft.term, "to": voter}
        if node.write_refusal:
            node.trace("volume_handed_over", fields)
        elif node.corruption:
            node.trace("corrupt_leader_replaced", fields)
        else:
            node.trace("disk_slow", {**fields, "seconds": round(self.slow_disk.sync_s, 3)})
            self._cooldown_until = node.scheduler.time() + self._cooldown_s
            self._cooldown_s = min(2 * self._cooldown_s, COOLDOWN_MAX_S)
        self._leadership.transfer_here(voter, lambda _leader, _error: None)

    def serve_has_space(self, _sender: Hello, _payload: None, done: Done[Any]) -> None:
        """Handle ``has_space``: report whether this node is intact and would accept writes that add data."""
        has_recovered = self._node.scheduler.time() - self._rejected_at >= RECOVERY_S
        done(has_recovered and not self._node.write_refusal and not self._node.corruption, None)
