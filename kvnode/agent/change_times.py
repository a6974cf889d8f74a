"""About when changes were made: the log has indexes, and no times.

Once a second the node asks how far the cluster is, as any reader does, and notes the time. Entries above
the answer were committed after the question, and all others before the answer. This also holds on a node that
lags behind or was cut off. What is known is in memory only, from this node's start on.
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.replica.facade import Consistency, ReplicaFacade
from kvnode.replica.futures import wait_for

INTERVAL_S: Final = 1.0
MARKS_MAX: Final = 10_000
"""Kept at a time. Older ones then give way where the others say nearly the same."""
_MERGED: Final = 0.01
"""How far apart the marks may be after that, as a part of their age."""
_UNSURE: Final = 0.05
"""A time that is not known better than this, as a part of its age, is not told."""
_UNSURE_S: Final = 10.0
"""The same for what is young."""


class Mark(NamedTuple):
    """How far the cluster was at a time."""

    applied: int
    """The index that was committed."""
    reached_at: float
    """It was there by this time. Seconds since 1970, as ``left_at``."""
    left_at: float
    """It was still there at this time: the next entry came later."""


def thinned(marks: Sequence[Mark], now: float) -> list[Mark]:
    """Leave out marks whose neighbours say nearly the same."""
    kept = [marks[0]]
    for mark, following in pairwise(marks[1:]):
        if following.reached_at - kept[-1].left_at > _MERGED * (now - following.reached_at):
            kept.append(mark)
    return [*kept, marks[-1]]


class ChangeTimes:
    """Knows about when an index was committed."""

    def __init__(self, replica: ReplicaFacade, clock: Callable[[], float] = time.time) -> None:
        """Know nothing yet."""
        self._replica = replica
        self._clock = clock
        self._marks: list[Mark] = []

    async def run(self) -> None:
        """Look again and again, until cancelled."""
        while True:
            with suppress(KvnodeError):  # no leader: what is committed meanwhile has no exact time
                await self.look()
            await asyncio.sleep(INTERVAL_S)

    async def look(self) -> None:
        """Note how far the cluster is.

        Raises:
            KvnodeError: Nobody can say.
        """
        asked_at = self._clock()
        await wait_for(partial(self._replica.read, Consistency.DEFAULT))
        index, marks = self._replica.store.data_index, self._marks
        if marks and marks[-1].applied == index:
            marks[-1] = marks[-1]._replace(left_at=asked_at)
            return
        marks.append(Mark(index, self._clock(), asked_at))
        if len(marks) > MARKS_MAX:
            self._marks = thinned(marks, self._clock())

    def find(self, index: int) -> float | None:
        """Return about when an index was committed, in seconds since 1970; None: it is not known."""
        marks, now = self._marks, self._clock()
        at = bisect_left(marks, index, key=attrgetter("applied"))
        if at == 0 or index > self._replica.store.data_index:
            return None
        reached_at = marks[at].reached_at if at < len(marks) else now
        unsure_s = reached_at - marks[at - 1].left_at
        return reached_at if unsure_s <= max(_UNSURE_S, _UNSURE * (now - reached_at)) else None
