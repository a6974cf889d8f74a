"""With ``read_mode = lease``, the leader serves default reads without a read round (decision 0003).

``raft.lease`` implements the protocol. This module supplies its I/O: a clock that is read anew
for each check, and the disk, which must record a promise before the node gives it.

A read may use the lease if the lease is valid *after* the read has arrived, at the moment when its read
index is chosen. No other leader can have committed anything by then, and any later state of the store
is newer.
"""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.raft.lease import PROMISE_MS_MAX
from kvnode.server.replication.replica.node import NodeContext

DRIFT: Final = 0.2
"""The fraction by which a lease is shorter than the promises behind it, to allow for a slow clock on
the leader. Real clocks differ by less than 0.1%, and time services correct them gradually.
"""


class LeaderLease:
    """Requests leases while this node is the leader, and lets it grant them while it is a follower."""

    def __init__(self, node: NodeContext, clock: Callable[[], float]) -> None:
        """``clock`` returns monotonic seconds. If possible, it keeps running during system suspend."""
        settings = node.settings
        self._node = node
        self._clock = clock
        self._is_wanted = settings.read_mode == "lease"
        self._promise_ms = min(settings.election_timeout_ms // 2, PROMISE_MS_MAX)
        """Half an election timeout, so that promises barely delay the election after a leader fails."""
        self._lease_us = round(self._promise_ms * 1000 * (1 - DRIFT))
        self._storing_ms = node.identity.record.promise_ms

    def tick(self) -> None:
        """Renew the lease and persist any longer promise duration. Called after each tick of the core."""
        node, raft = self._node, self._node.raft
        if self._is_wanted and node.is_leader and not node.is_below_floor:
            raft.request_lease(self._now_us(), self._promise_ms)
        wanted_ms = raft.promise_wanted_ms
        # Wait until the stored level locks out older versions, which may ignore the promise.
        if wanted_ms > self._storing_ms and node.identity.record.level >= LEVEL_FLOOR:
            self._storing_ms = wanted_ms
            node.identity.promise(wanted_ms, self._stored)

    def _stored(self, error: KvnodeError | None) -> None:
        if error is not None:
            self._node.fail_disk(error)
        else:
            self._node.raft.allow_promises(self._node.identity.record.promise_ms)

    def holds(self) -> bool:
        """Whether no other node can be the leader now. Call this for each read, after it has arrived."""
        if not self._is_wanted:
            return False
        since_us = self._node.raft.leased_since_us
        return since_us > 0 and self._now_us() - since_us < self._lease_us

    def _now_us(self) -> int:
        return int(self._clock() * 1_000_000) + 1
