"""A bounded map whose entries expire."""

from collections import OrderedDict
from collections.abc import Callable, Hashable


class ExpiringMap[V]:
    """Holds each value for a limited time, without a timer. A full map evicts its oldest entry."""

    def __init__(self, clock: Callable[[], float], size_max: int) -> None:
        self._clock = clock
        self._size_max = size_max
        self._entries: OrderedDict[Hashable, tuple[float, V]] = OrderedDict()

    def put(self, key: Hashable, value: V, lifetime_s: float) -> None:
        """Add or replace an entry, which becomes the newest one."""
        self._entries[key] = (self._clock() + lifetime_s, value)
        self._entries.move_to_end(key)
        if len(self._entries) > self._size_max:
            self._entries.popitem(last=False)

    def get(self, key: Hashable) -> V | None:
        """Return a value, or None if it is missing or has expired."""
        entry = self._entries.get(key)
        return entry[1] if entry is not None and self._clock() < entry[0] else None

    def values(self) -> list[V]:
        """Return the values that have not expired, oldest first."""
        now = self._clock()
        return [value for deadline, value in self._entries.values() if now < deadline]
