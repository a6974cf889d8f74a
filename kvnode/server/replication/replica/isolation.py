"""Notifies long-running requests that this node no longer receives the cluster's changes.

Applied entries wake blocking queries and change feeds. A node that is partitioned from the leader, or
whose disk hangs, applies no entries, so the client would mistake the outage for an idle cluster.
"""

from collections.abc import Callable
from typing import Final

LEADERLESS_MS: Final = 2000
"""A node counts as isolated once it has known no leader for this long. An ordinary election is shorter."""


class Isolation:
    """Whether this node is cut off from new entries, with a notification when that begins."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        """``on_change`` is called at both the start and the end of a period of isolation."""
        self._on_change = on_change
        self.is_isolated = False
        self._listeners: dict[Callable[[], None], None] = {}

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` at the start of each period of isolation. Subscribing again has no effect."""
        self._listeners[listener] = None

    def update(self, is_isolated: bool) -> None:
        """Record the current state, and notify the listeners if isolation has just begun."""
        if is_isolated == self.is_isolated:
            return
        self.is_isolated = is_isolated
        self._on_change()
        if is_isolated:
            for listener in list(self._listeners):
                listener()
