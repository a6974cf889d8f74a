"""Summarizes a log event that repeats for as long as a condition lasts."""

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
        self._occurrences: dict[Hashable, _Occurrences] = {}

    def admit(self, key: Hashable, now: float) -> dict[str, int] | None:
        """Count an occurrence. Return None to drop it, or else the fields to add to its line.

        The field ``repeats`` is the number of occurrences since the previous line.
        """
        entry = self._occurrences.get(key)
        if entry is None:
            if len(self._occurrences) >= KEYS_MAX:
                del self._occurrences[next(iter(self._occurrences))]
            self._occurrences[key] = _Occurrences(now + FIRST_INTERVAL_S)
            return {}
        entry.repeats += 1
        if now < entry.next_at:
            return None
        entry.interval_s = min(2 * entry.interval_s, INTERVAL_MAX_S)
        repeats, entry.repeats, entry.next_at = entry.repeats, 0, now + entry.interval_s
        return {"repeats": repeats}

    def reset(self, key: Hashable) -> None:
        """Record that a condition has ended, so that its next occurrence is logged immediately."""
        self._occurrences.pop(key, None)

    def clear(self) -> None:
        """Record that all conditions have ended."""
        self._occurrences.clear()
