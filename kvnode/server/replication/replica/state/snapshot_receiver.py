"""Receives and installs the leader's snapshots, one at a time (thesis §5.1, RC-36 to RC-38).

The worker thread verifies and stores the chunks. The event loop only forwards them, so heartbeats continue.
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import DiskFull, InvariantBroken, KvnodeError, MustStop, PeerUnreachable
from kvnode.server.core.raft.messages import InstallSnapshot
from kvnode.server.core.raft.types import SnapshotMeta, Term
from kvnode.server.core.store.engine import Engine, EngineFactory
from kvnode.server.replication.ports import Hello, SnapshotStore
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.incoming_snapshot import (
    DISCARDED,
    IncomingSnapshot,
    write_marker,
)
from kvnode.server.replication.replica.state.restoring import Restorer
from kvnode.server.replication.replica.state.snapshot_space import SnapshotSpace

ErrorCallback = Callable[[KvnodeError | None], None]

_COPYING_DATA: Final = declare(
    "copying_data",
    Severity.PROBLEM,
    meaning="The node awaits, receives or loads a copy of the leader's data.",
    remedy="Wait for the copy to finish. If it makes no progress, read its log and the leader's.",
    is_public=True,
    urgency=50,
)


class SnapshotReceiver:
    """Stores a stream, passes the snapshot to the Raft core, and switches the store to it."""

    def __init__(
        self,
        node: NodeContext,
        applier: Applier,
        restorer: Restorer,
        space: SnapshotSpace,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        *,
        loaded: Callable[[], None],
    ) -> None:
        """Start with no stream in progress.

        Args:
            node: The node whose store is replaced.
            applier: Switches the store to the new engine.
            restorer: It must give up the next generation of the engine.
            space: Has responded to the offer.
            engines: Creates the engine for the new state.
            snapshots: Stores the received stream.
            loaded: Called when the store has the new state.
        """
        self._node = node
        self._applier = applier
        self._restorer = restorer
        self._space = space
        self._engines = engines
        self._snapshots = snapshots
        self._store_loaded = loaded
        self._writer: IncomingSnapshot | None = None
        """The snapshot whose chunks are arriving."""
        self._received: IncomingSnapshot | None = None
        """The snapshot that is being committed or installed."""
        self._sender: Hello | None = None
        self._term = Term(0)
        self._meta: SnapshotMeta | None = None
        self._accepted: ErrorCallback | None = None
        self._received_bytes = 0
        node.conditions.watch(_COPYING_DATA, lambda: self.progress)

    @property
    def progress(self) -> str:
        """A progress message for operators; empty if no snapshot is being received or loaded."""
        if self._received is not None:
            return f"loading the copied data ({self._received_bytes >> 20} MiB)"
        if self._writer is not None and self._sender is not None:
            return (
                f"copying the data of {self._sender.name}: {self._received_bytes >> 20} MiB so far"
            )
        if self._space.shortage or self._space.awaited is None:
            return self._space.shortage
        return "waiting for a copy of the leader's data"

    def begin(self, sender: Hello, term: int, meta: SnapshotMeta) -> bool:
        """Return whether to accept a stream.

        The snapshot must have been offered in its term, and be beyond the commit index.
        """
        node = self._node
        if not node.life.may_load or term < node.raft.term:
            return False
        if term != self._space.offered_term or not self._space.is_useful(meta.last):
            return False
        self._sender, self._term, self._meta = sender, Term(term), meta
        node.life.handle(Trigger.BEGIN_LOAD)
        self._restorer.discard()
        self._writer = IncomingSnapshot(self._engines, self._snapshots, meta, node.volume)
        self._received_bytes = 0
        node.trace(
            "snapshot_receiving", {"term": term, "index": meta.last.index, "from": sender.name}
        )
        return True

    def chunk(self, sender: Hello, chunk: bytes, done: ErrorCallback) -> None:
        """Store one chunk. An error ends the stream."""
        writer = self._writer_for(sender)
        if writer is None:
            done(PeerUnreachable("no snapshot of this sender is being received"))
        elif self._node.raft.term > self._term:
            done(PeerUnreachable("the snapshot's leader was replaced"))
        else:
            self._received_bytes += len(chunk)
            self._submit(lambda: writer.write(chunk), done)

    def end(self, sender: Hello, ok: bool, done: ErrorCallback) -> None:
        """Commit a complete stream, or discard it if ``ok`` is false."""
        writer = self._writer_for(sender)
        if writer is None:
            done(PeerUnreachable("no snapshot of this sender is being received"))
        elif not ok:
            self._abort(writer, done)
        else:
            self._writer, self._received = None, writer
            self._submit(writer.commit, lambda error: self._committed(error, done))

    def drop_outdated_stream(self) -> None:
        """End the stream of a deposed leader, which may hang while it keeps entries from being applied."""
        if self._writer is not None and self._node.raft.term > self._term:
            self._abort(self._writer, lambda _error: None)

    def close(self) -> None:
        """Delete a partial snapshot. Call this after the worker thread has ended."""
        if self._writer is not None:
            self._writer.abort()

    def _abort(self, writer: IncomingSnapshot, done: ErrorCallback) -> None:
        self._writer = None
        self._submit(writer.abort, done)
        self._node.life.handle(Trigger.END_LOAD)
        self._node.wake()

    def _writer_for(self, sender: Hello) -> IncomingSnapshot | None:
        """Return the writer if the current stream is from ``sender``."""
        known = self._sender
        return self._writer if known is not None and known.node_id == sender.node_id else None

    def _submit(self, job: Callable[[], None], done: ErrorCallback) -> None:
        def finished(_value: None, error: KvnodeError | None) -> None:
            # A snapshot that does not fit is dropped, and the node keeps running (RC-70).
            if isinstance(error, DiskFull):
                self._space.ran_out()
            elif isinstance(error, MustStop):
                self._node.fail(error)
            if not self._node.stopped:
                done(error)

        self._node.worker.submit(job, finished)

    def _committed(self, error: KvnodeError | None, done: ErrorCallback) -> None:
        """Pass the durable snapshot to the core, which decides whether to install it."""
        if error is not None:
            self._discard()
            done(error)
            return
        node, sender, meta = self._node, self._sender, self._meta
        assert sender is not None, "begun"
        assert meta is not None, "begun"
        self._accepted = done
        message = InstallSnapshot(sender.node_id, node.raft.id, self._term, meta)
        for listener in self._node.events.snapshot_received:
            listener(message)
        if node.stopped:
            return
        if self._accepted is not None:
            # The core already has these entries, or the term has ended, so there is nothing to load.
            self._accepted = None
            self._discard()
            done(None)

    def accepted(self, meta: SnapshotMeta) -> None:
        """Load the snapshot that the core accepted. The reset of the log is already queued on the
        journal.
        """
        node = self._node
        done, self._accepted = self._accepted, None
        if done is not None:
            done(None)

        self._space.satisfied()
        received = self._received

        def job() -> Engine:
            assert received is not None, "the core accepts only a received snapshot"
            return received.install()

        node.worker.submit(job, lambda engine, error: self._loaded(meta, engine, error))

    def _loaded(self, meta: SnapshotMeta, engine: Engine | None, error: KvnodeError | None) -> None:
        node = self._node
        if error is not None or engine is None:
            node.fail_job(error, "a snapshot could not be loaded")
            return
        try:
            self._applier.replace_store(engine, meta.last.index)
        except InvariantBroken as failure:
            node.fail(failure)
            return
        node.life.handle(Trigger.INSTALL)
        self._store_loaded()
        node.trace("snapshot_loaded", {"term": meta.last.term, "index": meta.last.index})
        # The reset of the log was queued earlier, so it is durable when a later empty save completes.
        self.discard_loaded()

    def discard_loaded(self) -> None:
        """Delete the file of a loaded snapshot as soon as the reset of the log is durable too."""
        self._node.journal.save(None, (), self._node.if_durable(self._discard))

    def _discard(self) -> None:
        """Delete the snapshot file, and only then the engine that it may refer to."""
        received, awaited = self._received, self._space.awaited

        def job() -> None:
            if awaited is None:
                self._snapshots.discard()
            else:
                write_marker(self._snapshots, awaited, DISCARDED)
            if received is not None:
                received.abort()

        def finished(_value: None, error: KvnodeError | None) -> None:
            if error is not None:
                self._node.fail_job(error, "a snapshot could not be loaded")
                return
            self._received = None
            self._node.life.handle(Trigger.END_LOAD)
            self._node.wake()

        self._node.worker.submit(job, finished)
