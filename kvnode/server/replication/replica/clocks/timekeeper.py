"""The leader continues the cluster's count of time, and logs its marks (``store.cluster_time``, RC-83).

Each round notes the applied index and the count, and only then asks the other members for the time of day.
So no reading precedes the mark, even if this machine has been frozen. The count advances by the time for
which the leader has run, and by what a quorum's wall clocks prove to have been lost since they last agreed.

Below feature level 9 the count stays with the leader, and the first entry carries it over.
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
from kvnode.server.replication.replica.wall_clock import INTERVAL_S, SKEW_MAX_S, WallClock

PROMPT_S: Final = 0.2
"""The time between marks after a write for which an outage should count, which it does only behind a mark."""
DUE_S: Final = 1.0
"""The same while a key is due within ``IN_USE_S``, so that the next leader can recognize an outage."""
IN_USE_S: Final = 60.0
"""The same while a key has a TTL, or keys or ACLs change. It is less if ``history_keep_s`` is short."""
IDLE_S: Final = 600.0


class Timekeeper:
    """Keeps the time while this node is the leader.

    Attributes:
        due_in_s: The time until the next key expires, at least. ``KeyTimers`` sets it and ``wanted_upto``.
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
        self.due_in_s, self.wanted_upto, self._changed_at = math.inf, 0, 0
        self._time: ClusterTime | None = None
        """The result of the last round, which the log may not have yet."""
        self._logged = ClusterTime()
        self._offset = 0
        """The count minus the time for which the leader has run."""
        self._is_reading = self._is_logging = self._is_doubted = False
        self._began_at = self._node.scheduler.time()
        self._read_at = self._save_at = -math.inf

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
        """Start a round, and record its result, if those are due."""
        store, now = self._node.store, self._node.scheduler.time()
        if self._time is None:
            if store.applied_index < self._clock.inherited_index:
                return
            time = self._logged = read_time(store.engine.get)
            if (
                not time.marks
            ):  # a new count begins at the end of the last outage that this node has seen
                time = time._replace(now=int(min(now - self._clock.resumed_at, IN_USE_S) * SECOND))
            self._time = self._with_saved(time) if self._wall_clock.is_alone else time
            self._offset = self._time.now - self._ran()
            # Otherwise a series of short terms would never date a write.
            self.wanted_upto = max(self.wanted_upto, store.meta.kv_index)
        pause_s = min(self._pause_s(self._time, has_changes=True), INTERVAL_S)
        if not self._is_reading and (now >= self._read_at + pause_s or not self.is_current):
            self._is_reading = True
            self._changed_at = max(store.meta.kv_index, read_acl_index(store.engine.get))
            start = self._clock.term, now, store.data_index, self._ran() + self._offset
            self._wall_clock.read(partial(self._end_round, start))
        if self.is_current and not self._is_logging and store.level() >= Feature.CLUSTER_TIME.level:
            self._log(self._time, self._logged)
        if now >= self._save_at and self._wall_clock.is_alone and not store.is_new:
            # A lone node saves its time often after a start, so that short runs add up.
            longest_s = 5.0 if self.due_in_s < math.inf else IN_USE_S
            self._save_at = now + min(max(1.0, (now - self._began_at) / 10), longest_s)
            self._node.identity.save_running_time(msgpack.packb(self.time()))

    def _pause_s(self, last: ClusterTime, *, has_changes: bool) -> float:
        """Return how long the next mark can wait after ``last``."""
        if self.wanted_upto > last.marked_upto:
            return PROMPT_S
        # Without clocks that agree, an election loses the time since the last mark.
        if self.due_in_s < (math.inf if self._is_doubted else IN_USE_S):
            return DUE_S
        in_use_s = min(max(DUE_S, (self._node.settings.history_keep_s or math.inf) / 100), IN_USE_S)
        return in_use_s if has_changes else IN_USE_S if self.due_in_s < math.inf else IDLE_S

    def _end_round(self, start: tuple[object, float, int, int], earliest: int, latest: int) -> None:
        before, (term, started_at, index, count) = self._time, start
        if term != self._clock.term or before is None:
            return
        time = before._replace(now=count).proven(earliest)
        # A follower cannot tell an outage from its own pause or restart, but the wall clocks can.
        is_suspected = self._clock.resumed_at > max(self._read_at, self._began_at - OUTAGE_MIN_S)
        is_refuted = 0 < latest - before.earliest <= OUTAGE_MIN_S * SECOND
        is_restored = before.marked_upto < self._node.store.restored_index <= index
        if (is_suspected and not is_refuted) or is_restored:
            time = time._replace(resumed=time.now)
        elif (lost := time.now - count) > OUTAGE_MIN_S * SECOND:
            # If it is proven only now, the outage has had its grace.
            is_new = before.settled == before.marked_upto
            time = time._replace(resumed=time.now if is_new else time.resumed + lost)
        if index > time.marked_upto:
            time = time._replace(marks=(*time.marks, (index, time.now)))
        is_agreed = earliest and latest - earliest <= SKEW_MAX_S * SECOND
        self._is_doubted = not (is_agreed or self._wall_clock.is_alone)
        if not (self._is_doubted and time.epoch):
            epoch = max(0, latest - time.now) if is_agreed else 0
            # A median that moves back and forth between two clocks must not be counted each time.
            is_noise = 0 < time.epoch - epoch <= SKEW_MAX_S * SECOND
            time = time._replace(epoch=time.epoch if is_noise else epoch, settled=time.marked_upto)
        self._time = time if len(time.marks) % 64 else time.thinned()
        self._offset = max(self._offset, time.now - self._ran())
        self._read_at, self._is_reading = started_at, False

    def _log(self, time: ClusterTime, logged: ClusterTime) -> None:
        pause_s = self._pause_s(logged, has_changes=self._changed_at > logged.marked_upto)
        if time is logged or (pause_s > DUE_S and time.now < logged.now + pause_s * SECOND):
            return

        def done(succeeded: bool) -> None:
            self._is_logging, self._logged = False, time if succeeded else logged

        self._is_logging = True
        after = logged.marked_upto if set(logged.marks[-1:]) <= set(time.marks) else logged.settled
        marks = tuple(mark for mark in time.marks if mark[0] > after)
        news = time._replace(marks=marks, uptime=() if logged.marks else time.uptime)
        self._propose(MarkTime(news, after), self._clock.in_this_term(done))

    def _with_saved(self, time: ClusterTime) -> ClusterTime:
        """Continue from a lone node's file, unless the log is ahead of it or lacks entries that it dates."""
        with suppress(ValueError, TypeError):
            fields = msgpack.unpackb(self._node.identity.running_time, use_list=False)
            if len(fields) == len(ClusterTime._fields):
                saved = ClusterTime(*fields)
                is_usable = time.marked_upto <= saved.marked_upto <= self._node.store.data_index
                return saved if is_usable and saved.now >= self._logged.now else time
            if not time.marks:
                return time._replace(uptime=self._uptime_at_level_8(*fields))
        return time

    def _uptime_at_level_8(self, offset_s: float, spans: list[tuple[float, float]]) -> Pairs:
        """Convert that level's file. Its last span goes on if both clocks still differ by ``offset_s``."""
        local = self._wall_clock.local()
        ranges = [(start, min(start + seconds, local)) for start, seconds in spans]
        if ranges and abs(local - self._node.scheduler.time() - offset_s) <= 1:
            ranges[-1] = ranges[-1][0], local - 1
        return tuple((int(a * SECOND), int(b * SECOND)) for a, b in ranges if 0 <= a < b)
