"""The time of day, checked against other members' clocks (RC-83).

Every node regularly reads the voters' clocks. With three or more clocks, including its own, a node can
tell that its own is wrong, and then uses the median. With two, it can only report that they differ.
In both cases, a deadline permits a deletion only after at least two clocks have passed it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from kvnode.conditions import Severity, declare
from kvnode.errors import KvnodeError
from kvnode.ports import Done, Hello
from kvnode.raft.types import NodeId
from kvnode.replica.methods import Audience, PeerMethod
from kvnode.replica.node import NodeContext

INTERVAL_S: Final = 10.0
ROUND_TRIP_MAX_S: Final = 1.0
"""A slower response is discarded, because its delay would look like skew."""
SKEW_MAX_S: Final = 5.0
"""A larger difference between clocks is reported and corrected."""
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
)


class WallClock:
    """One node's view of the time of day.

    Attributes:
        local: Returns the Unix time of this machine's clock.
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
        self._read_at = -math.inf
        self._next_at = -math.inf
        self._steady_since = node.scheduler.time()
        """The monotonic time at which the process started or the local clock last jumped."""
        self._offset = local() - self._steady_since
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

    def has_passed(self, deadline: float, lifetime_s: float) -> bool:
        """Whether a Unix time has passed even if any one clock is wrong. This may become true late.

        Args:
            deadline: The time at which the data expires.
            lifetime_s: How long before ``deadline`` the data was created. The only member of a cluster
                has no second clock, so it requires that its own has run for this long without a jump.
        """
        node = self._node
        if len(node.raft.membership.members) == 1:
            return self.local() >= deadline and self._steady_s() >= lifetime_s
        if not self._readings or node.scheduler.time() - self._read_at > _READINGS_AGE_MAX_S:
            return False
        # The readings are not extrapolated, because that would rely on this machine's clock again.
        times = sorted([self.local(), *self._readings])
        return times[(len(times) - 1) // 2] >= deadline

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
        readings, age_s = self._readings, self._node.scheduler.time() - self._read_at
        if not readings or age_s > _READINGS_AGE_MAX_S:
            return 0.0
        # Between these two readings, the local clock is itself a median of all clocks.
        low = max(0, len(readings) // 2 - 1)
        return local - min(max(local, readings[low] + age_s), readings[-1 - low] + age_s)

    def _steady_s(self) -> float:
        """Return how long the local clock has kept pace with the monotonic one."""
        now = self._node.scheduler.time()
        before, self._offset = self._offset, self.local() - now
        if abs(self._offset - before) > SKEW_MAX_S:
            self._steady_since = now
        return now - self._steady_since

    def run(self, now: float) -> None:
        """Read the other clocks if a round is due. Called about once a second."""
        self._steady_s()
        if now < self._next_at or not (peers := self._peers()):
            return
        self._next_at = now + INTERVAL_S
        node, pending = self._node, len(peers)
        readings: list[float] = []

        def on_response(value: float | None, _error: KvnodeError | None) -> None:
            nonlocal pending
            pending -= 1
            is_prompt = node.scheduler.time() - now <= ROUND_TRIP_MAX_S
            if is_prompt and value is not None and 0 <= value < _TIME_MAX:
                readings.append(value)
            if not pending and readings:
                self._readings, self._read_at = sorted(readings), now
                self._log_change()

        for peer in peers:
            node.peers.call(peer, TIME, None, ROUND_TRIP_MAX_S, on_response)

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
