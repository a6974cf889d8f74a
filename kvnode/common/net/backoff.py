"""Exponential backoff for retries."""

import random
from typing import Final

_SYSTEM: Final = random.Random()


class Backoff:
    """Exponential backoff with jitter.

    The delay doubles from ``min_s`` up to ``max_s`` seconds, and each wait is random in ``[delay/2,
    delay)``.
    """

    __slots__ = ("_delay", "_max_s", "_min_s", "_rng")

    def __init__(self, min_s: float, max_s: float, rng: random.Random = _SYSTEM) -> None:
        """Start with ``min_s``."""
        assert 0 < min_s <= max_s
        self._min_s, self._max_s, self._rng = min_s, max_s, rng
        self._delay = min_s

    def next(self) -> float:
        """Return the number of seconds to wait before the next attempt."""
        delay = self._delay
        self._delay = min(self._max_s, delay * 2)
        return delay * (0.5 + self._rng.random() / 2)

    def reset(self) -> None:
        """Start again from ``min_s``. Call this after a lasting success."""
        self._delay = self._min_s
