"""The cluster's count of time, by which keys, old values and expired tokens leave (RC-83, decision 0028).

The count never advances faster than the true time, even if one clock is wrong. A *mark* pairs an index with
the count at a moment by which that index had been applied. So whatever happened at an index is at least as
old as the first mark from there on. Only the leader's ``Timekeeper`` reads clocks. Times are microseconds.
"""

from bisect import bisect_left, bisect_right
from itertools import pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.records import RETENTION
from kvnode.server.core.store.encoding.retention import Get, decode_summary, encode_summary
from kvnode.server.core.store.encoding.ttls import KeyTtl, is_confirmed_stamp
from kvnode.server.core.store.encoding.validation import Int63

SECOND: Final = 1_000_000
TIME_PREFIX: Final = RETENTION + b"u"
_RECENT_KEY: Final = TIME_PREFIX + b"r"
_OLDER_KEY: Final = TIME_PREFIX + b"o"
_RECENT_MARKS_MAX: Final = 32
"""The long row of the older marks is rewritten only when the short one overflows."""
_PRECISION: Final = 100
"""Thinning the marks understates an age by at most one part in this many."""
_STAMP_ERROR: Final = 2 * SECOND

Pairs = tuple[tuple[Int63, Int63], ...]


@since(Feature.CLUSTER_TIME)
class ClusterTime(NamedTuple):
    """The count at one moment, and the marks up to then."""

    now: Int63 = 0
    earliest: Int63 = 0
    """A Unix time that a quorum's wall clocks had reached at that moment, or 0."""
    epoch: Int63 = 0
    """The count may advance up to the Unix time minus this. It is 0 until the clocks have agreed."""
    settled: Int63 = 0
    """The marks after this index were made while the clocks did not agree, so they may still move."""
    resumed: Int63 = 0
    """The count at the end of the last outage or restore."""
    marks: Pairs = ()
    """Indexes and counts, in ascending order."""
    uptime: Pairs = ()
    """The ranges of Unix time in which a lone node of level 8 ran, before the first mark."""

    @property
    def marked_upto(self) -> int:
        """The index of the last mark, or 0."""
        return self.marks[-1][0] if self.marks else 0

    def age(self, index: int, stamp: int = 0) -> int:
        """Return the time that has at least passed since an index.

        Args:
            index: A data index.
            stamp: The Unix time that level 8 or an archive has stored for it. It may prove a higher age.
        """
        at = bisect_left(self.marks, index, key=itemgetter(0))
        age = self.now - self.marks[at][1] if at < len(self.marks) else 0
        start = stamp + _STAMP_ERROR
        if stamp and not at:
            age += sum(max(0, last - max(first, start)) for first, last in self.uptime)
        return max(age, self.earliest - start) if is_confirmed_stamp(stamp) else age

    def old_upto(self, age: float) -> int:
        """Return the highest marked index that has at least this age, or 0."""
        at = bisect_right(self.marks, self.now - age, key=itemgetter(1))
        return self.marks[at - 1][0] if at else 0

    def deadline(self, ttl: KeyTtl) -> int:
        """Return a count at which a key's TTL has certainly passed."""
        stamp, left_ns = ttl.countdown or (0, ttl.ttl_ns)
        return ttl.deadline or max(1, self.now - self.age(ttl.since, stamp) + left_ns // 1000 + 1)

    def proven(self, earliest: int) -> ClusterTime:
        """Advance by the time that has been lost, if a quorum's wall clocks have reached ``earliest``.

        It may have been lost before the marks that are not settled, so their ages stay the same.
        """
        lost = max(0, earliest - self.epoch - self.now) if self.epoch else 0
        at = bisect_right(self.marks, self.settled, key=itemgetter(0))
        marks = self.marks[:at] + tuple((index, count + lost) for index, count in self.marks[at:])
        return self._replace(now=self.now + lost, earliest=earliest, marks=marks)

    def thinned(self) -> ClusterTime:
        """Drop the marks that add little precision. The first and the last one stay."""
        kept = list(self.marks[:1])
        for mark, following in pairwise(self.marks[1:]):
            if (following[1] - kept[-1][1]) * _PRECISION > self.now - following[1]:
                kept.append(mark)
        return self._replace(marks=(*kept, *self.marks[1:][-1:]))


def read_time(get: Get) -> ClusterTime:
    """Return the time of the last entry that has recorded one."""
    recent, older = _read(get, _RECENT_KEY), _read(get, _OLDER_KEY)
    return recent._replace(marks=older.marks + recent.marks, uptime=older.uptime)


def time_rows(get: Get, time: ClusterTime, after: int) -> dict[bytes, bytes]:
    """Return the rows that record a later time. Its marks replace the stored ones after an index."""
    recent, rows = _read(get, _RECENT_KEY), {}
    marks = tuple(mark for mark in recent.marks if mark[0] <= after)
    if not marks or len(marks + time.marks) > _RECENT_MARKS_MAX:
        stored = read_time(get)
        marks = tuple(mark for mark in stored.marks if mark[0] <= after)
        marks = time._replace(marks=marks + time.marks).thinned().marks
        rows[_OLDER_KEY] = ClusterTime(marks=marks[:-1], uptime=stored.uptime or time.uptime)
        time = time._replace(marks=marks[-1:], uptime=())
    else:
        time = time._replace(marks=marks + time.marks)
    return {raw: encode_summary(raw, row) for raw, row in (rows | {_RECENT_KEY: time}).items()}


def _read(get: Get, raw: bytes) -> ClusterTime:
    row = get(raw)
    return ClusterTime() if row is None else ClusterTime(*decode_summary(raw, row))
