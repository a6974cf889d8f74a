"""The leader's replication state and flow control for one follower (RC-68).

PROBE      one message at a time, until the follower's log position is known
REPLICATE  pipelined, with limits on the messages and bytes in flight
SNAPSHOT   no entries, because a snapshot is being sent

Heartbeats overtake entries, so their responses do not show that a probe was lost. A large probe is
therefore not repeated. Empty probes follow it and ask for its last entry. If the follower rejects one, they
ask for the entry before its first, and an acknowledgement of that starts REPLICATE. Resending the entries
on the rejection itself would send one copy for each empty probe in flight.

Read replicas do not vote, and there can be hundreds. They receive only committed entries, at most once
every ``pace`` ticks unless they are waiting for an entry (see ``hurry``). Their ticks are staggered so
that they are not all due at the same time.
"""

from collections import deque
from enum import Enum

from kvnode.server.core.raft.types import Index


class ProgressState(Enum):
    """How entries are sent to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The leader's view of one follower. Its memory use is bounded, however slow the follower is."""

    __slots__ = (
        "commit_sent",
        "empty_probe_index",
        "has_responded",
        "heard_tick",
        "inflight",
        "inflight_bytes",
        "lease_us",
        "losses",
        "match_index",
        "next_index",
        "next_tick",
        "pace",
        "phase",
        "probe_sent",
        "probe_tick",
        "read_round",
        "snapshot_index",
        "state",
    )

    def __init__(self, next_index: Index, tick: int) -> None:
        """Start probing at ``next_index``, and treat the follower as last heard from at ``tick``."""
        self.match_index = Index(0)
        """Highest index known to be durable on the follower and to match the leader's log."""
        self.next_index = next_index
        """Index of the next entry to send; always above ``match_index``."""
        self.state = ProgressState.PROBE
        self.probe_sent = False
        self.probe_tick = 0
        """Tick of the last probe. A probe is repeated at most once per heartbeat interval."""
        self.empty_probe_index: Index | None = None
        """After a large probe: the index that further probes ask for, without carrying entries."""
        self.losses = 0
        """Number of connections lost with entries in flight, minus later acknowledgements. The follower
        may be rejecting messages as too large, so each loss halves the number of entries per message.
        """
        self.inflight: deque[tuple[Index, int]] = deque()
        """Last index and size in bytes of each unacknowledged AppendEntries, in REPLICATE."""
        self.inflight_bytes = 0
        self.heard_tick = tick
        """Tick at which the leader last heard from the follower (RC-17)."""
        self.has_responded = False
        """Whether the follower has responded to this leader. Until then ``heard_tick`` is a grace
        period.
        """
        self.read_round = 0
        """Highest read round that the follower confirmed in this term."""
        self.lease_us = 0
        """Send time of the newest lease request that the follower granted, on the leader's clock
        (RC-34).
        """
        self.snapshot_index = Index(0)
        """In SNAPSHOT: the lowest index that the snapshot can end at."""
        self.commit_sent = Index(0)
        """Highest commit index sent to the follower."""
        self.pace = 0
        """Ticks between messages to a read replica; 0 for other members."""
        self.phase = 0
        """Offset of a read replica's ticks within ``pace``."""
        self.next_tick = 0
        """A read replica receives no more entries before this tick."""

    def is_scheduled_tick(self, tick: int) -> bool:
        """Whether the follower is a read replica that is due for a message in this tick."""
        return self.pace > 0 and (tick - self.phase) % self.pace == 0

    def delay_entries(self, tick: int) -> None:
        """Delay further entries to a read replica until its next scheduled tick."""
        if self.pace:
            self.next_tick = tick + self.pace - (tick - self.phase) % self.pace

    def hurry(self) -> None:
        """Cancel a read replica's delay, because it is waiting for committed entries."""
        self.next_tick = 0

    def is_paused(self, messages_max: int, bytes_max: int) -> bool:
        """Whether flow control currently forbids sending entries."""
        match self.state:
            case ProgressState.PROBE:
                return self.probe_sent
            case ProgressState.REPLICATE:
                return len(self.inflight) >= messages_max or self.inflight_bytes >= bytes_max
            case ProgressState.SNAPSHOT:
                return True

    def lost(self, losses_max: int) -> None:
        """Record a broken connection. It counts as a loss if entries or a probe were in flight."""
        if self.inflight or (self.state is ProgressState.PROBE and self.probe_sent):
            self.losses = min(losses_max, self.losses + 1)

    def heard(self, tick: int) -> None:
        """Record that the follower sent a message in the leader's term."""
        self.heard_tick = tick
        self.has_responded = True

    def sent(self, last_index: Index, size: int, count: int, tick: int) -> None:
        """Record a sent AppendEntries with ``count`` entries that ends at ``last_index``."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next_index = Index(last_index + 1)
                self.inflight.append((last_index, size))
                self.inflight_bytes += size
                self.delay_entries(tick)
        else:
            self.pause_probing(tick)

    def pause_probing(self, tick: int) -> None:
        """Pause probing until the follower responds; see ``retry_probe``."""
        self.probe_sent = True
        self.probe_tick = tick

    def retry_probe(self, tick: int, interval: int) -> None:
        """Allow another probe after a heartbeat response, because the last one may have been lost.

        This happens at most once per ``interval``, because read rounds cause many responses.
        """
        if tick - self.probe_tick >= interval:
            self.probe_sent = False

    def acknowledged(self, index: Index) -> bool:
        """Record that the follower has all entries up to ``index``. Return whether ``match_index`` rose."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        self.next_index = max(self.next_index, Index(index + 1))
        if index <= self.match_index:
            return False
        self.match_index = index
        self.probe_sent = False
        self.losses = max(0, self.losses - 1)
        return True

    def refused(self, prev_index: Index, next_index: Index) -> bool:
        """Handle a rejection of the entries after ``prev_index``, with ``next_index`` as the hint.

        Returns:
            False if the rejection is ignored, because it is stale (RC-26) or a snapshot is being sent.
        """
        if self.state is ProgressState.SNAPSHOT:
            return False
        if prev_index <= self.match_index:
            return False  # Stale: the follower has since acknowledged that entry.
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
            return True
        if prev_index == self.next_index - 1:
            self.next_index = max(min(prev_index, next_index), Index(self.match_index + 1))
            self.empty_probe_index = None
        elif prev_index == self.empty_probe_index:
            self.empty_probe_index = Index(self.next_index - 1)
        else:
            return False
        self.probe_sent = False
        return True

    def become_probe(self) -> None:
        """Switch to PROBE, starting after the last entry that the follower is known to have."""
        known = self.match_index
        if self.state is ProgressState.SNAPSHOT:
            known = max(known, self.snapshot_index)
        self._reset(ProgressState.PROBE)
        self.next_index = Index(known + 1)

    def become_replicate(self) -> None:
        """Switch to REPLICATE, starting after ``match_index``."""
        self._reset(ProgressState.REPLICATE)
        self.next_index = Index(self.match_index + 1)

    def become_snapshot(self, index: Index) -> None:
        """Switch to SNAPSHOT while a snapshot at ``index`` or later is sent."""
        self._reset(ProgressState.SNAPSHOT)
        self.snapshot_index = index

    def _reset(self, state: ProgressState) -> None:
        self.state = state
        self.probe_sent = False
        self.empty_probe_index = None
        self.inflight.clear()
        self.inflight_bytes = 0
        self.snapshot_index = Index(0)
