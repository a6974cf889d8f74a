"""Wakes blocking queries and change feeds."""

from kvnode.server.core.store.encoding.records import Session
from kvnode.server.replication.replica.change_signal import ChangeSignal
from kvnode.server.replication.replica.isolation import Isolation
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.watches import Watches


class Watchers:
    """The watches on each kind of data, and the signal that new entries have stopped arriving."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        limit, index = node.settings.watchers_max, node.store.data_index
        self.keys = Watches(limit, index)
        self.sessions = Watches(limit, index)
        self.catalog = Watches(limit, index)
        self.events = Watches(limit, index)
        self.queries = Watches(limit, index)
        self.changes = ChangeSignal()
        self.isolation = Isolation(self.changes.fire)

    def session_changed(self, index: int, session_id: str, session: Session | None) -> None:
        """Record a ``SessionChange``."""
        self.sessions.changed(index, session_id.encode(), not session_id)
        if session is None:  # its prepared queries end with it
            self.queries.changed(index, b"", True)

    def catalog_changed(self, index: int, name: bytes) -> None:
        """Record an ``IndexChange``."""
        self.catalog.changed(index, name, not name)
        if self.queries.count:
            self.queries.changed(index, name, not name)

    def is_watched(self) -> bool:
        """Return whether any watch is registered."""
        return bool(
            self.keys.count
            or self.sessions.count
            or self.catalog.count
            or self.events.count
            or self.queries.count
        )

    def wake(self) -> None:
        """Call the watchers that the changes recorded so far affect."""
        self.keys.wake(self._node.store.data_index)
        self.sessions.wake()
        self.catalog.wake()
        self.events.wake()
        self.queries.wake()
        self.changes.fire()
