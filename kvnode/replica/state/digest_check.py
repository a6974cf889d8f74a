"""Do all members hold the same data? The leader compares digests every few seconds (RC-74).

It takes an index that it applied a while ago, so that members which keep up have applied it too, and
asks each for its digest there. Whoever differs from a majority of the voters stops and says so, be it
the leader itself. Without a majority on either side nobody can tell who is right: then it is an alarm.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

from kvnode.errors import KvnodeError, StateDiverged
from kvnode.ports import Done, Hello
from kvnode.raft.types import NodeId
from kvnode.replica.node import Node
from kvnode.replica.state.applier import Applier


class Comparison:
    """Asks while this member leads; answers always."""

    def __init__(self, node: Node, applier: Applier) -> None:
        """Nothing is under way."""
        self._node = node
        self._applier = applier
        self._next_at = 0.0
        self._index = 0
        """Applied here when the last round began; the next one asks for it."""
        self._open = 0
        self.alarm = ""
        """Members differ and nobody knows who is right: a sentence for an operator, else empty."""

    def run(self, now: float) -> None:
        """One round, when it is time; called about once a second."""
        node = self._node
        if not node.is_leader or self._applier.is_replacing_store:
            self._index = 0
            return
        if now < self._next_at or self._open:
            return
        self._next_at = now + node.settings.compare_interval_s
        index, self._index = self._index, node.store.applied_index
        own = node.store.digest_at(index) if index else None
        if own is not None:
            self._ask(index, own)

    def _ask(self, index: int, own: str) -> None:
        node = self._node
        membership = node.raft.membership
        digests = {node.raft.id: own}
        others = [member for member in membership.nodes() if member != node.raft.id]
        self._open = len(others)

        def answered(member: NodeId, value: Any, error: KvnodeError | None) -> None:
            self._open -= 1
            if error is None and isinstance(value, str) and value:
                digests[member] = value
            if not self._open and not node.stopped and node.is_leader:
                self._judge(index, digests, membership.voters)

        timeout = node.settings.compare_interval_s
        for member in others:
            node.transport.request(member, "digest", index, timeout, partial(answered, member))

    def _judge(self, index: int, digests: dict[NodeId, str], voters: frozenset[NodeId]) -> None:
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
                node.transport.request(
                    member, "diverged", [index, digest], timeout, lambda _value, _error: None
                )
        if node.raft.id in wrong:
            self._stop(index)

    def serve_digest(self, _sender: Hello, payload: Any, done: Done[Any]) -> None:
        """Another node asks for this one's digest at an index; empty: it is not known any more."""
        index = payload if type(payload) is int else -1
        done(self._node.store.digest_at(index) or "", None)

    def serve_diverged(self, sender: Hello, payload: Any, done: Done[Any]) -> None:
        """The leader says what a majority holds: stop if this node does not hold the same."""
        node = self._node
        match payload:
            case [int(index), str(digest)] if sender.node_id == node.raft.leader_id:
                own = node.store.digest_at(index)
                if own is not None and own != digest:
                    node.trace("digest_mismatch", {"index": index, "member": node.raft.id})
                    self._stop(index)
                    return
        done(True, None)

    def _stop(self, index: int) -> None:
        self._node.fail(
            StateDiverged(
                f"this node's data at index {index} is not what a majority of the voters holds"
            )
        )
