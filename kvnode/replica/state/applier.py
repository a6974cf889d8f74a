"""Committed entries reach the store, a little in each turn of the loop.

Most turns bring a few short commands, and all of them are applied at once. A command whose work grows with
the data (a deleted tree, the end of a session that holds thousands of keys) may need seconds, and so may
thousands of short ones: then heartbeats, health and reads of the state before go on in between. What was
committed behind it waits here, and the core hands out nothing more.

A leader applies at once, since its clients wait for that. Nobody waits for most of what a follower applies,
so it leaves the entries with the core until the next tick and applies them together, which costs less. When
somebody does wait, or is about to look, it applies at once: see ``wants_entries`` and ``apply_soon``.

The entry that ends a restore (decision 0009) puts another engine in the store's place, which a thread
completes first. Until then nothing is applied either.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvnode.errors import InvariantBroken, KvnodeError, MustStop
from kvnode.raft.types import Entry, EntryKind, Index, Role
from kvnode.replica.codec import decode
from kvnode.replica.node import Node
from kvnode.replica.requests.pending import PendingRequests
from kvnode.replica.state.restoring import Rebuilt, Restorer
from kvnode.scheduling.steps import Job, Steps
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvSet
from kvnode.store.commands.restore import RestoreDrop, RestoreFinish
from kvnode.store.engine import Engine
from kvnode.store.precompute import parts_of
from kvnode.store.results import Result

ENTRIES_AT_ONCE: Final = 256
"""Entries that take effect together: applying so many short ones takes a few milliseconds."""

BYTES_AT_ONCE: Final = 16 * 1024
"""The same for their length. RocksDB takes a batch in one step: 64 KiB of transactions with short operations
in 7 to 15 ms. For each key it costs the same.
"""

ROWS_AT_ONCE: Final = 2000
"""The same for what they write. A trim of the history is short and removes 4,000 rows; a node that catches up
meets hundreds in a row, and in one batch each would walk over what the others have removed."""

LATER_MAX: Final = 64
"""Entries that a follower leaves for the next tick; more would make a long turn of it."""

BEHIND_SAVE_MAX: Final = 128
"""The same while newer entries are on their way to its disk: the leader waits for those."""

_COMMAND: Final = int(EntryKind.COMMAND)


class Applier:
    """One node's way from the log to the store."""

    def __init__(
        self,
        node: Node,
        pending: PendingRequests,
        restorer: Restorer,
        *,
        is_watched: Callable[[], bool],
        before_membership: Callable[[], None],
        applied: Callable[[bool], None],
    ) -> None:
        """Start with nothing under way.

        Args:
            node: Whose log and store they are.
            pending: Who waits for entries.
            restorer: Builds the state that a restore leaves.
            is_watched: Whether anybody waits for changes in the store.
            before_membership: Called before entries are applied among which a membership is.
            applied: Called after entries were applied, with whether a membership was among them.
        """
        self._node = node
        self._pending = pending
        self._restorer = restorer
        self._is_watched = is_watched
        self._before_membership = before_membership
        self._applied = applied
        self._work: Steps[None] | None = None
        """What is left of the entries handed over."""
        self._waits_for_worker = False
        self._due = 0
        """What is committed up to here is applied as soon as it can be."""
        self.loading = False
        """A snapshot from the leader is taking the store's place; see ``snapshots``."""
        self.rebuilding = False
        """A restored state is taking the store's place."""

    @property
    def is_replacing_store(self) -> bool:
        """Whether another state is taking the store's place: nothing may be applied (RC-38)."""
        return self.loading or self.rebuilding

    @property
    def is_busy(self) -> bool:
        """Whether entries that were handed over are not applied yet."""
        return self._work is not None or self.rebuilding

    @property
    def wants_entries(self) -> bool:
        """Whether the core may hand over entries, and none of them is better left for later."""
        if self._work is not None or self.loading or self.rebuilding:
            return False
        raft = self._node.raft
        log = raft.log
        is_saving = log.stable_index < log.last_index
        return (
            raft.role is not Role.FOLLOWER  # a candidate may lead in a moment
            or log.applied_index < self._due
            or log.commit_index - log.applied_index > (BEHIND_SAVE_MAX if is_saving else LATER_MAX)
            or self._pending.waits_for_store
            or self._is_watched()
        )

    def apply_soon(self) -> None:
        """Apply in the next turn what is committed by now: somebody is going to look."""
        log = self._node.raft.log
        if log.applied_index < log.commit_index:
            self._due = log.commit_index
            self._node.wake()

    def apply(self, committed: Sequence[Entry]) -> None:
        """Apply entries in order and answer whoever waits for them; go on in later turns if it takes long.

        Raises:
            MustStop: As ``Store.apply_batch``.
        """
        assert not self.is_busy, "entries came while others are being applied"
        self._work = self._applying(committed)
        self.resume()

    def resume(self) -> None:
        """Take this turn's share of what is left.

        Raises:
            MustStop: As ``Store.apply_batch``.
        """
        node, work = self._node, self._work
        if work is None or self._waits_for_worker or self.loading:
            return  # a restore at its end would be a second state that takes the store's place
        try:
            job = node.work_on(work)
        except StopIteration:
            self._work = None
            return
        if job is not None:
            self._delegate(work, job)
        else:
            node.wake()

    def _delegate(self, work: Steps[None], job: Job) -> None:
        """Let the worker do a job, and go on with ``work`` afterwards."""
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
        """Apply no more of what was handed over: another state takes the store's place, or the node ends.

        What has not taken effect by now has changed nothing.
        """
        work, self._work, self._waits_for_worker = self._work, None, False
        if work is not None:
            work.close()

    def _applying(self, committed: Sequence[Entry]) -> Steps[None]:
        pending, store = self._pending, self._node.store
        # What is prepared is a batch of its own.
        alone = [] if store.prepared is None else [store.prepared.at, store.prepared.at + 1]
        batch: list[tuple[int, Command | None]] = []
        first = size = 0
        membership_changed = False
        for at, (index, term, kind, data) in enumerate(committed):
            if len(batch) == ENTRIES_AT_ONCE or size >= BYTES_AT_ONCE or index in alone:
                yield from self._run(committed[first:at], batch, membership_changed)
                batch, first, size, membership_changed = [], at, 0, False
            size += len(data)
            if kind != _COMMAND:
                batch.append((index, None))
                membership_changed |= kind == EntryKind.MEMBERSHIP
                continue
            own = pending.at(index, term) if pending.has_proposed else None
            command = own.command if own is not None else decode(data)
            if type(command) is RestoreFinish:
                # Whether it is due depends on everything before it.
                yield from self._run(committed[first:at], batch, membership_changed)
                if store.is_restore_due(command):
                    self._begin_restore(committed[at], command, committed[at + 1 :])
                    return
                batch, first, membership_changed = [], at, False
            elif type(command) is not KvSet and parts_of(command):
                bytes_max = self._node.settings.unprepared_bytes_max
                tree = yield from store.unprepared_tree(index, command, bytes_max)
                if tree is not None:
                    # Too late to spare others the wait; but so its rows are not all in memory at once.
                    yield from self._run(committed[first:at], batch, membership_changed)
                    batch, first, membership_changed = [], at, False
                    store.prepare(tree, index)
                    alone = [index + 1]
            batch.append((index, command))
        yield from self._run(committed[first:], batch, membership_changed)

    def _run(
        self,
        committed: Sequence[Entry],
        batch: list[tuple[int, Command | None]],
        membership_changed: bool,
    ) -> Steps[None]:
        pending = self._pending
        if membership_changed:
            # First: a session that begins in this batch is judged by the members that there are.
            self._before_membership()
        while batch:
            results = yield from self._node.store.applying(batch, ROWS_AT_ONCE)
            if pending.has_proposed:
                for entry, result in zip(committed, results, strict=False):
                    pending.applied(entry.index, entry.term, result)
            committed, batch = committed[len(results) :], batch[len(results) :]
            self._applied(membership_changed)

    # -- the end of a restore -----------------------------------------------------------------------

    def _begin_restore(self, entry: Entry, command: RestoreFinish, rest: Sequence[Entry]) -> None:
        """Complete the new state beside the old one; then go on behind it with ``rest``."""
        node = self._node
        self.rebuilding = True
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
        self.rebuilding = False
        if fresh is None:
            # The entry changes nothing but this, so that every node goes on from the same state.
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
        self._applied(False)

    def replace_store(self, engine: Engine, index: Index) -> None:
        """Let the store go on with another engine, whose state is that after the entry ``index``.

        Raises:
            InvariantBroken: It is that after another entry.
        """
        node = self._node
        # Stale reads go on meanwhile, so the old engine is closed only after nobody can reach it.
        old = node.store.replace(engine)
        node.worker.submit(old.close, self._closed)
        if node.store.applied_index != index:
            raise InvariantBroken(
                f"the store was replaced by one at {node.store.applied_index} instead of {index}"
            )

    def _closed(self, _value: None, error: KvnodeError | None) -> None:
        if isinstance(error, MustStop):
            self._node.fail(error)
