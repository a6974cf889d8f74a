"""The store, which applies committed entries to an engine. The package docstring lists its invariants."""

import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import islice
from typing import Final

from kvnode.common.scheduling.steps import Steps, finish, free
from kvnode.errors import AWAITING_DATA, CorruptLog, NoLeader, NotNow, Reason
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.core.store.apply import apply_entries, notify_listeners
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.cache.read_cache import ReadCache
from kvnode.server.core.store.changes import (
    Change,
    CheckChange,
    EventFired,
    IndexChange,
    KeyChange,
    ProtectionsChange,
    SessionChange,
    TtlChange,
)
from kvnode.server.core.store.client_limits import read_client_limits
from kvnode.server.core.store.commands import cluster, history, restore
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.core.store.commands.restore import RestoreFinish
from kvnode.server.core.store.encoding.records import (
    DELAY_ORDER,
    IDEMPOTENCY_ORDER,
    KV,
    META_KEY,
    TOMBSTONE_ORDER,
    Meta,
    decode_meta,
    decode_order_key,
    key_range,
    order_stop,
)
from kvnode.server.core.store.engine import Engine, Scratch, SortedWrites, Track, untracked
from kvnode.server.core.store.precompute import (
    PrecomputedCommand,
    PrecomputedEntry,
    PrecomputedTree,
)
from kvnode.server.core.store.quotas import (
    read_prefixes,
)
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.snapshot import Dump
from kvnode.server.core.store.view import View

DIGESTS_KEPT: Final = 1 << 15
"""Number of recent indexes for which ``digest_at`` knows the digest."""


SMALL_BATCH_ROWS_MAX = 2000
"""Batches with more rows than this are written to the engine in steps."""

SMALL_BATCH_BYTES_MAX: Final = 1024 * 1024
"""Batches with more ``handled_bytes`` than this are also written in steps, which limits their disk space."""

SPILL_BYTES = 64 * 1024 * 1024
"""A batch that needs more memory than this is moved to a temporary file (see ``spill``)."""

TRACKED_ROWS_FACTOR: Final = 10
"""A batch above this multiple of ``SMALL_BATCH_ROWS_MAX`` discards a pending precomputation, because checking
its rows would take more than 1 to 2 ms.
"""

WATCHED_ROWS_MAX: Final = 5000
"""A batch with more rows clears the read cache, because finding the lists that it changes would take too
long.
"""

SIZE_PROBE_BYTES_MAX: Final = 1024 * 1024
"""Maximum number of bytes that are read to decide whether a command is large."""

DELETED_OVERHEAD: Final = 500
"""Bytes of memory per deleted key and its history, excluding the record and three copies of the key."""


class Store(ReadableStore):
    """The replicated state machine.

    One task owns the store. No method is thread-safe, but a ``Dump`` may be read in another thread.

    Attributes:
        engine: Holds the data. Only the store writes to it.
        acl_rows: The engine's rows with the indexes of the ACLs. It is replaced together with the engine.
        client_limits: The rate limits by client. They are held in memory, because every request needs them.
        is_discarded: Whether the data was given up for a snapshot. No request may be served then.
        listeners: Maps each class in ``changes`` to a callback that takes its fields. Callbacks run in
            entry order after the whole batch has been written, and once after ``replace``. They must
            not raise or call ``apply_batch``.
        leftovers: Steps that free the memory of large batches. The caller of ``applying`` runs them in
            the background.
        precomputed: The pending precomputation. None once its entry has been applied or it was discarded.
        restored_index: The index of the last restore, or 0. No read reports a lower index.
    """

    __slots__ = (
        "_events",
        "_level",
        "_quotas",
        "_ring",
        "_ring_first",
        "_ring_last",
        "_scratches",
        "acl_rows",
        "client_limits",
        "engine",
        "is_discarded",
        "leftovers",
        "listeners",
        "meta",
        "precomputed",
        "restored_index",
    )

    engine: Engine
    restored_index: int
    meta: Meta

    def __init__(self, engine: Engine) -> None:
        """Open the store in an engine. An empty engine is an empty store.

        Raises:
            CorruptLog: The engine has data but no meta record, or the record has an unknown format.
            DiskFailed: The engine could not be read.
        """
        super().__init__("", ReadCache())
        self.engine = engine
        self.listeners: dict[type[Change], Callable[..., None]] = {}
        self.leftovers: deque[Steps[None]] = deque()
        self.precomputed: PrecomputedEntry | None = None
        self._scratches: list[Scratch] = []
        """The temporary files of the current batch, or of one that was abandoned."""
        self._ring: list[int] = [0] * DIGESTS_KEPT
        self._open(engine)

    def _open(self, engine: Engine) -> None:
        self.meta = read_meta(engine)
        self._events: tuple[cluster.UserEvent, ...] | None = None
        """The cached result of ``events``."""
        self._ring_first = self._ring_last = self.meta.applied_index
        self._ring[self._ring_first % DIGESTS_KEPT] = self.meta.digest
        last_restore = restore.read_restore_record(engine.get, restore.DONE_KEY)
        self.restored_index = last_restore.number if last_restore is not None else 0
        self._level = 0
        self.cache.clear()
        self._quotas = read_prefixes(engine)
        self.client_limits = read_client_limits(engine)
        self.is_discarded = False
        history.finish_trim(engine, self.meta)
        self.engine = engine
        self.acl_rows = IndexedRows(engine)

    def level(self) -> int:
        """Return the cluster's feature level. The highest one is cached, because it is never lowered."""
        if self._level < LEVEL:
            self._level = super().level()
        return self._level

    # --- writing ---------------------------------------------------------------------------

    def apply_batch(
        self, entries: Sequence[tuple[int, Command | None]], stamps: dict[int, bytes] | None = None
    ) -> list[Result]:
        """Apply committed entries and return one result for each.

        All writes, the applied index and the digest are committed in one engine batch (RC-6), so a
        crash preserves all or none of them. Batch boundaries do not affect results, records or digests.
        An entry that spills ends its batch early.
        After any error the batch has had no effect, and the node must stop.

        Args:
            entries: Pairs of index and command, consecutive from ``applied_index + 1``. The first entry
                of an empty store may have any index. A command of None only advances the applied index,
                and its result is True.
            stamps: The encoded stamp of each entry that has one, by log index (feature level 2).

        Raises:
            InvariantBroken: An index is out of order, or a command is unknown (RC-29) or cannot be
                encoded.
            CorruptLog: A stored record is corrupt.
            DiskFailed: The engine failed to write.
        """
        results: list[Result] = []
        while len(results) < len(entries):
            results += finish(self.applying(entries[len(results) :], stamps=stamps))
        self.leftovers.clear()
        return results

    def applying(
        self,
        entries: Sequence[tuple[int, Command | None]],
        rows_max: int = sys.maxsize,
        bytes_max: int = sys.maxsize,
        *,
        stamps: dict[int, bytes] | None = None,
    ) -> Steps[list[Result]]:
        """Like ``apply_batch``, but in steps, so that the event loop is not blocked.

        Readers see the old state until the whole batch is committed in one step. Listeners are notified
        in the following steps. No other batch may be applied until the last step. If the steps are
        abandoned before the commit, nothing has changed.

        The batch ends with the entry that takes it above ``rows_max`` or ``bytes_max`` (``Batch.is_full``).
        Later entries get no result. ``entries`` must not be empty.
        """
        if not self.engine.is_settled:
            yield from self.settling()
        meta = self.meta
        first = meta.applied_index + 1 if meta.applied_index else entries[0][0]
        batch = Batch(self.engine, meta, self._quotas)
        precomputed = self.precomputed
        if precomputed is not None and precomputed.at == entries[0][0] and len(entries) == 1:
            batch.precomputed = precomputed.apply_to
        self._ring_last = entries[-1][0]
        results = yield from apply_entries(
            batch, entries, stamps or {}, first, self._ring, rows_max, bytes_max, SPILL_BYTES,
            self._create_scratch,
        )  # fmt: skip
        if precomputed is not None and precomputed.has_overflowed_history(batch):
            self.discard_precomputed()
            return (yield from self.applying(entries, stamps=stamps))
        empty = (yield from batch.empty_ranges()) if batch.emptied else ()
        last = entries[len(results) - 1][0]
        meta = batch.meta(last)
        rows = len(batch.overlay)
        is_large = rows > SMALL_BATCH_ROWS_MAX
        if (
            precomputed is not None
            and last < precomputed.at
            and (
                rows > TRACKED_ROWS_FACTOR * SMALL_BATCH_ROWS_MAX
                or batch.spill is not None
                or not precomputed.track_writes(batch.overlay)
            )
        ):
            self.discard_precomputed()
        yield from self._write(batch, meta, empty)
        is_precomputation_over = precomputed is not None and last >= precomputed.at
        if is_precomputation_over:
            self.discard_precomputed()
        self._take_effect(batch, meta, entries[0][0])
        yield from self._announce(batch)
        if is_large:
            self.leftovers.append(free(batch.overlay))
        if precomputed is not None and is_precomputation_over:
            self.leftovers.append(precomputed.free())
        return results

    def settling(self) -> Steps[None]:
        """Finish the disk work of the committed batches (``Engine.is_settled``).

        ``applying`` does this before the next batch at the latest.
        """
        engine = self.engine
        while not engine.is_settled:
            yield engine.settle

    def _create_scratch(self) -> Scratch:
        self._scratches.append(self.engine.scratch())
        return self._scratches[-1]

    def _write(self, batch: Batch, meta: Meta, empty: Sequence[tuple[bytes, bytes]]) -> Steps[None]:
        """Commit a batch to the engine. The commit and the range deletions share the last step."""
        if batch.spill is not None:
            batch.writes(meta)
            yield from batch.spilling(self._create_scratch)
            yield from self.engine.writing(SortedWrites(batch.spill.writes()), batch.staged_rows)
        elif (
            len(batch.overlay) <= SMALL_BATCH_ROWS_MAX
            and batch.handled_bytes <= SMALL_BATCH_BYTES_MAX
            and batch.staged_rows is None
        ):
            self.engine.write(list(batch.writes(meta)))
        else:
            yield from self.engine.writing(batch.writes(meta), batch.staged_rows)
        for start, stop in batch.cleared:
            self.engine.delete_range(start, stop)
        for start, stop in empty:
            self.engine.note_empty(start, stop)

    def _take_effect(self, batch: Batch, meta: Meta, first: int) -> None:
        if not self.meta.applied_index:
            # Index 0 is the empty store. If the first entry is above 1, earlier digests are unknown.
            self._ring_first = 0 if first == 1 else first
        self.meta = meta
        self._quotas = batch.quotas
        if batch.acl_rows:
            self.acl_rows.note(batch.acl_rows)
        if batch.changes_client_limits:
            self.client_limits = read_client_limits(self.engine)
        is_in_overlay = batch.spill is None and batch.staged_rows is None
        if is_in_overlay and len(batch.overlay) <= WATCHED_ROWS_MAX:
            self.cache.note(batch.overlay, meta.data_index, self.engine)
        else:
            self.cache.clear()
        if batch.event_fired:
            self._events = None
            batch.changes.append(EventFired(batch.event_fired))

    def _announce(self, batch: Batch) -> Steps[None]:
        """Notify the listeners of a committed batch, and delete its temporary files."""
        if batch.spill is not None:
            for changes in batch.spill.changes():
                yield from notify_listeners(self.listeners, changes)
        yield from notify_listeners(self.listeners, batch.changes)
        while self._scratches:
            yield self._scratches.pop().close

    def large_part(self, command: Command, keys: int) -> Command | None:
        """Return the part of a command that is worth precomputing, or None.

        A part qualifies if it affects at least ``keys`` keys or more than ``SIZE_PROBE_BYTES_MAX`` bytes.
        """
        for part, _, _ in extents_of(command):
            size = self.size_of(part, keys)
            if size is None or size >= keys:
                return part
        return None

    def size_of(self, part: Command, rows_max: int) -> int | None:
        """Return an upper bound on the cost of a part, in keys.

        Returns None if the part has at least ``rows_max`` rows or more than ``SIZE_PROBE_BYTES_MAX`` bytes.
        """
        if isinstance(part, KvDeleteTree) and self.meta.count < rows_max:
            return self.meta.count
        ((_, (start, stop), weight),) = extents_of(part)
        number = size = 0
        with closing(self.engine.scan(start, stop)) as rows:
            for _, record in rows:
                number += 1
                size += len(record)
                if number >= rows_max or size > SIZE_PROBE_BYTES_MAX:
                    return None
        return number * weight

    def oversized_tree_delete(
        self, at: int, command: Command, bytes_max: int
    ) -> Steps[Command | None]:
        """Return a tree delete of entry ``at`` that needs more than ``bytes_max`` bytes of memory.

        Returns None if there is no such delete, or if the entry is already precomputed.
        """
        parts, precomputed = [part for part, _, _ in extents_of(command)], self.precomputed
        if precomputed is not None and precomputed.at == at and precomputed.command in parts:
            return None
        history_max = 2 * self.meta.history_limit if self.meta.recording else 0
        for tree in [part for part in parts if isinstance(part, KvDeleteTree)]:
            size = history_bytes = 0
            with closing(self.engine.scan(*key_range(KV, tree.prefix))) as rows:
                for raw, record in rows:
                    size += 3 * len(raw) + DELETED_OVERHEAD
                    history_bytes += len(record)
                    if size + min(history_bytes, history_max) > bytes_max:
                        return tree
                    yield
        return None

    def precompute(
        self, command: Command, at: int, bytes_max: int = sys.maxsize
    ) -> PrecomputedEntry:
        """Start to precompute entry ``at``, discarding any earlier precomputation.

        No entry may be in progress. The caller runs the returned object's ``steps`` in the background.
        The result is used only if the entry is applied as a batch of its own, and if it writes at most
        ``bytes_max`` bytes of records, which the engine must store whole.
        """
        self.discard_precomputed()
        if isinstance(command, KvDeleteTree):
            self.precomputed = PrecomputedTree(self.engine, self.meta, command, at)
        else:
            self.precomputed = PrecomputedCommand(self.engine, self.meta, command, at, bytes_max)
        return self.precomputed

    def discard_precomputed(self) -> None:
        """Discard the pending precomputation. This must not be called while its entry is being applied."""
        precomputed, self.precomputed = self.precomputed, None
        if precomputed is not None:
            precomputed.close()

    def close(self) -> None:
        """Release the engine. Idempotent."""
        self.discard_precomputed()
        while self._scratches:
            self._scratches.pop().close()
        self.engine.close()

    def replace(self, engine: Engine) -> Engine:
        """Switch to an engine into which a snapshot was loaded. Return the old one for the caller to
        close.

        Listeners are notified that anything may have changed.

        Raises:
            CorruptLog, DiskFailed: The new engine could not be opened. The old one remains in use.
        """
        old = self.engine
        self.discard_precomputed()
        self._open(engine)
        index = self.meta.data_index
        changes: list[Change] = [ProtectionsChange()]
        changes += [KeyChange(index, b"", True), SessionChange(index, "", None)]
        changes += [EventFired(index), TtlChange(b"", None)]
        changes += [IndexChange(index, b""), CheckChange(None)]
        finish(notify_listeners(self.listeners, changes))
        return old

    def discard(self, empty: Engine) -> Engine:
        """Switch to an empty engine until ``replace``, and return the old one. No listener is notified."""
        old = self.engine
        self.discard_precomputed()
        self._open(empty)
        self.mark_discarded()
        return old

    def mark_discarded(self) -> None:
        """Reject reads until ``replace``."""
        self.is_discarded = True

    def require_data(self) -> None:
        """Raise ``NoLeader`` if the data was discarded, for a read that runs later than it was permitted."""
        if self.is_discarded:
            raise NoLeader(AWAITING_DATA, reason=Reason.AWAITING_DATA)

    @property
    def is_new(self) -> bool:
        """Whether the store has never held a key, and no snapshot archive was ever restored."""
        return not (self.meta.kv_index or self.restored_index)

    def require_restore(self) -> None:
        """Raise ``NotNow`` while the store is new, for a node with ``await_restore``."""
        if self.is_new:
            raise NotNow("the cluster is waiting for a snapshot to be restored (await_restore)")

    def is_restore_due(self, command: RestoreFinish) -> bool:
        """Whether the command must be applied by ``rebuild.Rebuild`` and ``replace``, not
        ``apply_batch``.
        """
        return restore.is_due(self.engine.get, self.meta.count, command)

    def staging(self) -> restore.RestoreRecord | None:
        """Return the ID and piece count of the restore that is being staged, or None."""
        return restore.read_restore_record(self.engine.get, restore.HEAD_KEY)

    # --- digests ---------------------------------------------------------------------------

    @property
    def digest(self) -> str:
        """The digest as 32 hex digits. Nodes with equal data and ``applied_index`` have equal digests
        (RC-74).

        It detects corruption and bugs, but not an adversary who chooses the data.
        """
        return f"{self.meta.digest:032x}"

    def digest_at(self, index: int) -> str | None:
        """Return the digest after the log index ``index`` was applied.

        Returns None if the index is not applied yet, was applied before this process opened the store,
        or is more than ``DIGESTS_KEPT`` entries old.
        """
        applied = self.meta.applied_index
        if index > applied or index < self._ring_first or index <= self._ring_last - DIGESTS_KEPT:
            return None
        return f"{self._ring[index % DIGESTS_KEPT]:032x}"

    # --- maintenance -----------------------------------------------------------------------

    def reap_bound(self, upto: int, at_most: int, order: bytes = TOMBSTONE_ORDER) -> int:
        """Return the highest index up to ``upto`` that covers at most ``at_most`` tombstones, or 0.

        This keeps each ``ReapTombstones`` small. The oldest index is always included, even if it alone
        has more tombstones, so that reaping makes progress.
        """
        assert at_most > 0, "a reap must make progress"
        with closing(self.engine.scan(order, order_stop(upto, order))) as rows:
            indexes = [decode_order_key(raw)[0] for raw, _ in islice(rows, at_most + 1)]
        if len(indexes) <= at_most:
            return indexes[-1] if indexes else 0
        # The extra row belongs to an index that does not fit completely.
        return max((index for index in indexes if index < indexes[-1]), default=indexes[0])

    def delays_bound(self, upto: int, at_most: int) -> int:
        """Like ``reap_bound``, but for ``ReapLockDelays``."""
        return self.reap_bound(upto, at_most, DELAY_ORDER)

    def idempotency_bound(self, upto: int, at_most: int) -> int:
        """Like ``reap_bound``, but for ``ReapIdempotencyKeys``."""
        return self.reap_bound(upto, at_most, IDEMPOTENCY_ORDER)

    def events(self) -> tuple[cluster.UserEvent, ...]:
        """Return the most recent user events, oldest first."""
        if self._events is None:
            self._events = cluster.read_events(self.engine)
        return self._events

    def view(self, track: Track = untracked) -> View:
        """Open a point-in-time view for a long read. The caller must close it."""
        self.require_data()
        return View(track(self.engine.snapshot()), self.meta, self.restored_index, self.cache)

    def dump(self, track: Track = untracked) -> Dump:
        """Open a snapshot of the current state as a stream of chunks. The caller must close it."""
        return Dump(track(self.engine.snapshot()))


def read_meta(engine: Engine) -> Meta:
    """Read the meta record. An empty engine yields the record of an empty store.

    Raises:
        CorruptLog: The engine has data but no meta record, because a load was interrupted or files were
            lost.
    """
    record = engine.get(META_KEY)
    if record is not None:
        return decode_meta(record)
    with closing(engine.scan(b"", None)) as rows:
        if next(rows, None) is not None:
            raise CorruptLog("the state engine holds data but no meta record")
    return Meta()
