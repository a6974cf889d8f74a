"""The time of day, checked against other members' clocks.

Every node regularly reads the voters' clocks. With three or more clocks, including its own, a node can tell
that its own is wrong, and then uses the median. With two, it can only report that they differ. No deletion
depends on one clock; see ``store.cluster_time``.
"""

import math
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError, NotNow
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

INTERVAL_S: Final = 10.0
ROUND_TRIP_MAX_S: Final = 1.0
"""A slower response is discarded, because its delay would look like skew."""
SKEW_MAX_S: Final = 5.0
"""A larger difference between clocks is reported and corrected."""
_READINGS_AGE_MAX_S: Final = 3 * INTERVAL_S
_RETRY_S: Final = 0.1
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
        read_at: The monotonic time at which the last successful round of readings began.
    """

    def __init__(self, node: NodeContext, local: Callable[[], float]) -> None:
        self.local = local
        self._node = node
        self._readings: list[float] = []
        """The times that other members reported in the last round, in ascending order."""
        self.read_at = self._next_at = -math.inf
        self._offset = local() - node.scheduler.time()
        """The local time of day minus the monotonic time, at ``read_at``."""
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

    def judge(self, has_expired: Callable[[datetime], bool]) -> bool:
        """Return the result of a test at the present time.

        Raises:
            NotNow: The result depends on whether the wall clock or the monotonic one has just jumped.
        """
        verdict = has_expired(self.now())
        if self._has_jumped() and verdict != has_expired(datetime.fromtimestamp(self.local(), UTC)):
            if self._node.scheduler.time() >= self._next_at - INTERVAL_S + _RETRY_S:
                self.read(lambda _earliest, _latest: None)
            raise NotNow(
                "this node's clock has jumped, so it cannot tell whether the token has expired"
            )
        return verdict

    @property
    def is_alone(self) -> bool:
        """Whether the cluster has no other clock."""
        return len(self._node.raft.membership.members) == 1

    def _has_jumped(self) -> bool:
        return abs(self.local() - self._node.scheduler.time() - self._offset) > ROUND_TRIP_MAX_S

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

    def run(self, now: float) -> None:
        """Read the other clocks if a round is due. Called every second."""
        if now >= self._next_at or self._has_jumped():
            self.read(lambda _earliest, _latest: None)

    def read(self, done: Callable[[int, int], None]) -> None:
        """Read the other clocks, and call ``done`` with two Unix times in microseconds.

        A quorum of at least two clocks has reached the first, and one has not passed the second. So a true
        time between this call and ``done`` lies in that range, even if one clock is wrong. With too few
        readings, both are 0.
        """
        node, peers, local = self._node, self._peers(), self.local()
        if not peers:
            done(0, 0)
            return
        now, pending = node.scheduler.time(), len(peers)
        self._next_at = now + INTERVAL_S
        readings: list[float] = []

        def on_response(value: float | None, _error: KvnodeError | None) -> None:
            nonlocal pending
            pending -= 1
            is_prompt = node.scheduler.time() - now <= ROUND_TRIP_MAX_S
            if is_prompt and value is not None and 0 <= value < _TIME_MAX:
                readings.append(value)
            if pending:
                return
            if readings and now >= self.read_at:
                self._readings, self.read_at, self._offset = sorted(readings), now, local - now
                self._log_change()
            times = sorted(max(0, int(time * 1e6)) for time in (local, *readings))
            quorum = max(2, len(node.raft.membership.voters) // 2 + 1)
            done(*sorted((times[-quorum], times[quorum - 1])) if len(times) >= quorum else (0, 0))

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
