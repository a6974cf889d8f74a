"""A cache that is limited in bytes, and admits only keys that it has been offered twice."""

from collections.abc import Callable
from itertools import islice
from typing import Final, final

_BYTES_PER_MARK: Final = 64
_MARKS_PER_OFFER: Final = 4
"""The marks are cleared before more than a quarter of them can be in use."""
_ENTRY_SHARE: Final = 64
"""One entry may use at most this fraction of the cache."""
_EVICTED_SHARE: Final = 16
"""Entries are evicted in bulk, because iterating over a dict steps over the deleted slots at its front."""
_CROWDED_SHARE: Final = 8
"""The cache is crowded while less than this fraction is free, as it is right after an eviction."""
_OFFERS_PER_SAMPLE: Final = 7
"""A prime, so that the sample visits every position of a short, repeating pattern of requests."""


@final
class RepeatCache[T]:
    """Values by key. The oldest are evicted first.

    The first offer of a key only leaves a one-byte mark. Keys that never return, as in a scan or an import,
    therefore use no memory and evict nothing. A crowded cache considers only a sample of the offers.
    Otherwise more keys than fit would keep evicting each other, and each miss would pay for an insertion.
    """

    def __init__(self, bytes_max: int, size_of: Callable[[bytes, T], int]) -> None:
        """``size_of`` estimates the memory of an entry. Its result must not change while that is cached."""
        self.size = 0
        """The estimated memory of all entries, in bytes."""
        self._bytes_max = bytes_max
        self._size_of = size_of
        self._values: dict[bytes, T] = {}
        self._marks = bytearray(bytes_max // _BYTES_PER_MARK)
        self._first_offers = 0
        self._crowded_size = bytes_max - bytes_max // _CROWDED_SHARE
        self._skipped_offers = 0

    def get(self, key: bytes) -> T | None:
        """Return the cached value, or None."""
        return self._values.get(key)

    def offer(self, key: bytes, value: T) -> None:
        """Cache a value if its key was offered recently, and has no value yet."""
        if self.size > self._crowded_size:
            self._skipped_offers = (self._skipped_offers + 1) % _OFFERS_PER_SAMPLE
            if self._skipped_offers:
                return
        if not self._is_repeated(key) or key in self._values:
            return
        size = self._size_of(key, value)
        if size * _ENTRY_SHARE > self._bytes_max:
            return
        self._values[key] = value
        self.size += size
        while self.size > self._bytes_max:
            for oldest in list(islice(self._values, len(self._values) // _EVICTED_SHARE + 1)):
                self.discard(oldest)

    def discard(self, key: bytes) -> None:
        """Remove the value of a key, if it has one."""
        if key in self._values:
            self.size -= self._size_of(key, self._values.pop(key))

    def clear(self) -> None:
        """Remove all values."""
        self._values.clear()
        self.size = 0

    def _is_repeated(self, key: bytes) -> bool:
        count = len(self._marks)
        code = hash(key) & 0xFFFF_FFFF_FFFF
        at, mark = (code >> 8) % count, (code & 0xFF) or 1
        found = self._marks[at]
        if found == mark:
            self._marks[at] = 0
            return True
        self._first_offers += 1
        if self._first_offers * _MARKS_PER_OFFER > count:
            self._marks, self._first_offers = bytearray(count), 0
        elif not found:  # otherwise two alternating keys could keep each other out forever
            self._marks[at] = mark
        return False
