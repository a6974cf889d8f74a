"""The time that has certainly passed, even if one clock is wrong (RC-83).

Several members know that from each other's clocks. A lone node has only its monotonic clock, so it counts
the time for which it has run. That excludes a jump of its clock, and the time for which its host was off,
because it cannot tell the two apart.
"""

import math
from contextlib import suppress
from typing import Final, NamedTuple

import msgpack

from kvnode.server.core.store.encoding.ttls import Countdown, is_confirmed_stamp

ERROR_MAX_S: Final = 1.0
"""A stamp may be this much too early, and a clock may step this far without ending a span."""
SPANS_MAX: Final = 64


class Span(NamedTuple):
    """A stretch of Unix time."""

    start: float
    seconds: float

    def includes(self, time: float) -> bool:
        """Whether a Unix time lies in the stretch."""
        return 0 <= time - self.start < self.seconds


NO_SPAN: Final = Span(0.0, 0.0)


class KnownTime(NamedTuple):
    """What one node knew at one moment."""

    spans: tuple[Span, ...] = ()
    """The stretches of time that have passed, in order and without overlaps. Empty if nothing is known."""
    is_confirmed: bool = False
    """Whether other members' clocks were compared. Otherwise the spans are this node's running time."""
    doubted: Span = NO_SPAN
    """The times of the stamps that this node may have confirmed after its clocks had stood still."""

    def since(self, time: float) -> float:
        """Return the seconds that have passed since a Unix time, at least."""
        return sum(min(max(start + seconds - time, 0), seconds) for start, seconds in self.spans)

    def before(self, age_s: float) -> float:
        """Return the latest Unix time that is at least ``age_s`` old, or minus infinity."""
        for start, seconds in reversed(self.spans):
            if seconds >= age_s:
                return start + seconds - age_s
            age_s -= seconds
        return -math.inf

    def can_read(self, stamp_us: int) -> bool:
        """Whether a ``stamp_time`` is comparable. An unconfirmed or doubted one may be far too early."""
        is_comparable = is_confirmed_stamp(stamp_us) or not self.is_confirmed
        return is_comparable and not self.doubted.includes(stamp_us / 1e6)

    def left_ns(self, countdown: Countdown) -> int:
        """Return the nanoseconds that remain of a countdown, at most."""
        passed_s = (
            self.since(countdown.at_us / 1e6 + ERROR_MAX_S) if self.can_read(countdown.at_us) else 0
        )
        return max(0, countdown.left_ns - int(passed_s * 1e9))


class RunningTime:
    """Records the spans in which the time of day kept pace with the monotonic clock.

    That clock belongs to the host, so a span continues across a restart of the process.
    """

    def __init__(self, saved: bytes) -> None:
        """Continue from the result of ``encode``. Without it, deadlines pass later."""
        self.spans: list[Span] = []
        self._offset = math.inf
        """The time of day minus the monotonic time, in the last span."""
        with suppress(ValueError, TypeError):
            offset, spans = msgpack.unpackb(saved)
            self.spans, self._offset = [Span(*map(float, span)) for span in spans], float(offset)

    def encode(self) -> bytes:
        """Return the state for the next process."""
        data: bytes = msgpack.packb((self._offset, self.spans))
        return data

    def observe(self, time: float, monotonic: float) -> None:
        """Record the present readings of both clocks."""
        spans = self.spans
        if spans and abs(time - monotonic - self._offset) <= ERROR_MAX_S:
            start = spans[-1].start
            if (seconds := min(time, monotonic + self._offset) - start) >= 0:
                spans[-1] = Span(start, seconds)
                return
        # If the clock was set back, the same times will be used again.
        spans = [
            Span(start, min(seconds, time - start)) for start, seconds in spans if start < time
        ]
        if len(spans) >= SPANS_MAX:
            spans[:2] = [Span(spans[0].start, spans[0].seconds + spans[1].seconds)]
        self.spans, self._offset = [*spans, Span(time, 0.0)], time - monotonic
