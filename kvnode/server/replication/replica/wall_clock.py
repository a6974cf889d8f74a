"""The time of day, checked against other members' clocks (RC-83).

Every node regularly reads the voters' clocks. With three or more clocks, including its own, a node can
tell that its own is wrong, and then uses the median. With two, it can only report that they differ.
In both cases, a deadline permits a deletion only after at least two clocks have passed it. A lone node
counts its running time instead (``known_time``).

Readings may be older than they seem:

- If the two local clocks disagree about their age, they confirm nothing and are taken again. Until then,
  ``time`` assumes that the wall clock has jumped, because a node cannot tell which of the two is right.
- A hypervisor can freeze both local clocks. The other members then usually elect a leader, so a new leader
  confirms no stamp by earlier readings. If they cannot elect one, the leader finds the lost time in its next
  readings, and doubts the stamps that it has made since the previous ones. Until those next readings, a
  thawed node cannot know better: a backup, a restore or a change of leader may keep such a stamp.
"""

import math
from collections.abc import Callable
from datetime import UTC, datetime
from statistics import median_high, median_low
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store.encoding.ttls import stamp_time
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.known_time import (
    ERROR_MAX_S,
    NO_SPAN,
    KnownTime,
    RunningTime,
    Span,
)
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

INTERVAL_S: Final = 10.0
ROUND_TRIP_MAX_S: Final = 1.0
"""A slower response is discarded, because its delay would look like skew."""
SKEW_MAX_S: Final = 5.0
"""A larger difference between clocks is reported and corrected."""
SAVE_INTERVAL_S: Final = 60.0
"""A lone node loses at most this much of its running time when its host stops."""
_READINGS_AGE_MAX_S: Final = 3 * INTERVAL_S
_TIME_MAX: Final = 1e11
"""Limits a peer's time to the range of ``datetime``."""

TIME: Final = PeerMethod("time", Audience.MEMBERS, None, float)

_CLOCK_SKEWED: Final = declare(
    "clock_skewed",
    Severity.PROBLEM,
    meaning="The node's clock differs from those of the other members.",
    remedy="Synchronize the clock of its host.",
    is_public=True,
    urgency=40,
    stores_writes=True,
)


class WallClock:
    """One node's view of the time of day.

    Attributes:
        local: Returns the Unix time of this machine's clock.
        read_at: The monotonic time at which the last round of readings began.
        is_agreed: Whether most clocks showed the same time then. Otherwise ``known`` may lag far behind.
    """

    def __init__(
        self,
        node: NodeContext,
        local: Callable[[], float],
    ) -> None:
        self.local = local
        self._node = node
        self._readings: list[float] = []
        """The times that other members reported in the last round, in ascending order."""
        self.read_at = -math.inf
        self.is_agreed = False
        self._offset = local() - node.scheduler.time()
        """The local time of day minus the monotonic time, at ``read_at``."""
        self._next_at = -math.inf
        self._requested_at = -math.inf
        """The monotonic time of the last ``read_now``."""
        self._read_in_term = 0
        self._doubted = NO_SPAN
        self._running = RunningTime(node.identity.running_time)
        self._running.observe(local(), node.scheduler.time())
        self._saved_at = -math.inf
        self._was_skewed = False
        node.serve(TIME, self.serve_time)
        node.conditions.watch(_CLOCK_SKEWED, lambda: self.problem)

    def time(self) -> float:
        """Return the Unix time: the local clock's, unless the other clocks show that it is wrong."""
        local = self.local()
        skew = self._skew_of(local) if len(self._readings) >= 2 else 0.0
        return local - skew if abs(skew) > SKEW_MAX_S else local

    def now(self) -> datetime:
        """Return ``time`` as a ``datetime`` in UTC."""
        return datetime.fromtimestamp(self.time(), UTC)

    def known(self) -> KnownTime:
        """Return the time that has passed even if any one clock is wrong. It may lag behind."""
        if self._is_alone():
            self._running.observe(self.time(), self._node.scheduler.time())
            return KnownTime(tuple(self._running.spans))
        if not self._has_readings():
            return KnownTime()
        # The readings are not extrapolated, because that would rely on this machine's clock again.
        times = sorted([self.local(), *self._readings])
        passed = Span(0.0, times[(len(times) - 1) // 2])
        return KnownTime((passed,), is_confirmed=True, doubted=self._doubted)

    def has_passed(self, deadline: float, lifetime_s: float) -> bool:
        """Whether a Unix time has passed even if any one clock is wrong. This may become true late.

        Args:
            deadline: The time at which the data expires.
            lifetime_s: How long before ``deadline`` the data was created. A lone node must have run for
                this long since then.
        """
        return self.known().before(lifetime_s) >= deadline - lifetime_s

    def confirms(self, time: float) -> bool:
        """Whether a stamp with this Unix time is not too early, even if any one clock is wrong."""
        return self._can_confirm() and time >= self._latest() - ERROR_MAX_S

    def trusts(self, stamp_us: int) -> bool:
        """Whether a ``stamp_time`` can start a lifetime: it is comparable, and not in the future."""
        is_plausible = 0 < stamp_us / 1e6 <= self.time() + 2 * SKEW_MAX_S
        return is_plausible and self.known().can_read(stamp_us)

    def countdown_start_us(self) -> int:
        """Return the ``stamp_time`` at which a countdown may start now."""
        if self._can_confirm():
            return stamp_time(self._latest(), is_confirmed=True)
        return stamp_time(self.time(), is_confirmed=False)

    @property
    def has_new_readings(self) -> bool:
        """Whether the other clocks have been read since the last ``read_now``."""
        return self.read_at >= self._requested_at

    def _can_confirm(self) -> bool:
        return self.has_new_readings and self._has_readings()

    def _is_alone(self) -> bool:
        return len(self._node.raft.membership.members) == 1

    def _has_readings(self) -> bool:
        age_s = self._node.scheduler.time() - self.read_at
        is_current = age_s <= _READINGS_AGE_MAX_S and not self._has_drifted()
        return bool(self._readings) and is_current and not self._is_alone()

    def _has_drifted(self) -> bool:
        return abs(self._drift_s()) > ERROR_MAX_S

    def _drift_s(self) -> float:
        """Return how much further the local wall clock has advanced since ``read_at`` than the monotonic."""
        return self.local() - self._node.scheduler.time() - self._offset

    def _latest(self) -> float:
        """Return the latest time that it can be."""
        age_s = self._node.scheduler.time() - self.read_at + max(0.0, self._drift_s())
        return median_high([self.local(), *[reading + age_s for reading in self._readings]])

    @property
    def skew_s(self) -> float:
        """The seconds by which the local clock is ahead of the median, or of the only other clock."""
        return self._skew_of(self.local())

    @property
    def problem(self) -> str:
        """A message for the operator if the local clock is skewed. Otherwise empty."""
        skew = self.skew_s
        if abs(skew) <= SKEW_MAX_S:
            return ""
        direction = "ahead of" if skew > 0 else "behind"
        return f"its clock is {abs(skew):.0f} s {direction} the other members; check NTP"

    def _skew_of(self, local: float) -> float:
        readings, age_s = self._readings, self._node.scheduler.time() - self.read_at
        if not readings or age_s > _READINGS_AGE_MAX_S:
            return 0.0
        # Between these two readings, the local clock is itself a median of all clocks.
        low = max(0, len(readings) // 2 - 1)
        return local - min(max(local, readings[low] + age_s), readings[-1 - low] + age_s)

    def read_now(self) -> None:
        """Read the other clocks without waiting for the next round, and confirm no stamp until then."""
        self._next_at, self._requested_at = -math.inf, self._node.scheduler.time()
        self.run(self._requested_at)

    def run(self, now: float) -> None:
        """Record the running time, and read the other clocks if a round is due. Called every second."""
        self._running.observe(self.time(), self._node.scheduler.time())
        if self._is_alone() and now >= self._saved_at + SAVE_INTERVAL_S:
            self._saved_at = now
            self._node.identity.save_running_time(self._running.encode())
        is_due = now >= self._next_at or self._has_drifted()
        if not is_due or not (peers := self._peers()):
            return
        self._next_at = now + INTERVAL_S
        offset = self.local() - now
        node, pending = self._node, len(peers)
        readings: list[float] = []

        def on_response(value: float | None, _error: KvnodeError | None) -> None:
            nonlocal pending
            pending -= 1
            is_prompt = node.scheduler.time() - now <= ROUND_TRIP_MAX_S
            if is_prompt and value is not None and 0 <= value < _TIME_MAX:
                readings.append(value)
            if not pending and readings and now >= self.read_at:
                times = [now + offset, *readings]
                if node.is_leader and self._read_in_term == node.raft.term:
                    self._check_stamps(now - self.read_at, median_high(times))
                self.is_agreed = median_high(times) - median_low(times) <= SKEW_MAX_S
                self._readings, self.read_at, self._offset = sorted(readings), now, offset
                self._read_in_term = node.raft.term
                self._log_change()

        for peer in peers:
            node.peers.call(peer, TIME, None, ROUND_TRIP_MAX_S, on_response)

    def _check_stamps(self, age_s: float, time: float) -> None:
        """Doubt the stamps that the last readings have confirmed, if those are older than they seem.

        Args:
            age_s: Their age by the monotonic clock.
            time: The Unix time by the new readings.
        """
        read_time = median_high([self.read_at + self._offset, *self._readings])
        if time - read_time > age_s + ERROR_MAX_S:
            # A confirmed stamp is at most ERROR_MAX_S before the readings' time, or SKEW_MAX_S after it.
            first = read_time - ERROR_MAX_S
            last = read_time + min(age_s + ROUND_TRIP_MAX_S, _READINGS_AGE_MAX_S) + SKEW_MAX_S
            self._doubted = Span(first, min(last, time) - first)

    def _peers(self) -> list[NodeId]:
        """Return the connected voters, plus other members if there are too few."""
        membership, connected = self._node.raft.membership, self._node.transport.connected()
        peers = [peer for peer in membership.nodes() if connected.get(peer)]
        voters = [peer for peer in peers if peer in membership.voters]
        others = [peer for peer in peers if peer not in membership.voters]
        return (voters + others)[: max(2, len(voters))]

    def _log_change(self) -> None:
        is_skewed = bool(self.problem)
        if is_skewed != self._was_skewed:
            self._was_skewed = is_skewed
            event = "clock_skewed" if is_skewed else "clock_synchronized"
            self._node.trace(event, {"seconds": round(self.skew_s, 1)})

    def serve_time(self, _sender: Hello, _payload: None, done: Done[float]) -> None:
        """Respond with the uncorrected local time, so that every reading is independent."""
        done(float(self.local()), None)
