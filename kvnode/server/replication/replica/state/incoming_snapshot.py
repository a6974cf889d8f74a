"""The disk operations of receiving a snapshot. They block, so the worker thread calls them.

The snapshot file is the commit point of an installation (RC-37). It holds only a marker. On a volume
from below feature level 3, it may hold a whole stream instead, which ``load_snapshot`` installs.
"""

from typing import Final

from kvnode.errors import DiskFull, InvariantBroken
from kvnode.server.core.raft.types import SnapshotMeta
from kvnode.server.core.store.engine import Engine, EngineFactory
from kvnode.server.core.store.snapshot import Loader, load
from kvnode.server.replication.ports import SnapshotStore
from kvnode.server.replication.space.volume import Volume

LOADED: Final = b"loaded"
"""Marks that the snapshot is in the next generation of the engine, unless that is current already."""
DISCARDED: Final = b"discarded"
"""Marks that the store was emptied to make space for this snapshot or a later one (RC-79)."""


def write_marker(snapshots: SnapshotStore, meta: SnapshotMeta, marker: bytes) -> None:
    """Replace the snapshot file with a marker, atomically and durably."""
    writer = snapshots.begin(meta)
    writer.write(marker)
    writer.commit()


def switch_to_empty(engines: EngineFactory, snapshots: SnapshotStore, meta: SnapshotMeta) -> Engine:
    """Make an empty engine current. Without the marker, the next start would report lost data."""
    write_marker(snapshots, meta, DISCARDED)
    empty = engines.create_next()
    empty.flush()
    engines.switch_to_next()
    return empty


def load_snapshot(engines: EngineFactory, snapshots: SnapshotStore, handle: str) -> Engine:
    """Load a snapshot file into the next generation of the engine and make that current.

    The caller closes the previous engine once it has no readers.
    """
    fresh = engines.create_next()
    load(fresh, snapshots.read(handle))
    fresh.flush()
    engines.switch_to_next()
    return fresh


class IncomingSnapshot:
    """Loads a stream into the next generation of the engine as it arrives."""

    def __init__(
        self, engines: EngineFactory, snapshots: SnapshotStore, meta: SnapshotMeta, volume: Volume
    ) -> None:
        self._engines = engines
        self._snapshots = snapshots
        self._meta = meta
        self._volume = volume
        self._loader: Loader | None = None

    def _open(self) -> Loader:
        if self._loader is None:
            self._loader = Loader(self._engines.create_next())
        return self._loader

    def write(self, chunk: bytes) -> None:
        """Verify and load a chunk. Raises ``DiskFull`` while the log still has space."""
        if not self._volume.policy.may_receive_snapshot(self._volume.free_bytes()):
            raise DiskFull("the snapshot does not fit on the volume")
        self._open().add(chunk)

    def commit(self) -> None:
        """Make the snapshot durable. After a crash, the next start installs it."""
        loader = self._open()
        if loader.finish().applied_index != self._meta.last.index:
            raise InvariantBroken(f"the received snapshot is not at index {self._meta.last.index}")
        loader.engine.flush()
        write_marker(self._snapshots, self._meta, LOADED)

    def install(self) -> Engine:
        """Make the committed snapshot current, and hand over its engine."""
        engine, self._loader = self._open().engine, None
        self._engines.switch_to_next()
        return engine

    def abort(self) -> None:
        """Delete the engine unless it was installed. No marker may refer to it. Idempotent."""
        loader, self._loader = self._loader, None
        if loader is not None:
            loader.close()
            loader.engine.close()
