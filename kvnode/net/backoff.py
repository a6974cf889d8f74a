"""Pauses between attempts."""

from __future__ import annotations

import random
from typing import Final

_SYSTEM: Final = random.Random()


class Backoff:
    """Jittered, doubling waits: of ``[delay/2, delay)``, from ``min_s`` up to ``max_s`` seconds."""

    __slots__ = ("_delay", "_max_s", "_min_s", "_rng")

    def __init__(self, min_s: float, max_s: float, rng: random.Random = _SYSTEM) -> None:
        """Start with ``min_s``."""
        assert 0 < min_s <= max_s
        self._min_s, self._max_s, self._rng = min_s, max_s, rng
        self._delay = min_s

    def next(self) -> float:
        """Seconds to wait before the next try."""
        delay = self._delay
        self._delay = min(self._max_s, delay * 2)
        return delay * (0.5 + self._rng.random() / 2)

    def reset(self) -> None:
        """The last try was a success that lasted."""
        self._delay = self._min_s
