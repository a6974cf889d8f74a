"""The results of an upgrade check."""

from enum import StrEnum
from typing import NamedTuple


class Kind(StrEnum):
    """What a remark means for the upgrade, from the most to the least urgent."""

    BLOCKER = "blocker"
    """A node would not start or not serve, or clients would be locked out."""
    STEP = "step"
    """The upgrade can proceed, but the operator has something to do or to know."""
    UNDECIDED = "undecided"


class Remark(NamedTuple):
    """One result, as sentences that include the remedy."""

    kind: Kind
    text: str


def blocker(text: str) -> Remark:
    """Return a remark that fails the check."""
    return Remark(Kind.BLOCKER, text)


def step(text: str) -> Remark:
    """Return a remark that is known to concern the node or the cluster."""
    return Remark(Kind.STEP, text)


def undecided(text: str) -> Remark:
    """Return a remark about something that could not be checked."""
    return Remark(Kind.UNDECIDED, text)
