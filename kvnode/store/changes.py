"""What entries have changed, for whoever listens to the store: one list for each batch.

A class is registered in ``Store.listeners`` with a function that takes its fields.
"""

from __future__ import annotations

from typing import NamedTuple

from kvnode.store.encoding.catalog import Check
from kvnode.store.encoding.records import Session


class KeyChange(NamedTuple):
    """A key was written or deleted, or everything under a prefix was deleted."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    key: bytes
    is_tree: bool
    """It is a prefix. The empty one stands for everything, also when the state was replaced."""


class TtlChange(NamedTuple):
    """The time of a key began, or it does not expire any more."""

    key: bytes
    """Empty: any key, the state was replaced."""
    since: int
    """Index at which its time began; 0: it does not expire."""
    ttl_ns: int


class SessionChange(NamedTuple):
    """A session began or ended."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    session_id: str
    """Empty: any session, the state was replaced."""
    session: Session | None
    """None: it ended."""


class EventFired(NamedTuple):
    """There are new events, or the state was replaced."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index


class RegistryChange(NamedTuple):
    """An index of the registry has moved, see ``registry.touch``."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    name: bytes
    """Folded; empty: any, the state was replaced."""


class CheckChange(NamedTuple):
    """A check was written, be it with the content that it had, or removed."""

    check: Check | None
    """Without a status: it was removed. None: any check, the state was replaced."""


class StagingChange(NamedTuple):
    """What is staged for a restore has changed, see ``restore``."""

    is_gone: bool
    """All of it was dropped; else there is one more piece."""


Change = (
    KeyChange
    | TtlChange
    | SessionChange
    | EventFired
    | RegistryChange
    | CheckChange
    | StagingChange
)
