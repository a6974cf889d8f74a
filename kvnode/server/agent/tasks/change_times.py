"""Finds the time at which an index was committed. It is estimated if the history does not have it.

Up to once per second, the node performs a linearizable read and records its index with the time.
Entries above that index were committed after the read began, and all others before it completed. This
also holds on a lagging or partitioned node. The samples are kept in memory, so they cover only the time
since the node started.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.replication.replica.facade import Consistency, ReplicaFacade
from kvnode.server.replication.replica.futures import ChangePoller, wait_for
from kvnode.server.replication.replica.wall_clock import SKEW_MAX_S

INTERVAL_S: Final = 1.0
MARKS_MAX: Final = 10_000
"""The maximum number of samples. Above it, samples that add little precision are dropped."""
_SPACING_FRACTION: Final = 0.01
"""The distance between samples that dropping others may create, as a fraction of their age."""
_ERROR_FRACTION: Final = 0.05
"""An estimate is withheld if its uncertainty exceeds this fraction of its age."""
_ERROR_S: Final = 10.0
"""An uncertainty of up to this many seconds is always accepted."""


class IndexSample(NamedTuple):
    """A sample of the cluster's commit index."""

    applied: int
    """The index that was committed."""
    reached_at: float
    """The Unix time by which the index had been committed."""
    left_at: float
    """A Unix time at which the next entry had not been committed yet."""
    reached_monotonic: float
    """``reached_at`` by the monotonic clock, which does not jump."""


def thinned(marks: Sequence[IndexSample], now: float) -> list[IndexSample]:
    """Drop the samples whose neighbours give nearly the same estimate."""
    kept = [marks[0]]
    for sample, following in pairwise(marks[1:]):
        if following.reached_at - kept[-1].left_at > _SPACING_FRACTION * (
            now - following.reached_at
        ):
            kept.append(sample)
    return [*kept, marks[-1]]


class ChangeTimes:
    """Samples the commit index, and estimates commit times from the samples."""

    def __init__(
        self,
        replica: ReplicaFacade,
        clock: Callable[[], float] = time.time,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """Start without samples."""
        self._replica = replica
        self._clock = clock
        self._monotonic = monotonic
        self._marks: list[IndexSample] = []

    async def run(self) -> None:
        """Take samples until cancelled. They are ``INTERVAL_S`` apart while the store changes."""
        poller = ChangePoller(self._replica)
        while True:
            # without a leader, entries of this period get no exact time
            with suppress(KvnodeError):
                await self.poll()
            await poller.sleep(INTERVAL_S)

    async def poll(self) -> None:
        """Record the cluster's current commit index.

        Raises:
            KvnodeError: The cluster has no leader.
        """
        started_at = self._clock()
        await wait_for(partial(self._replica.read, Consistency.DEFAULT))
        index, samples = self._replica.store.data_index, self._marks
        if samples and samples[-1].applied == index:
            samples[-1] = samples[-1]._replace(left_at=started_at)
            return
        samples.append(IndexSample(index, self._clock(), started_at, self._monotonic()))
        if len(samples) > MARKS_MAX:
            self._marks = thinned(samples, self._clock())

    def find(self, index: int) -> float | None:
        """Return the approximate Unix time at which an index was committed, or None if it is unknown."""
        stamp = self._replica.store.stamp_at(index)
        if stamp is not None:
            return stamp.time_us / 1e6
        samples, now = self._marks, self._clock()
        at = bisect_left(samples, index, key=attrgetter("applied"))
        if at == 0 or index > self._replica.store.data_index:
            return None
        reached_at = samples[at].reached_at if at < len(samples) else now
        error_s = reached_at - samples[at - 1].left_at
        return (
            reached_at if error_s <= max(_ERROR_S, _ERROR_FRACTION * (now - reached_at)) else None
        )

    def least_age(self, index: int) -> float | None:
        """Return the seconds that have at least passed since an index was committed, or None if unknown.

        Records from an archive count from their restore, because their indexes may be another cluster's.
        """
        store, samples = self._replica.store, self._marks
        index = max(index, store.restored_index)
        at = bisect_left(samples, index, key=attrgetter("applied"))
        if samples and at == len(samples):
            return 0.0
        age_s = self._monotonic() - samples[at].reached_monotonic if samples else None
        if at and samples[at].reached_at - samples[at - 1].left_at <= _ERROR_S:
            return age_s
        # This node was not watching. A stamp is by another clock, which is corrected only beyond the limit.
        if (stamp := store.first_stamp_from(index)) is not None:
            stamp_age_s = self._replica.wall_clock.time() - stamp.time_us / 1e6 - SKEW_MAX_S
            return max(age_s or 0.0, stamp_age_s)
        return age_s

    def recent_after(self, age_s: float) -> int | None:
        """Return an index above which all entries are at most ``age_s`` old, or None if it is unknown."""
        at = bisect_left(self._marks, self._clock() - age_s, key=attrgetter("left_at"))
        return self._marks[at].applied if at < len(self._marks) else None
