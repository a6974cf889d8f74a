"""The inputs from which a node is built."""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from kvnode.errors import MustStop
from kvnode.server.core.raft.types import Entry, HardState, SnapshotMeta
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import (
    IdentityStore,
    Journal,
    LogBase,
    Scheduler,
    Transport,
    Worker,
)
from kvnode.server.replication.replica.lifecycle import Data
from kvnode.server.replication.space.volume import Volume


class NodeEnvironment(NamedTuple):
    """The disk, network, clock and log of a node. The agent supplies real ones, and the simulator its own."""

    identity: IdentityStore
    journal: Journal
    worker: Worker
    volume: Volume
    transport: Transport
    scheduler: Scheduler
    rng: Random
    on_fatal: Callable[[MustStop], None]
    """Called at most once, with the error that stopped the node."""
    trace: Callable[[str, dict[str, Any]], None]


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
