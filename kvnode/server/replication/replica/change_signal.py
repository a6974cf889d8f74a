"""Wakes the background tasks that follow the store, so that they need not poll an idle node."""

from collections.abc import Callable


class ChangeSignal:
    """Fires when the store has changed, and when the node's isolation begins or ends.

    Unlike a watch, it does not make a follower apply its entries sooner.
    """

    def __init__(self) -> None:
        self._listeners: dict[Callable[[], None], None] = {}

    def subscribe_once(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` after the next change. Subscribing again before that has no effect."""
        self._listeners[listener] = None

    def fire(self) -> None:
        """Call and remove the listeners."""
        if self._listeners:
            listeners, self._listeners = self._listeners, {}
            for listener in listeners:
                listener()
