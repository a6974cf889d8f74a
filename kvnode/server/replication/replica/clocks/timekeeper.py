"""The leader continues the cluster's count of time, and logs its marks (``store.cluster_time``, RC-83).

Each round notes the applied index and the count, and only then asks the other members for the time of day.
So no reading precedes the mark, even if this machine has been frozen. The count advances by the time for
which the leader has run, or by what a quorum's wall clocks prove to have passed since the previous round, if
that is more.

Below feature level 9 the count stays in the leader's memory, and the first entry carries it over.
"""

import math
from contextlib import suppress
from functools import partial
from typing import Final

import msgpack

from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime, Pairs, read_time
from kvnode.server.core.store.commands.acl import read_acl_index
from kvnode.server.core.store.commands.kv_expiry import MarkTime
from kvnode.server.replication.replica.clocks.leader_clock import OUTAGE_MIN_S, LeaderClock, Propose
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.wall_clock import INTERVAL_S, WallClock

WITH_KEYS_S: Final = 1.0
"""The time between marks while a key has a TTL."""
PROMPT_S: Final = 0.2
"""The same after a write for which an outage should count, which it does only behind a mark."""
WITH_CHANGES_S: Final = 60.0
"""The same while keys or ACLs change. It is less if ``history_keep_s`` is short."""
IDLE_S: Final = 600.0
_SAVE_S: Final = 60.0
"""A lone node saves its count this often, and more often after a start, so that short runs add up."""


class Timekeeper:
    """Keeps the time while this node is the leader.

    Attributes:
        has_keys: Whether a key has a TTL. ``KeyTimers`` sets it.
        wanted_upto: An index that needs a prompt mark.
    """

    def __init__(
        self, node: NodeContext, clock: LeaderClock, wall_clock: WallClock, propose: Propose
    ) -> None:
        self._node = node
        self._clock = clock
        self._wall_clock = wall_clock
        self._propose = propose
        self.stop()

    def stop(self) -> None:
        """Forget the count, which another leader may continue."""
        self.has_keys = self._is_reading = self._is_logging = False
        self._time: ClusterTime | None = None
        """The result of the last round, which the log may not have yet."""
        self._logged = ClusterTime()
        self._log_after_s = math.inf
        """How long the log can wait for the last round."""
        self.wanted_upto = 0
        self._offset = 0
        """The count minus the time for which the leader has run."""
        self._began_at = self._node.scheduler.time()
        self._read_at = self._saved_at = -math.inf

    begin = stop

    def time(self) -> ClusterTime:
        """Return the present time on the leader, and the last recorded one elsewhere."""
        if self._time is None:
            return read_time(self._node.store.engine.get)
        return self._time._replace(now=self._ran() + self._offset)

    @property
    def is_current(self) -> bool:
        """Whether this node is the leader, and a round has followed the last outage or restore."""
        time, restored = self._time, self._node.store.restored_index
        is_after_outage = self._clock.resumed_at <= self._read_at
        return time is not None and is_after_outage and restored <= time.marked_upto

    def _ran(self) -> int:
        self._clock.advance()
        return int(self._clock.ran * SECOND)

    def run(self) -> None:
        """Start a round, and log its result, if those are due."""
        node, store = self._node, self._node.store
        if self._time is None:
            if store.applied_index < self._clock.inherited_index:
                return
            self._time = self._continue(read_time(store.engine.get))
        now = node.scheduler.time()
        pause_s = WITH_KEYS_S if self.has_keys else min(self._with_changes_s(), INTERVAL_S)
        if self.wanted_upto > self._time.marked_upto:
            pause_s = PROMPT_S
        if not self._is_reading and (now >= self._read_at + pause_s or not self.is_current):
            self._is_reading = True
            changed_at = max(store.meta.kv_index, read_acl_index(store.engine.get))
            count = self._ran() + self._offset
            self._wall_clock.read(
                partial(self._end_round, self._clock.term, now, store.data_index, changed_at, count)
            )
        if store.level() >= Feature.CLUSTER_TIME.level and self._read_at > -math.inf:
            self._log(0 if self.has_keys else self._log_after_s)
            self._save(now)

    def _with_changes_s(self) -> float:
        keep_s = self._node.settings.history_keep_s or math.inf
        return min(max(WITH_KEYS_S, keep_s / 100), WITH_CHANGES_S)

    def _end_round(
        self,
        term: int | None,
        started_at: float,
        index: int,
        changed_at: int,
        count: int,
        earliest: int,
        latest: int,
    ) -> None:
        before = self._time
        if term != self._clock.term or before is None:
            return
        self._is_reading = False
        resumed_at = self._clock.resumed_at
        is_prompt = started_at < max(self._began_at, resumed_at) + OUTAGE_MIN_S
        if is_prompt and not (self.is_current or latest or self._wall_clock.is_alone):
            return  # without readings an outage would never count, so the next tick tries again
        proven = before.now + earliest - before.latest if before.latest else 0
        now = max(count, proven)
        # A follower cannot tell an outage from its own pause or restart, but the wall clocks can.
        is_suspected = resumed_at > max(self._read_at, self._began_at - OUTAGE_MIN_S)
        is_refuted = 0 < latest - before.earliest <= OUTAGE_MIN_S * SECOND
        has_resumed = (
            proven - count > OUTAGE_MIN_S * SECOND
            or (is_suspected and not is_refuted)
            or before.marked_upto < self._node.store.restored_index <= index
        )
        marks = before.marks + ((index, now),) * (index > before.marked_upto)
        resumed = now if has_resumed else before.resumed
        time = ClusterTime(now, earliest, latest, resumed, marks, before.uptime)
        self._time = time if len(marks) % 64 else time.thinned()
        self._offset = max(self._offset, now - self._ran())
        self._log_after_s = IDLE_S
        if changed_at > self._logged.marked_upto:
            # Otherwise a series of short terms would never date a write.
            is_first = self._read_at == -math.inf
            self._log_after_s = 0 if is_first else self._with_changes_s()
        self._read_at = started_at

    def _log(self, pause_s: float) -> None:
        time, logged = self._time, self._logged
        if (
            time is None
            or self._is_logging
            or time is logged
            or time.now < logged.now + pause_s * SECOND
        ):
            return

        def done(succeeded: bool) -> None:
            self._is_logging = False
            if succeeded:
                self._logged = time

        self._is_logging = True
        marks = tuple(mark for mark in time.marks if mark[0] > logged.marked_upto)
        command = MarkTime(time._replace(marks=marks, uptime=() if logged.marks else time.uptime))
        self._propose(command, self._clock.in_this_term(done))

    def _continue(self, time: ClusterTime) -> ClusterTime:
        """Continue from the log, and on a lone node from its file. Without that, deadlines pass later."""
        self._logged, now = time, time.now
        if self._wall_clock.is_alone:
            with suppress(ValueError, TypeError):
                head, saved = msgpack.unpackb(self._node.identity.running_time)
                if not time.marks:
                    time = time._replace(uptime=self._uptime_at_level_8(head, saved))
                elif head == time.marked_upto:
                    now = max(now, int(saved * SECOND))
        self._offset = now - self._ran()
        return time

    def _uptime_at_level_8(self, offset_s: float, spans: list[tuple[float, float]]) -> Pairs:
        """Convert that level's file. Its last span goes on if both clocks still differ by ``offset_s``."""
        local = self._wall_clock.local()
        ranges = [(start, min(start + seconds, local)) for start, seconds in spans]
        if ranges and abs(local - self._node.scheduler.time() - offset_s) <= 1:
            ranges[-1] = ranges[-1][0], local - 1
        return tuple((int(a * SECOND), int(b * SECOND)) for a, b in ranges if 0 <= a < b)

    def _save(self, now: float) -> None:
        pause_s = min(max(1.0, (now - self._began_at) / 10), _SAVE_S)
        if now >= self._saved_at + pause_s and self._logged.marks and self._wall_clock.is_alone:
            self._saved_at = now
            state = self._logged.marked_upto, self.time().now / SECOND
            self._node.identity.save_running_time(msgpack.packb(state))
