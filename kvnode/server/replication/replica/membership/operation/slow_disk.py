"""Detects a leader whose own disk delays writes that the other voters committed much earlier (RC-69).

A leader applies an entry only after its own sync (RC-10), so its disk limits every write even when a
quorum of followers is faster. The detector times one entry at a time and compares two durations: until
the followers have committed the entry without the leader, and until the leader has synced it. The first
includes network latency, so a transfer is suggested only if it would help. No messages are needed, and
because time is counted in ticks, a paused process does not look like a slow disk.
"""

from typing import Final

from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.replica.node import NodeContext

SLOW_SYNC_S: Final = 0.2
"""A shorter sync is never slow."""
SLOW_FACTOR: Final = 3
"""A slow sync takes at least this many times as long as the commit by the followers."""
SLOW_SYNCS: Final = 5
"""A disk is slow after this many consecutive slow syncs. One stall, however long, counts as one or two."""
SLOW_PERIOD_S: Final = 3.0
"""The consecutive slow syncs must also add up to this duration."""


class SlowDiskDetector:
    """Samples the leader's sync latency at every tick."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._index = Index(0)
        """The entry that is being timed, or the last one that was."""
        self._ticks = 0
        """Ticks for which that entry has been unsynced; 0 between samples."""
        self._commit_ticks = 0
        """Ticks that the followers needed to commit it; 0 while they have not."""
        self._holders: frozenset[NodeId] = frozenset()
        """The voters that had synced it by then."""
        self._slow_syncs = 0
        self._slow_s = 0.0
        self._faster: frozenset[NodeId] = frozenset()

    @property
    def faster_voters(self) -> frozenset[NodeId]:
        """The voters that would serve writes faster; empty unless this leader's disk is persistently slow."""
        is_slow = self._slow_syncs >= SLOW_SYNCS and self._slow_s >= SLOW_PERIOD_S
        return self._faster if is_slow else frozenset()

    @property
    def sync_s(self) -> float:
        """The mean duration of the current run of slow syncs, in seconds."""
        return self._slow_s / max(1, self._slow_syncs)

    def tick(self) -> None:
        """Advance the current sample, or start the next one."""
        raft = self._node.raft
        log = raft.log
        if not self._node.is_leader:
            self._index, self._ticks, self._slow_syncs = Index(0), 0, 0
            return
        if log.stable_index >= self._index:
            if self._ticks:
                self._finish_sample()
            elif log.stable_index > self._index:
                self._slow_syncs = 0  # a whole sync completed between two ticks
            self._index, self._ticks, self._commit_ticks = log.last_index, 0, 0
        if log.stable_index < self._index:
            self._ticks += 1
            if not self._commit_ticks and log.commit_index >= self._index:
                self._commit_ticks = self._ticks
                voters = raft.membership.voters
                self._holders = frozenset(v for v in voters if raft.match_index(v) >= self._index)

    def _finish_sample(self) -> None:
        sync_s = self._ticks * self._node.settings.tick_s
        if sync_s < SLOW_SYNC_S or not 0 < SLOW_FACTOR * self._commit_ticks <= self._ticks:
            self._slow_syncs = 0
            return
        self._slow_s = sync_s + (self._slow_s if self._slow_syncs else 0.0)
        self._slow_syncs += 1
        self._faster = self._holders
