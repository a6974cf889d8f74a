"""Sends and receives Raft snapshots between nodes (thesis §5.1, RC-36 to RC-41).

A node sends at most one stream and receives at most one at a time. The worker thread reads, writes,
verifies and loads the chunks. The event loop only forwards them, so heartbeats continue.
"""

from __future__ import annotations

from collections.abc import Callable

from kvnode.errors import DiskFull, InvariantBroken, KvnodeError, MustStop, PeerUnreachable
from kvnode.ports import Done, Hello, SnapshotStore, SnapshotWriter
from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import Index, NodeId, SnapshotMeta, Term
from kvnode.replica.node import NodeContext
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.recovery import load_snapshot
from kvnode.store.engine import Engine, EngineFactory

ErrorCallback = Callable[[KvnodeError | None], None]


class SnapshotSender:
    """Streams the leader's store to a follower that needs entries that have been compacted."""

    def __init__(self, node: NodeContext, applier: Applier) -> None:
        """Start with no stream in progress."""
        self._node = node
        self._applier = applier
        self.busy_with: NodeId | None = None
        self._held_index = Index(0)
        self._held_since = 0.0
        self._not_before: dict[NodeId, float] = {}
        """The earliest time of the next stream, for each follower whose last one was rejected or failed."""

    def hold_index(self, now: float) -> Index | None:
        """Return the index after which the log must be retained for the current stream, if any (RC-39)."""
        hold_s = self._node.settings.snapshot_hold_s
        if self.busy_with is None or now - self._held_since > hold_s:
            return None
        return self._held_index

    def start(self, message: InstallSnapshot) -> None:
        """Stream the current store to the follower that the Raft core named, or postpone the stream."""
        node = self._node
        follower = message.to
        now = node.scheduler.time()
        # Only one stream runs at a time. A leader whose store is being replaced has no snapshot to
        # send, because its log may begin after the store's applied index.
        if (
            self.busy_with is not None
            or self._applier.is_replacing_store
            or now < self._not_before.get(follower, now)
        ):
            # The core does not request another snapshot until this one is reported as failed.
            pause = max(node.settings.snapshot_pause_s, self._not_before.get(follower, now) - now)
            node.scheduler.call_later(pause, self._report_postponed, follower, message.term)
            return
        raft = node.raft
        applied = Index(node.store.applied_index)
        term = raft.log.term_at(applied)
        assert term is not None, "the store is inside the log"
        meta = SnapshotMeta(
            message.meta.last._replace(index=applied, term=term), raft.log.membership_at(applied)
        )
        self.busy_with, self._held_index = follower, applied
        self._held_since = now
        engine = node.store.engine
        dump = node.store.dump()
        node.trace("snapshot_sending", {"term": raft.term, "index": applied, "to": follower})

        def next_chunk(done: Done[bytes]) -> None:
            if node.stopped or not node.is_leader or raft.term != message.term:
                # The stream is useless now, and it would block the next leader's.
                lost = PeerUnreachable("this node is no longer the leader", took_effect="no")
                node.scheduler.call_soon(done, None, lost)
                return
            if node.store.engine is not engine or self._applier.rebuilding:
                # A restore replaces the engine, and the dump would keep its files from being deleted.
                gone = PeerUnreachable("the state was replaced meanwhile", took_effect="no")
                node.scheduler.call_soon(done, None, gone)
                return
            node.worker.submit(lambda: next(dump, b""), done)

        def ended(error: KvnodeError | None) -> None:
            node.worker.submit(dump.close, lambda _value, _error: None)
            self.busy_with = None
            now = node.scheduler.time()
            self._not_before = {n: at for n, at in self._not_before.items() if at > now}
            if error is not None:
                self._not_before[follower] = now + node.settings.snapshot_pause_s
                if isinstance(error, MustStop):
                    node.fail(error)  # the local store could not be read
                    return
            fields = {
                "term": raft.term,
                "index": applied,
                "to": follower,
                "error": str(error or ""),
            }
            node.trace("snapshot_sent" if error is None else "snapshot_send_failed", fields)
            self._report(follower, applied if error is None else None)

        node.transport.send_snapshot(follower, message.term, meta, next_chunk, ended)

    def _report_postponed(self, follower: NodeId, term: Term) -> None:
        node = self._node
        if not node.stopped and node.raft.term == term and self.busy_with != follower:
            self._report(follower, None)

    def _report(self, follower: NodeId, reached: Index | None) -> None:
        """Report the end of a stream to the core: the follower's new index, or None after a failure."""
        self._node.raft.report_snapshot(follower, reached)
        self._node.wake()


class SnapshotReceiver:
    """Receives a snapshot into a file, passes it to the Raft core, and loads it into a new engine."""

    def __init__(
        self,
        node: NodeContext,
        applier: Applier,
        engines: EngineFactory,
        snapshots: SnapshotStore,
        *,
        step: Callable[[InstallSnapshot], None],
        loaded: Callable[[], None],
    ) -> None:
        """Start with no stream in progress.

        Args:
            node: The node whose store is replaced.
            applier: It pauses while a snapshot is loaded.
            engines: Creates the engine for the new state.
            snapshots: Stores the received stream.
            step: Passes the message for a complete snapshot to the core, which decides before it
                returns.
            loaded: Called when the store has the new state.
        """
        self._node = node
        self._applier = applier
        self._engines = engines
        self._snapshots = snapshots
        self._step = step
        self._store_loaded = loaded
        self._writer: _LazyWriter | None = None
        self._sender: Hello | None = None
        self._term = Term(0)
        self._meta: SnapshotMeta | None = None
        self._accepted: ErrorCallback | None = None
        self._received_bytes = 0

    @property
    def progress(self) -> str:
        """A progress message for operators; empty if no snapshot is being received or loaded."""
        if self._applier.loading:
            return f"loading the copied data ({self._received_bytes >> 20} MiB)"
        if self._writer is not None and self._sender is not None:
            return (
                f"copying the data of {self._sender.name}: {self._received_bytes >> 20} MiB so far"
            )
        return ""

    def begin(self, sender: Hello, term: int, meta: SnapshotMeta) -> bool:
        """Return whether to accept a stream.

        The snapshot must be beyond the commit index. A stream from a newer term replaces the current
        one.
        """
        node = self._node
        if self._applier.is_replacing_store or term < node.raft.term:
            return False
        if node.write_refusal or meta.last.index <= node.raft.log.commit_index:
            return False
        if self._writer is not None:
            if term <= self._term:
                return False
            self._submit(self._writer.abort, lambda _error: None)
        self._sender, self._term, self._meta = sender, Term(term), meta
        self._writer = _LazyWriter(lambda: self._snapshots.begin(meta))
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
            return
        self._writer = None
        if self._applier.rebuilding:
            # Two states must not replace the store concurrently. The leader retries if necessary.
            busy = PeerUnreachable("a restore is in progress")
            self._submit(writer.abort, lambda error: done(error or busy))
        elif ok:
            self._applier.loading = True
            self._submit(writer.commit, lambda error: self._committed(writer, error, done))
        else:
            self._submit(writer.abort, done)

    def _writer_for(self, sender: Hello) -> _LazyWriter | None:
        """Return the writer if the current stream is from ``sender``."""
        known = self._sender
        return self._writer if known is not None and known.node_id == sender.node_id else None

    def _submit(self, job: Callable[[], None], done: ErrorCallback) -> None:
        def finished(_value: None, error: KvnodeError | None) -> None:
            # A snapshot that does not fit is dropped, and the node keeps running (RC-70).
            if isinstance(error, MustStop) and not isinstance(error, DiskFull):
                self._node.fail(error)
            if not self._node.stopped:
                done(error)

        self._node.worker.submit(job, finished)

    def _committed(
        self, writer: _LazyWriter, error: KvnodeError | None, done: ErrorCallback
    ) -> None:
        if error is None:
            self._complete(done)
            return
        # Delete the partial file before another stream is accepted.
        self._submit(writer.abort, lambda _error: None)
        self._discard()
        done(error)

    def _complete(self, done: ErrorCallback) -> None:
        """Pass the durable snapshot to the core, which decides whether to install it."""
        node, sender, meta = self._node, self._sender, self._meta
        assert sender is not None, "begun"
        assert meta is not None, "begun"
        self._accepted = done
        message = InstallSnapshot(sender.node_id, node.raft.id, self._term, meta)
        self._step(message)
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

        def job() -> Engine:
            complete = self._snapshots.complete()
            if complete is None:
                raise InvariantBroken("the received snapshot is gone")
            return load_snapshot(self._engines, self._snapshots, complete[1])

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
        self._store_loaded()
        node.trace("snapshot_loaded", {"term": meta.last.term, "index": meta.last.index})
        # The reset of the log was queued earlier, so it is durable when a later empty save completes.
        self.discard_loaded()

    def discard_loaded(self) -> None:
        """Delete the file of a loaded snapshot as soon as the reset of the log is durable too."""

        def on_durable(error: KvnodeError | None) -> None:
            if error is not None:
                self._node.fail_disk(error)
            else:
                self._discard()

        self._node.journal.save(None, (), on_durable)

    def _discard(self) -> None:
        def finished(_value: None, error: KvnodeError | None) -> None:
            if error is not None:
                self._node.fail_job(error, "a snapshot could not be loaded")
                return
            self._applier.loading = False
            self._node.wake()

        self._node.worker.submit(self._snapshots.discard, finished)


class _LazyWriter:
    """A snapshot writer that opens its file on first use, on the worker thread, because opening blocks."""

    def __init__(self, begin: Callable[[], SnapshotWriter]) -> None:
        self._begin = begin
        self._writer: SnapshotWriter | None = None

    def _open(self) -> SnapshotWriter:
        if self._writer is None:
            self._writer = self._begin()
        return self._writer

    def write(self, chunk: bytes) -> None:
        self._open().write(chunk)

    def commit(self) -> None:
        self._open().commit()

    def abort(self) -> None:
        if self._writer is not None:
            self._writer.abort()
