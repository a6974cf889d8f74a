"""Summarizes a log event that repeats for as long as a condition lasts."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final

FIRST_INTERVAL_S: Final = 60.0
INTERVAL_MAX_S: Final = 600.0
KEYS_MAX: Final = 256


@dataclass(slots=True)
class _Occurrences:
    """The occurrences of one event since its condition began."""

    next_at: float
    interval_s: float = FIRST_INTERVAL_S
    repeats: int = 0


class RepeatFilter:
    """Lets an event through immediately, again after a minute, and then at doubling intervals."""

    def __init__(self) -> None:
        self._runs: dict[Hashable, _Occurrences] = {}

    def admit(self, key: Hashable, now: float) -> dict[str, int] | None:
        """Count an occurrence. Return None to drop it, or else the fields to add to its line.

        The field ``repeats`` is the number of occurrences since the previous line.
        """
        run = self._runs.get(key)
        if run is None:
            if len(self._runs) >= KEYS_MAX:
                del self._runs[next(iter(self._runs))]
            self._runs[key] = _Occurrences(now + FIRST_INTERVAL_S)
            return {}
        run.repeats += 1
        if now < run.next_at:
            return None
        run.interval_s = min(2 * run.interval_s, INTERVAL_MAX_S)
        repeats, run.repeats, run.next_at = run.repeats, 0, now + run.interval_s
        return {"repeats": repeats}

    def reset(self, key: Hashable) -> None:
        """Record that a condition has ended, so that its next occurrence is logged immediately."""
        self._runs.pop(key, None)

    def clear(self) -> None:
        """Record that all conditions have ended."""
        self._runs.clear()
