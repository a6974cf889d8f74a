"""The store: applies committed entries to an engine and answers reads. See the package's essay."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import islice
from typing import Final

from kvnode.errors import CorruptLog
from kvnode.scheduling.steps import Steps, finish, free
from kvnode.store.apply import UNSTORABLE, apply_entries, tell, unstorable
from kvnode.store.batch import Batch
from kvnode.store.changes import (
    Change,
    CheckChange,
    EventFired,
    KeyChange,
    RegistryChange,
    SessionChange,
    TtlChange,
)
from kvnode.store.commands import cluster, history, restore
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvDeleteTree
from kvnode.store.commands.restore import RestoreFinish
from kvnode.store.encoding.records import (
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
from kvnode.store.engine import Engine
from kvnode.store.precompute import (
    PreparedCommand,
    PreparedEntry,
    PreparedTree,
    extent_of,
    parts_of,
)
from kvnode.store.readable import ReadableStore
from kvnode.store.results import Result
from kvnode.store.snapshot import Dump
from kvnode.store.view import View

DIGESTS_KEPT: Final = 1 << 15
"""For how many of the last applied indexes ``digest_at`` knows the answer."""


WRITE_AT_ONCE: Final = 2000
"""Rows that the engine is given in one step."""

NOTICED: Final = 10
"""So many times as many are looked through in one step for what concerns a prepared entry: 1 to 2 ms."""

TOLD: Final = 8
"""Changes that listeners are told of in one step."""

LOOKED_AT_MAX: Final = 1024 * 1024
"""Bytes that are read to find out whether a tree is large."""

DELETED_OVERHEAD: Final = 500
"""Bytes that a batch takes for a deleted key and its history, besides three times the key, and the record."""


class Store(ReadableStore):
    """The replicated state. Owned by one task: no method is safe to call from another thread,
    except reading a ``Dump`` made by ``dump``.

    Attributes:
        engine: Where the data is. Written by nobody else.
        listeners: For each class of ``changes`` a function that takes its fields. It is called for each
            change, in the order of the entries, after their whole batch has been written; after
            ``replace`` once, since anything may have changed. It must not raise and must not call
            ``apply_batch``.
        leftovers: Free the rows of large batches, which nobody needs any more. Whoever calls ``applying``
            does so when there is time.
        restored_index: Where everything was replaced by an archive's content for the last time; 0:
            never. The index of a read is not below it, whatever it finds.
        viewer: Whose eyes it is seen through: answers are shared only among equal ones. Empty: it is
            seen whole.
    """

    __slots__ = (
        "_events",
        "_meta",
        "_prepared",
        "_ring",
        "_ring_first",
        "_ring_last",
        "engine",
        "leftovers",
        "listeners",
        "restored_index",
    )

    engine: Engine
    restored_index: int
    _meta: Meta

    def __init__(self, engine: Engine) -> None:
        """Open the store that an engine holds; an empty engine is an empty store.

        Raises:
            CorruptLog: The engine holds data but no state, or state of an unknown form.
            DiskFailed: The engine could not be read.
        """
        super().__init__(viewer="")
        self.engine = engine
        self.listeners: dict[type[Change], Callable[..., None]] = {}
        self.leftovers: deque[Steps[None]] = deque()
        self._prepared: PreparedEntry | None = None
        self._ring: list[int] = [0] * DIGESTS_KEPT
        self._open(engine)

    def _open(self, engine: Engine) -> None:
        self._meta = read_meta(engine)
        self._events: tuple[cluster.Event, ...] | None = None
        """What ``events`` has read, until it changes."""
        self._ring_first = self._ring_last = self._meta.applied_index
        self._ring[self._ring_first % DIGESTS_KEPT] = self._meta.digest
        done = restore.read_note(engine.get, restore.DONE_KEY)
        self.restored_index = done.number if done is not None else 0
        self.engine = engine

    # --- writing ---------------------------------------------------------------------------

    def apply_batch(self, entries: Sequence[tuple[int, Command | None]]) -> list[Result]:
        """Apply committed entries and return one result for each.

        All writes, the applied index and the digest go to the engine in one batch (RC-6), so a crash
        keeps all of this call or nothing. Where batches begin and end changes no result, no record
        and no digest.

        Args:
            entries: Index and command, without gaps from ``applied_index + 1``; the very first entry
                of a store may have any index. None: an entry without a command, which only moves
                the applied index; its result is True.

        Raises:
            InvariantBroken: An index out of order, or a command that this version does not know
                (RC-29) or cannot store. Nothing of the batch took effect, and the node must stop.
            CorruptLog: A stored record is not readable. As above.
            DiskFailed: The engine refused. As above.
        """
        results = finish(self.applying(entries))
        self.leftovers.clear()
        return results

    def applying(
        self, entries: Sequence[tuple[int, Command | None]], rows_max: int = sys.maxsize
    ) -> Steps[list[Result]]:
        """Do the same in steps, so that others may have their turn.

        Until everything is computed nothing has changed for a reader; then all of it takes effect in one
        step, and whoever listens is told in further ones. Between the first step and the last nothing else
        may be applied. Who gives it up, or dies, before it takes effect has changed nothing.

        The entry that makes it more than ``rows_max`` rows is the last one: the others get no result.
        """
        if not entries:
            return []
        meta = self._meta
        first = meta.applied_index + 1 if meta.applied_index else entries[0][0]
        batch = Batch(self.engine, meta)
        prepared = self._prepared
        if prepared is not None and prepared.at == entries[0][0] and len(entries) == 1:
            batch.prepared = prepared.carry_out
        self._ring_last = entries[-1][0]
        results: list[Result] = []
        digests = self._ring
        while len(results) < len(entries) and len(batch.overlay) <= rows_max:
            if results:
                yield
            steps = apply_entries(batch, entries, first + len(results), results, digests, rows_max)
            if steps is None:
                continue
            last, command = entries[len(results)]
            assert command is not None, "it takes steps"
            try:
                results.append((yield from steps))
            except UNSTORABLE as error:
                raise unstorable(last, command, error) from error
            digests[last % DIGESTS_KEPT] = batch.digest
        if prepared is not None and prepared.is_spoilt(batch):
            self.forget_prepared()
            return (yield from self.applying(entries))
        empty = (yield from batch.empty_ranges()) if batch.emptied else ()
        last = entries[len(results) - 1][0]
        meta = batch.meta(last)
        rows = len(batch.overlay)
        is_large = rows > WRITE_AT_ONCE
        if (
            prepared is not None
            and last < prepared.at
            and (rows > NOTICED * WRITE_AT_ONCE or not prepared.notice(batch.overlay))
        ):
            self.forget_prepared()
        if not is_large and batch.prepared_rows is None:
            self.engine.write(list(batch.writes(meta)))
        else:
            yield from self.engine.writing(batch.writes(meta), batch.prepared_rows)
        for start, stop in empty:
            self.engine.note_empty(start, stop)
        is_over = prepared is not None and last >= prepared.at
        if is_over:
            self.forget_prepared()
        self._take_effect(meta, entries[0][0])
        if batch.event_fired:
            self._events = None
            batch.changes.append(EventFired(batch.event_fired))
        yield from self._tell(batch.changes)
        if is_large:
            self.leftovers.append(free(batch.overlay))
        if prepared is not None and is_over:
            self.leftovers.append(prepared.free())
        return results

    def _take_effect(self, meta: Meta, first: int) -> None:
        if not self._meta.applied_index:
            # Index 0 is the empty store; a store that starts later knows nothing in between.
            self._ring_first = 0 if first == 1 else first
        self._meta = meta

    def _tell(self, changes: list[Change]) -> Steps[None]:
        """Tell who listens."""
        listeners = self.listeners
        for at in range(0, len(changes), TOLD):
            tell(listeners, changes[at : at + TOLD])
            yield

    def large_part(self, command: Command, keys: int) -> Command | None:
        """Return what is worth preparing of a command: it deletes or releases so many keys, or more than
        ``LOOKED_AT_MAX`` bytes of them.
        """
        for part in parts_of(command):
            size = self.size_of(part, keys)
            if size is None or size >= keys:
                return part
        return None

    def size_of(self, part: Command, rows_max: int) -> int | None:
        """Return as how many keys a part counts at most; None: it has ``rows_max`` rows or more, or more than
        ``LOOKED_AT_MAX`` bytes.
        """
        extent = extent_of(part)
        assert extent is not None, "it is one of ``parts_of``"
        if isinstance(part, KvDeleteTree) and self._meta.count < rows_max:
            return self._meta.count
        start, stop, weight = extent
        number = size = 0
        with closing(self.engine.scan(start, stop)) as rows:
            for _, record in rows:
                number += 1
                size += len(record)
                if number >= rows_max or size > LOOKED_AT_MAX:
                    return None
        return number * weight

    def unprepared_tree(self, at: int, command: Command, bytes_max: int) -> Steps[Command | None]:
        """Return the deletion of a tree in the entry ``at`` that is not prepared, and so would take more
        memory than this.
        """
        parts, prepared = parts_of(command), self._prepared
        if prepared is not None and prepared.at == at and prepared.command in parts:
            return None
        history_max = 2 * self._meta.history_limit if self._meta.recording else 0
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

    def prepare(self, command: Command, at: int) -> PreparedEntry:
        """Begin to prepare the entry ``at``, instead of what was prepared before. No entry is being applied.
        Whoever has time goes on with its ``steps``. It is of use if that entry is a batch of its own.
        """
        self.forget_prepared()
        if isinstance(command, KvDeleteTree):
            self._prepared = PreparedTree(self.engine, self._meta, command, at)
        else:
            self._prepared = PreparedCommand(self.engine, self._meta, command, at)
        return self._prepared

    @property
    def prepared(self) -> PreparedEntry | None:
        """What is being prepared, or is ready; None after its entry, or when it was given up."""
        return self._prepared

    def forget_prepared(self) -> None:
        """Give up what was prepared. Not while its entry is being applied."""
        prepared, self._prepared = self._prepared, None
        if prepared is not None:
            prepared.close()

    def close(self) -> None:
        """Release the engine. Idempotent."""
        self.forget_prepared()
        self.engine.close()

    def replace(self, engine: Engine) -> Engine:
        """Go on with another engine, into which a snapshot was loaded; return the old one.

        Whoever listens hears that anything may have changed. The caller closes the old engine.

        Raises:
            CorruptLog, DiskFailed: As on opening; the old engine then stays in place.
        """
        old = self.engine
        self.forget_prepared()
        self._open(engine)
        index = self._meta.data_index
        anything: list[Change] = [KeyChange(index, b"", True), SessionChange(index, "", None)]
        anything += [EventFired(index), TtlChange(b"", 0, 0)]
        anything += [RegistryChange(index, b""), CheckChange(None)]
        finish(self._tell(anything))
        return old

    def is_restore_due(self, command: RestoreFinish) -> bool:
        """Whether this command is to be carried out by ``restore.Rebuild`` and ``replace``, and must
        not come to ``apply_batch``.
        """
        return restore.is_due(self.engine.get, self._meta.count, command)

    def staging(self) -> restore.Note | None:
        """Return which restore is being staged, and how many pieces there are; None: none is."""
        return restore.read_note(self.engine.get, restore.HEAD_KEY)

    # --- digests ---------------------------------------------------------------------------

    @property
    def digest(self) -> str:
        """32 hex digits, equal on two nodes with equal data at equal ``applied_index`` (RC-74).

        A checksum against decay and bugs, not against an adversary who chooses the data.
        """
        return f"{self._meta.digest:032x}"

    def digest_at(self, index: int) -> str | None:
        """Return the digest as it was when the log index ``index`` had been applied.

        None when that is not known: not applied yet, from before this process opened the store, or
        more than ``DIGESTS_KEPT`` entries ago.
        """
        applied = self._meta.applied_index
        if index > applied or index < self._ring_first or index <= self._ring_last - DIGESTS_KEPT:
            return None
        return f"{self._ring[index % DIGESTS_KEPT]:032x}"

    # --- upkeep ----------------------------------------------------------------------------

    def trim_bound(self, rows: int, size: int, at_most: int) -> int:
        """Return up to which index to trim, see ``history.trim_bound``."""
        return history.trim_bound(self.engine, self._meta, rows, size, at_most)

    def reap_bound(self, upto: int, at_most: int, order: bytes = TOMBSTONE_ORDER) -> int:
        """Return the highest index, at most ``upto``, up to which there are at most ``at_most``
        tombstones, so that one ``ReapTombstones`` stays small; 0 when there is nothing to reap.

        One index can hold several: then it may be more than ``at_most``, never nothing.
        """
        assert at_most > 0, "reaping nothing never ends"
        with closing(self.engine.scan(order, order_stop(upto, order))) as rows:
            indexes = [decode_order_key(raw)[0] for raw, _ in islice(rows, at_most + 1)]
        if len(indexes) <= at_most:
            return indexes[-1] if indexes else 0
        # The one too many shows whether the last index fits as a whole; the first one always goes.
        return max((index for index in indexes if index < indexes[-1]), default=indexes[0])

    def delays_bound(self, upto: int, at_most: int) -> int:
        """Return the same for lock-delays and ``ReapLockDelays``."""
        return self.reap_bound(upto, at_most, DELAY_ORDER)

    def idempotency_bound(self, upto: int, at_most: int) -> int:
        """Return the same for idempotency keys and ``ReapIdempotencyKeys``."""
        return self.reap_bound(upto, at_most, IDEMPOTENCY_ORDER)

    def events(self) -> tuple[cluster.Event, ...]:
        """Return the newest events, oldest first."""
        if self._events is None:
            self._events = cluster.read_events(self.engine)
        return self._events

    def view(self) -> View:
        """Open a view of this moment, for reads that may be long, see ``view.View``."""
        return View(self.engine.snapshot(), self._meta, self.restored_index)

    def dump(self) -> Dump:
        """Open a snapshot of this moment and return its chunks, see ``snapshot.Dump``."""
        return Dump(self.engine.snapshot())


def read_meta(engine: Engine) -> Meta:
    """Read the meta record of an engine; that of an empty store when the engine is empty.

    Raises:
        CorruptLog: There is data but no meta record: a load that was not finished, or lost files.
    """
    record = engine.get(META_KEY)
    if record is not None:
        return decode_meta(record)
    with closing(engine.scan(b"", None)) as rows:
        if next(rows, None) is not None:
            raise CorruptLog("the state engine holds data, but not the record that says which")
    return Meta()
