"""Equal answers are made once: what was made of the store's newest state, for whoever asks the same.

Thousands of watchers wake at one change and ask for the same bytes. What is kept belongs to one moment of the
rows that it was made of, so nothing in it can be out of date, and it is bounded, however many clients ask for
it (RC-67).
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from kvnode.store.readable import Moment

BYTES_MAX = 4 * 1024 * 1024
"""Kept at a time. Whatever is longer is made anew for each who asks."""
_OVERHEAD_BYTES = 256
"""Counted for each answer besides its body."""


class Shared:
    """The answers of one server that were made of the newest state of the same rows."""

    def __init__(self) -> None:
        self._bytes = 0
        self._index = -1
        self._made: dict[Hashable, Any] = {}

    def find(self, moment: Moment, question: Hashable) -> Any:
        """Return what was made for ``question`` at a moment of the store; None: nothing."""
        index, viewer, _ = moment
        return self._made.get((viewer, question)) if index == self._index else None

    def keep(self, moment: Moment, question: Hashable, made: Any, size: int) -> None:
        """Keep what was made at a moment, unless a newer one is known or there is no room."""
        index, viewer, _ = moment
        if index > self._index:
            self._made.clear()
            self._bytes = 0
            self._index = index
        size += _OVERHEAD_BYTES
        if index == self._index and self._bytes + size <= BYTES_MAX:
            self._made[viewer, question] = made
            self._bytes += size
