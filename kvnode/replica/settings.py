"""The driver's settings: the operator's, and bounds that only tests change."""

from __future__ import annotations

from dataclasses import dataclass

from kvnode.config import Config
from kvnode.wire_limits import ENTRY_BYTES_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings(Config):
    """All bounds are per node."""

    founding_ruled_out: str = ""
    """Why ``bootstrap_expect`` is 0 although the operator gave a number."""
    read_index_timeout_s: float = 2.0
    """How long a leader may take to confirm a follower's reads before the follower asks again."""
    waiting_requests_max: int = 20_000
    waiting_bytes_max: int = 64 << 20
    """Requests that wait for a leader or for this turn's batch (RC-67)."""
    long_write_bytes: int = 4 << 10
    """Writes with more data than this let others pass."""
    unapplied_bytes_max: int = 2 << 20
    """A leader takes no more long writes while the log holds so many bytes of them that are not applied. That
    bounds how long one client's large values delay the small writes of others; an operation of a transaction
    counts as some bytes, too. With less, a client that sends large values all the time would lose more than a
    tenth."""
    watchers_max: int = 50_000
    """Blocking queries that wait."""
    forward_batch_bytes_max: int = 2 << 20
    """Of the writes that are forwarded in one frame."""
    command_bytes_max: int = ENTRY_BYTES_MAX
    """Largest command, from a client or from a peer."""
    snapshot_hold_s: float = 60.0
    """How long a snapshot stream may hold compaction back (RC-39)."""
    snapshot_pause_s: float = 1.0
    """Pause before a follower whose snapshot stream failed gets another one."""
    apply_steps_max: int = 200
    """Steps of applying entries, some microseconds each, in one turn of the event loop."""
    reads_turn_s: float = 0.003
    """For so long reads are answered in one turn: thousands may wait, and each key may be on the disk."""
    prepared_keys_min: int = 1000
    """A deletion of fewer keys holds others up for some 20 ms at most: it is not prepared."""
    unprepared_bytes_max: int = 16 * 1024 * 1024
    """A deletion that would take more memory is prepared in its own place, where that was not done before."""
    promote_lag_entries: int = 200
    promote_stable_s: float = 1.0
    """A learner is promoted once it has stayed within this lag for this long (RC-44)."""
    commit_spread_s: float = 0.01
    """How soon followers learn a commit index that no other message carries."""
    tombstone_age_s: float = 900.0
    tombstone_interval_s: float = 30.0
    """Tombstones are reaped after this age, in steps of the interval."""
    restore_idle_s: float = 300.0
    """A restore is abandoned when no piece of it came for so long."""
    compare_interval_s: float = 5.0
    """How often the leader compares its members' data (RC-74)."""
    disk_stall_s: float = 5.0
    """A leader hands leadership over when a save to its disk takes so long."""
    stop_wait_s: float = 3.0
    """How long a stopping leader waits for its successor."""
    scale_interval_s: float = 5.0
    """How often the size of the StatefulSet is read while a member is silent."""
    scale_check_s: float = 60.0
    """The same while none is, so that missing rights are noticed before they are needed."""

    @property
    def tick_s(self) -> float:
        """Length of the core's unit of time, seconds."""
        return self.tick_ms / 1000

    @property
    def deletion_wait_s(self) -> float:
        """How long a large deletion may wait for its turn: preparing a million keys takes half a
        minute.
        """
        return 12 * self.request_timeout_s

    @property
    def election_ticks(self) -> int:
        """Election time-outs are drawn from [election_ticks, 2 * election_ticks)."""
        return self.election_timeout_ms // self.tick_ms

    @property
    def heartbeat_ticks(self) -> int:
        """Between two heartbeats of a leader."""
        return self.heartbeat_ms // self.tick_ms

    @property
    def read_replica_ticks(self) -> int:
        """The same for read replicas, which elect nobody: often enough to count as reachable."""
        return max(self.heartbeat_ticks, self.election_ticks // 4)

    @property
    def has_discovery(self) -> bool:
        """Whether there is anywhere to look for peers; without, a cluster of one starts at once."""
        return bool(self.retry_join or self.join_srv)
