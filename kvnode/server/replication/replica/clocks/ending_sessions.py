"""Finds the sessions that committed entries may invalidate, before the store has applied those entries."""

from typing import Final

from kvnode.server.core.raft.types import EntryKind, Index
from kvnode.server.core.store.commands.base import DECLARATIONS, unwrap
from kvnode.server.core.store.commands.sessions import dependencies_of
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.replication.replica.codec import decode
from kvnode.server.replication.replica.node import NodeContext

_SCAN_ENTRIES_MAX: Final = 1000
_SCAN_BYTES_MAX: Final = 2 << 20


class EndingSessions:
    """The ``Declaration.ends_sessions`` of the entries that follow the store's applied index."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._applied = self._scanned = 0
        self._ending: set[bytes] = set()

    def scan(self) -> int:
        """Examine a limited number of further committed entries, and return the index of the last one."""
        log, store = self._node.raft.log, self._node.store
        if store.applied_index != self._applied:
            self._applied = self._scanned = store.applied_index
            self._ending.clear()
        stop = min(log.commit_index, self._scanned + _SCAN_ENTRIES_MAX) + 1
        for entry in log.slice(Index(self._scanned + 1), Index(stop), _SCAN_BYTES_MAX):
            if entry.kind == EntryKind.COMMAND:
                command = unwrap(decode(entry.data))
                if ends := DECLARATIONS[type(command)].ends_sessions:
                    self._ending.update(ends(command, store.engine))
            self._scanned = entry.index
        return self._scanned

    def may_include(self, session: Session) -> bool:
        """Whether a scanned entry may invalidate a session."""
        return not self._ending.isdisjoint(dependencies_of(session))
