"""A heap of deadlines, which avoids a task or timer for each one."""

import heapq
import math
from typing import Final

ITEMS_PER_CALL_MAX: Final = 1000
"""Maximum number of heap items, including stale ones, visited per call. This prevents event-loop stalls."""
_SPARE: Final = 1000
"""The heap is rebuilt when it has this many items more than twice the number of keys."""
_MOVED: Final = 8
"""During a rebuild, each change moves this many items to the new heap."""


class Deadlines[Key: (str, bytes)]:
    """Maps keys to deadlines. The owner supplies the current time.

    A key that ``take_due`` has returned is *taken*: the owner has proposed its expiry, and it is not
    returned again until it has a new deadline.
    """

    __slots__ = ("_at", "_heap", "_moved", "_old")

    def __init__(self) -> None:
        self._at: dict[Key, float] = {}
        """The current deadline of each key, or infinity if the key is taken."""
        self._heap: list[tuple[float, Key]] = []
        """Deadlines that may be stale. Each is checked against ``_at`` when it is popped."""
        self._old: list[tuple[float, Key]] = []
        """The remainder of the previous heap during a rebuild. Its items are still valid."""
        self._moved: set[Key] = set()
        """The keys already moved from ``_old``, so that each gets only one item in the new heap."""

    def __contains__(self, key: Key) -> bool:
        """Whether a key has a deadline or is taken."""
        return key in self._at

    def __len__(self) -> int:
        """Return the number of keys that have a deadline or are taken."""
        return len(self._at)

    @property
    def earliest(self) -> float:
        """A lower bound on the deadlines, or infinity if no key can become due."""
        return min((heap[0][0] for heap in (self._heap, self._old) if heap), default=math.inf)

    def get(self, key: Key) -> float:
        """Return the deadline of a key, or infinity if it has none or is taken."""
        return self._at.get(key, math.inf)

    def is_taken(self, key: Key) -> bool:
        """Whether ``take_due`` has returned the key and it has had no new deadline since."""
        return self._at.get(key) == math.inf

    def set(self, key: Key, at: float) -> None:
        """Set or replace the deadline of a key."""
        before = self._at.get(key)
        self._at[key] = at
        if before is None or at < before:
            heapq.heappush(self._heap, (at, key))
            self._rebuild_if_stale()
        # Otherwise the existing, earlier item is popped first and then pushed with the new deadline.

    def retry(self, key: Key, at: float) -> None:
        """Give a key a new deadline after its expiry failed, unless it is no longer taken."""
        if self.is_taken(key):
            self.set(key, at)

    def drop(self, key: Key) -> None:
        """Remove a key if it is present."""
        if self._at.pop(key, None) is not None:
            self._rebuild_if_stale()

    def clear(self) -> None:
        """Remove all keys."""
        self._at.clear()
        self._heap.clear()
        self._old.clear()
        self._moved.clear()

    def take_due(self, now: float, at_most: int) -> list[Key]:
        """Mark up to ``at_most`` due keys as taken and return them, earliest first."""
        due: list[Key] = []
        for _ in range(ITEMS_PER_CALL_MAX):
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
            _, key = self._old.pop()  # removing the last item preserves the heap order
            at = self._at.get(key, math.inf)
            if at < math.inf and key not in self._moved:
                self._moved.add(key)
                heapq.heappush(self._heap, (at, key))
