"""The results of a comparison."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Level(Enum):
    """The effect of a finding on the verdict."""

    PROBLEM = auto()
    """Blocks the switch, because it could admit someone, break a client or lose a write."""
    NOTE = auto()
    NOT_COMPARED = auto()


class Finding(NamedTuple):
    """One line of the report."""

    level: Level
    message: str


def problem(message: str) -> Finding:
    """Return a finding that blocks the switch."""
    return Finding(Level.PROBLEM, message)


def note(message: str) -> Finding:
    """Return a difference that does not block the switch."""
    return Finding(Level.NOTE, message)


def difference(message: str, *, blocks: bool) -> Finding:
    """Return a problem or a note."""
    return problem(message) if blocks else note(message)


def not_compared(what: str, reason: str) -> Finding:
    """Return a finding that names a gap in the comparison."""
    return Finding(Level.NOT_COMPARED, f"{what} ({reason})")
