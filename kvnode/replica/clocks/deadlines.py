"""Many deadlines in one heap: no task and no timer for each."""

from __future__ import annotations

import heapq
import math
from typing import Final, Generic, TypeVar

PLACES_AT_ONCE: Final = 1000
"""Places of the heap that are looked at in one call, stale ones included, so that a turn stays short."""
_SPARE: Final = 1000
"""Stale places that the heap may hold before it is rebuilt."""
_MOVED: Final = 8
"""While it is rebuilt, so many places are moved with each change."""

Key = TypeVar("Key", str, bytes)


class Deadlines(Generic[Key]):
    """When each of some keys is due, by a clock that the owner advances.

    A key that was due is *taken*: the owner has proposed its end, and ``take_due`` does not return it again
    until it has a new deadline.
    """

    __slots__ = ("_at", "_heap", "_moved", "_old")

    def __init__(self) -> None:
        """Nothing is due."""
        self._at: dict[Key, float] = {}
        """Infinity: the key was taken."""
        self._heap: list[tuple[float, Key]] = []
        """Deadlines as they once were: when one comes up, ``_at`` says whether it still holds."""
        self._old: list[tuple[float, Key]] = []
        """What is left of the former heap while a new one is built. It counts as well."""
        self._moved: set[Key] = set()
        """Keys that have come from there: each needs one place."""

    def __contains__(self, key: Key) -> bool:
        """Whether a key has a deadline, or was taken."""
        return key in self._at

    def __len__(self) -> int:
        """How many keys have a deadline, or were taken."""
        return len(self._at)

    def is_taken(self, key: Key) -> bool:
        """Whether a key was due, and has no new deadline since."""
        return self._at.get(key) == math.inf

    def set(self, key: Key, at: float) -> None:
        """Give a key a deadline, in place of an older one."""
        before = self._at.get(key)
        self._at[key] = at
        if before is None or at < before:
            heapq.heappush(self._heap, (at, key))
            self._rebuild_if_stale()
        # Else the heap's older place comes up first, and finds the new deadline in the table.

    def retry(self, key: Key, at: float) -> None:
        """Give a key a new deadline if it is still taken: what was proposed came to nothing."""
        if self.is_taken(key):
            self.set(key, at)

    def drop(self, key: Key) -> None:
        """Forget a key. Idempotent."""
        if self._at.pop(key, None) is not None:
            self._rebuild_if_stale()

    def clear(self) -> None:
        """Forget all keys."""
        self._at.clear()
        self._heap.clear()
        self._old.clear()
        self._moved.clear()

    def take_due(self, now: float, at_most: int) -> list[Key]:
        """Take the keys whose deadlines have come, the earliest first."""
        due: list[Key] = []
        for _ in range(PLACES_AT_ONCE):
            heap, old = self._heap, self._old
            if old and (not heap or old[0] < heap[0]):
                heap = old
            if not heap or heap[0][0] > now or len(due) == at_most:
                break
            at, key = heapq.heappop(heap)
            known = self._at.get(key, math.inf)
            if known <= at:
                self._at[key] = math.inf
                due.append(key)
            elif known < math.inf:
                heapq.heappush(self._heap, (known, key))
        return due

    def _rebuild_if_stale(self) -> None:
        if not self._old:
            self._moved.clear()
            if len(self._heap) <= 2 * len(self._at) + _SPARE:
                return
            self._old, self._heap = self._heap, []
        for _ in range(min(_MOVED, len(self._old))):
            _, key = self._old.pop()  # without its last place it is still a heap
            at = self._at.get(key, math.inf)
            if at < math.inf and key not in self._moved:
                self._moved.add(key)
                heapq.heappush(self._heap, (at, key))
