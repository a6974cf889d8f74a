"""The results of a comparison."""

from enum import Enum, auto
from typing import NamedTuple


class Level(Enum):
    """The effect of a finding on the verdict."""

    PROBLEM = auto()
    """Blocks the switch, because it could admit someone, break a client or lose a write."""
    NOTE = auto()
    NOT_COMPARED = auto()


class MigrationFinding(NamedTuple):
    """One line of the report."""

    level: Level
    message: str


def problem(message: str) -> MigrationFinding:
    """Return a finding that blocks the switch."""
    return MigrationFinding(Level.PROBLEM, message)


def note(message: str) -> MigrationFinding:
    """Return a difference that does not block the switch."""
    return MigrationFinding(Level.NOTE, message)


def difference(message: str, *, blocks: bool) -> MigrationFinding:
    """Return a problem or a note."""
    return problem(message) if blocks else note(message)


def not_compared(what: str, reason: str) -> MigrationFinding:
    """Return a finding that names a gap in the comparison."""
    return MigrationFinding(Level.NOT_COMPARED, f"{what} ({reason})")
