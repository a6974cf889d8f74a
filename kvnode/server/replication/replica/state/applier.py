"""Applies committed entries to the store, one time budget per event-loop iteration.

Most cycles have a few short commands, which are applied immediately. A command whose cost grows with
the data (deleting a tree, or destroying a session that holds thousands of keys) can take seconds, and
so can thousands of short ones. Heartbeats, health probes and reads of the previous state then run
between the slices. Later entries wait, and the core delivers no more.

A leader applies immediately, because its clients are waiting. A follower usually has no waiting client,
so it leaves entries in the core until the next tick and applies them together, which is cheaper. It
applies immediately if a request or a watch needs them; see ``wants_entries`` and ``apply_soon``.

The final entry of a restore (decision 0009) replaces the store's engine with one that a thread must
first finish building. Nothing is applied in the meantime.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvnode.common.scheduling.steps import Job, Steps
from kvnode.errors import InvariantBroken, KvnodeError, MustStop
from kvnode.server.core.raft.types import Entry, EntryKind, Index, Role
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.codec import decode, stamp_of
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import PendingRequests
from kvnode.server.replication.replica.state.restored_state import Rebuilt
from kvnode.server.replication.replica.state.restoring import Restorer

BATCH_ENTRIES_MAX: Final = 256
"""Maximum number of entries per atomic batch. This many short entries take a few milliseconds."""

BATCH_BYTES_MAX: Final = 16 * 1024
"""Maximum size of the entries in a batch. RocksDB writes a batch in one step at a fixed cost per key:
64 KiB of transactions with short operations take 7 to 15 ms.
"""

BATCH_ROWS_MAX: Final = 2000
"""Maximum number of rows that a batch writes. A history trim is a short entry that deletes 4,000 rows.
A node that is catching up sees hundreds in a row, and in one batch each would scan the others'
deletions.
"""

DEFERRED_MAX: Final = 64
"""Maximum number of entries that a follower defers to the next tick. More would stall the event loop."""

DEFERRED_WHILE_SAVING_MAX: Final = 128
"""Replaces ``DEFERRED_MAX`` while newer entries are being saved, because the leader is waiting for those."""

LONG_WORK_S: Final = 2.0
"""Entries that take this long are assumed to be large, so that another node would serve no read sooner."""

_COMMAND: Final = int(EntryKind.COMMAND)


def _put_weight(size: int) -> int:
    """Return the bytes that a put counts toward ``BATCH_BYTES_MAX``. Its value adds no rows."""
    return min(size, 512 + size // 16)


class Applier:
    """Applies committed entries to one node's store, and completes the writes that wait for them."""

    def __init__(
        self,
        node: NodeContext,
        pending: PendingRequests,
        restorer: Restorer,
        *,
        is_watched: Callable[[], bool],
    ) -> None:
        """Create an idle applier.

        Args:
            node: The node that owns the log and the store.
            pending: The requests that wait for entries.
            restorer: Builds the state of a restore.
            is_watched: Whether any watch is registered on the store.
        """
        self._node = node
        self._pending = pending
        self._restorer = restorer
        self._is_watched = is_watched
        self._work: Steps[None] | None = None
        """The remaining work for the entries that the core has handed over, or for one before a restart."""
        if not node.store.engine.is_settled:
            self._work = node.store.settling()
        self._stamps: dict[int, bytes] = {}
        """The encoded stamps of those entries, by log index."""
        self._waits_for_worker = False
        self._extend_reads_at: float | None = None
        self._due = 0
        """Entries up to this index are applied as soon as possible instead of being deferred."""

    @property
    def is_busy(self) -> bool:
        """Whether entries that the core has handed over are still unapplied."""
        return self._work is not None or self._node.life.is_restoring

    @property
    def wants_entries(self) -> bool:
        """Whether committed entries can be applied now, and should not be deferred."""
        if self._work is not None or not self._node.life.may_apply:
            return False
        raft = self._node.raft
        log = raft.log
        is_saving = log.stable_index < log.last_index
        return (
            raft.role is not Role.FOLLOWER  # a candidate may become the leader at any moment
            or log.applied_index < self._due
            or log.commit_index - log.applied_index
            > (DEFERRED_WHILE_SAVING_MAX if is_saving else DEFERRED_MAX)
            or self._pending.waits_for_store
            or self._is_watched()
            or self._node.is_below_floor  # it holds its requests until it has applied the floor
        )

    def apply_soon(self) -> None:
        """Apply all currently committed entries in the next cycle, because the store is about to be
        read.
        """
        log = self._node.raft.log
        if log.applied_index < log.commit_index:
            self._due = log.commit_index
            self._node.wake()

    def _announce_applied(self, membership_changed: bool) -> None:
        for listener in self._node.events.applied:
            listener(membership_changed)

    def apply(self, committed: Sequence[Entry]) -> None:
        """Apply entries in order and complete their requests, continuing in later cycles if necessary.

        Raises:
            MustStop: As for ``Store.apply_batch``.
        """
        assert not self.is_busy, "earlier entries are still being applied"
        self._work = self._applying(committed)
        self._extend_reads_at = None
        self.resume()

    def resume(self) -> None:
        """Continue the remaining work for one time budget.

        Raises:
            MustStop: As for ``Store.apply_batch``.
        """
        node, work = self._node, self._work
        if work is None or self._waits_for_worker or node.life.is_loading:
            return  # while a snapshot loads, a restore must not replace the store as well
        try:
            job = node.run_slice(work)
        except StopIteration:
            self._work = None
            return
        self._note_progress()
        if job is not None:
            self._delegate(work, job)
        else:
            node.wake()

    def _note_progress(self) -> None:
        """Keep reads waiting while long work advances. They still time out if the disk hangs or is full."""
        if self._node.store.engine.waits_for_space:
            return
        now = self._node.scheduler.time()
        if self._extend_reads_at is None:
            self._extend_reads_at = now + LONG_WORK_S
        elif now >= self._extend_reads_at:
            self._extend_reads_at = now + LONG_WORK_S
            self._pending.extend_confirmed_reads(self._extend_reads_at + self._node.stall_timeout_s)

    def _delegate(self, work: Steps[None], job: Job) -> None:
        """Run a job on the worker, and resume ``work`` afterwards."""
        node = self._node

        def done(_value: None, error: KvnodeError | None) -> None:
            if work is not self._work or node.stopped:
                return
            self._waits_for_worker = False
            if error is not None:
                node.fail_job(error, "an entry could not be applied")
            node.wake()

        self._waits_for_worker = True
        node.worker.submit(job, done)

    def abandon(self) -> None:
        """Discard the remaining work, because the store is being replaced or the node is stopping.

        An uncommitted batch leaves no changes behind. A committed one may not have notified its listeners
        yet, but ``Store.replace`` notifies all of them.
        """
        work, self._work, self._waits_for_worker = self._work, None, False
        if work is not None:
            work.close()

    def _applying(self, committed: Sequence[Entry]) -> Steps[None]:
        pending, store = self._pending, self._node.store
        # A precomputed entry must be in a batch of its own.
        alone = (
            [] if store.precomputed is None else [store.precomputed.at, store.precomputed.at + 1]
        )
        batch: list[tuple[int, Command | None]] = []
        first = size = 0
        stamps = self._stamps = {}
        membership_changed = False
        for at, (index, term, kind, data) in enumerate(committed):
            if len(batch) == BATCH_ENTRIES_MAX or size >= BATCH_BYTES_MAX or index in alone:
                yield from self._run(committed[first:at], batch, membership_changed)
                batch, first, size, membership_changed = [], at, 0, False
            if kind != _COMMAND:
                batch.append((index, None))
                size += len(data)
                membership_changed |= kind == EntryKind.MEMBERSHIP
                continue
            stamps[index] = stamp_of(data)
            own = pending.at(index, term) if pending.has_proposed else None
            command = own.command if own is not None else decode(data)
            size += _put_weight(len(data)) if type(command) is KvSet else len(data)
            if type(command) is RestoreFinish:
                # Whether the restore can finish depends on all earlier entries, so apply them first.
                yield from self._run(committed[first:at], batch, membership_changed)
                if store.is_restore_due(command):
                    self._begin_restore(committed[at], command, committed[at + 1 :])
                    return
                batch, first, membership_changed = [], at, False
            elif type(command) is not KvSet and extents_of(command):
                bytes_max = self._node.settings.direct_delete_bytes_max
                tree = yield from store.oversized_tree_delete(index, command, bytes_max)
                if tree is not None:
                    # It is too late to avoid the delay, but precomputing keeps its rows out of memory.
                    yield from self._run(committed[first:at], batch, membership_changed)
                    batch, first, membership_changed = [], at, False
                    store.precompute(tree, index)
                    alone = [index + 1]
            batch.append((index, command))
        yield from self._run(committed[first:], batch, membership_changed)

    def _run(
        self,
        committed: Sequence[Entry],
        batch: list[tuple[int, Command | None]],
        membership_changed: bool,
    ) -> Steps[None]:
        pending, store = self._pending, self._node.store
        if membership_changed:
            # Do this first, so that sessions created in this batch are checked against the new members.
            for listener in self._node.events.applying_membership:
                listener()
        # The engine checks its free space only between batches, with a margin of a few write buffers.
        bytes_max = self._node.settings.write_buffer_bytes // 2
        while batch:
            results = yield from store.applying(
                batch, BATCH_ROWS_MAX, bytes_max, stamps=self._stamps
            )
            if pending.has_proposed:
                for entry, result in zip(committed, results, strict=False):
                    pending.applied(entry.index, entry.term, result)
            committed, batch = committed[len(results) :], batch[len(results) :]
            self._announce_applied(membership_changed)
            if not store.engine.is_settled:
                yield from store.settling()

    # -- finishing a restore ------------------------------------------------------------------------

    def _begin_restore(self, entry: Entry, command: RestoreFinish, rest: Sequence[Entry]) -> None:
        """Finish building the restored state, switch to it, and then apply ``rest``."""
        node = self._node
        node.life.handle(Trigger.BEGIN_RESTORE)
        node.trace("restore_applying", {"term": entry.term, "index": entry.index})

        def done(rebuilt: Rebuilt | None, error: KvnodeError | None) -> None:
            if node.stopped:
                return
            if rebuilt is None:
                node.fail_job(error, "an entry could not be applied")
                return
            try:
                self._end_restore(entry, command, rebuilt)
                self.apply(rest)
            except MustStop as failure:
                node.fail(failure)
                return
            node.wake()

        self._restorer.finish(entry.index, command, done)

    def _end_restore(self, entry: Entry, command: RestoreFinish, rebuilt: Rebuilt) -> None:
        node = self._node
        store = node.store
        fresh, problem = rebuilt
        node.life.handle(Trigger.END_RESTORE)
        if fresh is None:
            # A failed restore only drops its staged data, so that all nodes keep the same state.
            store.apply_batch([(entry.index, RestoreDrop(command.restore_id))])
        else:
            self.replace_store(fresh, entry.index)
        result = Result(None if fresh is None else True, store.data_index)
        fields = {
            "term": entry.term,
            "index": entry.index,
            "keys": store.count(),
            "problem": problem,
        }
        node.trace("restore_applied", fields)
        self._pending.applied(entry.index, entry.term, result)
        self._announce_applied(False)

    def replace_store(self, engine: Engine, index: Index) -> None:
        """Switch the store to ``engine``, which must hold the state as of log index ``index``.

        Raises:
            InvariantBroken: The engine is at a different index.
        """
        node = self._node
        # Stale reads continue during the switch, so close the old engine only once it is unreachable.
        old = node.store.replace(engine)
        node.worker.submit(old.close, self._closed)
        if node.store.applied_index != index:
            raise InvariantBroken(
                f"the store was replaced by one at index {node.store.applied_index} instead of {index}"
            )

    def _closed(self, _value: None, error: KvnodeError | None) -> None:
        if isinstance(error, MustStop):
            self._node.fail(error)
