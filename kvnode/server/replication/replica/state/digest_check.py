"""Verifies that all members have the same data by comparing digests every few seconds (RC-74).

The leader picks an index that it applied one interval ago, so that healthy members have applied it too,
and requests each member's digest at that index. A member that differs from a majority of the voters
stops for good, even if it is the leader. If no digest has a majority, the correct one is unknown,
so the leader only raises an alarm.
"""

from collections import Counter
from functools import partial
from typing import Final, NamedTuple

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError, StateDiverged
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

_DATA_DIFFERS: Final = declare(
    "data_differs",
    Severity.PROBLEM,
    meaning="The members hold different data, and no version of it has a majority.",
    remedy="Save a stale snapshot of each node, and compare the digests in /pods.",
    is_public=True,
    urgency=80,
    stores_writes=True,
)


class _MajorityDigest(NamedTuple):
    at: int
    digest: str


DIGEST: Final = PeerMethod("digest", Audience.NEWCOMERS, int | None, str)
DIVERGED: Final = PeerMethod("diverged", Audience.MEMBERS, _MajorityDigest | None, bool)


class DigestChecker:
    """Compares digests while this node is the leader, and serves its own digest in any role."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._next_at = 0.0
        self._index = 0
        """The applied index at the start of the previous round, which the next round compares."""
        self._open = 0
        self.alarm = ""
        """A message for the operator if members differ and no digest has a majority. Otherwise empty."""
        node.serve(DIGEST, self.serve_digest)
        node.serve(DIVERGED, self.serve_diverged)
        node.conditions.watch(_DATA_DIFFERS, lambda: self.alarm)

    def run(self, now: float) -> None:
        """Start a comparison round if one is due. Called about once a second."""
        node = self._node
        if not node.is_leader or not self._node.life.may_apply:
            self._index = 0
            return
        if now < self._next_at or self._open:
            return
        self._next_at = now + node.settings.compare_interval_s
        index, self._index = self._index, node.store.applied_index
        own = node.store.digest_at(index) if index else None
        if own is not None:
            self._request_digests(index, own)

    def _request_digests(self, index: int, own: str) -> None:
        node = self._node
        membership = node.raft.membership
        digests = {node.raft.id: own}
        others = [member for member in membership.nodes() if member != node.raft.id]
        self._open = len(others)

        def on_response(member: NodeId, value: str | None, _error: KvnodeError | None) -> None:
            self._open -= 1
            if value:
                digests[member] = value
            if not self._open and not node.stopped and node.is_leader:
                self._compare(index, digests, membership.voters)

        timeout = node.settings.compare_interval_s
        for member in others:
            node.peers.call(member, DIGEST, index, timeout, partial(on_response, member))

    def _compare(self, index: int, digests: dict[NodeId, str], voters: frozenset[NodeId]) -> None:
        node = self._node
        if len(set(digests.values())) == 1:
            self.alarm = ""
            return
        votes = Counter(digest for member, digest in digests.items() if member in voters)
        digest, count = votes.most_common(1)[0]
        if 2 * count <= len(voters):
            self.alarm = f"members hold different data at index {index}, and none has a majority"
            node.trace(
                "digest_mismatch", {"index": index, "digests": dict(sorted(digests.items()))}
            )
            return
        self.alarm = ""
        wrong = sorted(member for member, found in digests.items() if found != digest)
        for member in wrong:
            node.trace("digest_mismatch", {"index": index, "member": member})
            if member != node.raft.id:
                timeout = node.settings.compare_interval_s
                node.peers.call(
                    member,
                    DIVERGED,
                    _MajorityDigest(index, digest),
                    timeout,
                    lambda _value, _error: None,
                )
        if node.raft.id in wrong:
            self._stop(index)

    def serve_digest(self, _sender: Hello, index: int | None, done: Done[str]) -> None:
        """Respond with this node's digest at an index, or an empty string if it is not available."""
        done(self._node.store.digest_at(-1 if index is None else index) or "", None)

    def serve_diverged(
        self, sender: Hello, majority: _MajorityDigest | None, done: Done[bool]
    ) -> None:
        """Stop this node if its digest differs from the majority digest that the leader reports."""
        node = self._node
        is_from_leader = sender.node_id == node.raft.leader_id
        if (
            majority
            and is_from_leader
            and node.store.digest_at(majority.at) not in (None, majority.digest)
        ):
            node.trace("digest_mismatch", {"index": majority.at, "member": node.raft.id})
            self._stop(majority.at)
        done(True, None)

    def _stop(self, index: int) -> None:
        self._node.fail_permanently(
            StateDiverged(
                f"this node's data at index {index} differs from that of a majority of the voters"
            )
        )
