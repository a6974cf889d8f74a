"""The inputs from which a node is built."""

from __future__ import annotations

from typing import NamedTuple

from kvnode.ports import LogBase
from kvnode.raft.types import Entry, HardState, SnapshotMeta
from kvnode.replica.lifecycle import Data
from kvnode.store.store import Store


class Recovery(NamedTuple):
    """The consistent state from which a node starts."""

    hard_state: HardState
    base: LogBase
    entries: list[Entry]
    store: Store
    pending_snapshot: bool
    """Whether a complete snapshot file must be deleted once all queued journal writes are durable."""
    awaited: SnapshotMeta | None = None
    """The snapshot for which the state was discarded, if the store is still empty (RC-79)."""

    @property
    def data(self) -> Data:
        """The state in which the node's life cycle begins."""
        if self.awaited is not None:
            return Data.DISCARDED
        return Data.LOADING if self.pending_snapshot else Data.INTACT
