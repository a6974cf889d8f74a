"""Precomputes the writes of a large command before its entry is applied.

Deleting, copying or moving a tree, destroying a session and removing a node take time proportional to
the data, and later entries must wait meanwhile. Almost all of the writes can be computed in advance,
provided that the entry's index is known, because that index is part of the history's raw keys. A node
therefore precomputes the command on a snapshot, in steps, while other entries are applied. Applying the
entry itself then takes little time.

Precomputation affects only timing, never the outcome. If its result is outdated, it is discarded and
the command is applied normally. A node that does not precompute reaches the same state.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Any, Final

from kvnode.common.scheduling.steps import Steps, finish, free
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import HANDLERS, Command
from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.core.store.commands.kv_delete import delete_rows, history_bytes
from kvnode.server.core.store.encoding.history import (
    change_key,
    encode_change,
    revision_size,
)
from kvnode.server.core.store.encoding.records import DIGEST_MASK, KV, MARK_BYTES, Meta, key_range
from kvnode.server.core.store.engine import (
    Engine,
    EngineSnapshot,
    Rows,
    StagedBatch,
    Write,
    scan_in_chunks,
)
from kvnode.server.core.store.quotas import (
    read_prefixes,
)
from kvnode.server.core.store.results import Result

CHANGED_MAX: Final = 1000
"""Maximum number of keys in the tree that may change meanwhile. Each is corrected when the entry is
applied.
"""
WRITTEN_MAX: Final = 100_000
"""Maximum number of rows that other entries may write while a command is precomputed."""
MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024
"""A command whose writes need more memory is not precomputed, unless it is a tree delete."""
_SLACK: Final = 256 * 1024
"""An upper bound on the history size of one key with an empty value."""
_ROWS_PER_STEP: Final = 16
"""Keys of a tree that are deleted per step."""


class PrecomputedEntry(ABC):
    """The precomputed writes of ``command``, valid if it is applied at log index ``at``.

    Attributes:
        command: The command to precompute.
        at: The log index of its future entry.
        keys: The number of keys to delete or release, counted during precomputation.
        steps: The remaining work. The owner runs it in the background until ``is_due`` is set.
        is_ready: Whether the precomputation is complete.
        is_due: Whether the entry is being applied.
    """

    def __init__(self, engine: Engine, meta: Meta, command: Command, at: int) -> None:
        """Start from the current state, which ``meta`` describes. No entry may be in progress."""
        assert at > meta.applied_index, "the entry is applied already"
        self.command = command
        self.at = at
        self._index = at + meta.index_offset
        """Data index of the entry."""
        self.keys = 0
        self.is_ready = self.is_due = False
        self._engine = engine
        self._before = meta
        self._written = Batch(engine, meta, read_prefixes(engine))
        """The batch that receives the command's writes."""
        self._rows: StagedBatch | None = None
        self._snapshot = engine.snapshot()
        self.steps = self._precompute()

    def _precompute(self) -> Steps[None]:
        with closing(self._snapshot):
            rows = yield from self._compute()
            if rows is not None:
                self._rows = yield from self._engine.stage_in_steps(rows)
        self.is_ready = True

    @abstractmethod
    def _compute(self) -> Steps[Iterable[Write] | None]:
        """Run the command on the snapshot. Return its writes, possibly as a lazy iterable, or None."""

    @abstractmethod
    def track_writes(self, overlay: Collection[bytes]) -> bool:
        """Track the rows that an earlier entry is about to write.

        Returns:
            False if too many rows have changed, so that the precomputation must be discarded.
        """

    @abstractmethod
    def _fits(self, batch: Batch) -> bool:
        """Whether the precomputed writes are still valid, apart from the changes that ``_correct``
        makes.
        """

    @abstractmethod
    def _correct(self, batch: Batch) -> Steps[Any]:
        """Apply the remaining writes, make the precomputed ones visible to the batch, and return the
        result.
        """

    def apply_to(
        self, batch: Batch, index: int, command: Command, named: Collection[bytes] = ()
    ) -> Steps[Any]:
        """Apply the precomputed command (see ``batch.ApplyPrecomputed``).

        ``named`` lists other raw keys that the entry may write. Their history must be written by the
        batch itself.
        """
        if (index, command) != (self._index, self.command) or batch.staged_rows is not None:
            return None
        counted, quotas = self._written.quotas, batch.quotas
        if (counted and counted.all) != (quotas and quotas.all):
            return None
        self.is_due = True
        if not self.is_ready:
            yield _worker_barrier  # wait for any worker job that ``steps`` has started
            yield from self.steps
        self.track_writes(named)
        if self._rows is None or not self._fits(batch):
            return None
        batch.adopt_precomputed(self._written, self._before, self._rows)
        return (yield from self._correct(batch))

    @property
    def _is_recorded(self) -> bool:
        """Whether the precomputed writes include the history of the keys."""
        return self._written.recording and self._written.history_floor < self._index

    def has_overflowed_history(self, batch: Batch) -> bool:
        """Whether the entry overflowed the history after it had adopted the precomputed writes.

        Those writes cannot be undone, so the entry must be applied again without them.
        """
        is_used = batch.staged_rows is not None
        return is_used and self._is_recorded and batch.history_floor >= self._index

    def free(self) -> Steps[None]:
        """Free the rows in steps, once the entry is applied."""
        return free(self._written.overlay)

    def close(self) -> None:
        """Discard the precomputation. This must not be called while the entry is being applied."""
        self.steps.close()
        self._snapshot.close()
        if self._rows is not None:
            self._rows.close()


class PrecomputedTree(PrecomputedEntry):
    """A precomputed tree delete. Keys that change in the meantime are corrected individually."""

    def __init__(self, engine: Engine, meta: Meta, command: KvDeleteTree, at: int) -> None:
        """Start to precompute the delete for log index ``at``."""
        super().__init__(engine, meta, command, at)
        self.prefix = command.prefix
        self._range = key_range(KV, command.prefix)
        self._changed: dict[bytes, bytes | None] = {}
        """The raw keys in the tree that were written since the snapshot, with their records in the
        snapshot.
        """
        self._history_bytes = 0
        """The history size of all deleted keys, even if it is too large to be recorded."""

    def _compute(self) -> Steps[Iterable[Write] | None]:
        written = self._written
        if written.recording:  # decide now, because staged rows cannot be undone
            written.read_from(self._snapshot)
            yield from written.restart_history_if_full(self._index, *self._range)
            written.read_from(self._engine)
        rows = self._delete_writes()
        first = next(rows, None)
        return None if first is None else chain([first], rows)

    def _delete_writes(self) -> Iterator[Write]:
        """Yield the writes of the delete lazily, because they may not all fit into memory."""
        written = self._written
        with closing(self._snapshot.scan(*self._range)) as rows:
            while chunk := list(islice(rows, _ROWS_PER_STEP)):
                self.keys += finish(delete_rows(written, self._index, chunk))
                self._history_bytes += history_bytes(chunk)
                writes, written.overlay = written.overlay, {}
                yield from writes.items()

    def track_writes(self, overlay: Collection[bytes]) -> bool:
        """Save the previous record of each key in the tree that is about to change."""
        start, stop = self._range
        changed = self._changed
        for raw in overlay:
            if start <= raw < stop and raw not in changed:
                changed[raw] = self._engine.get(raw)
        return len(changed) <= CHANGED_MAX

    def _correct(self, batch: Batch) -> Steps[int]:
        """Correct the keys that have changed, and return how many were deleted."""
        index = self._index
        batch.read_from(_EngineWithoutRange(self._engine, *self._range))
        if batch.recording and not self._is_recorded:
            yield from batch.restart_history(index)
        deleted = self.keys
        for raw, old in self._changed.items():
            if old is not None:
                deleted -= 1
                if batch.quotas is not None:
                    batch.quotas.count(batch.usage, raw[1:], old, 1)
                mark = int.from_bytes(old[:MARK_BYTES], "big")
                batch.digest = (batch.digest + mark) & DIGEST_MASK
                if self._is_recorded:
                    change = change_key(index, raw[1:]), encode_change(revision_size(old))
                    yield from batch.forget([change])
                    batch.overlay[change[0]] = None
            current = self._engine.get(raw)
            if current is not None:
                deleted += yield from delete_rows(batch, index, [(raw, current)])
        return deleted

    def _fits(self, batch: Batch) -> bool:
        """Whether the decision to record the delete's history, or not to, is certain to be the same now."""
        if batch.recording != self._before.recording or batch.has_written(*self._range):
            return False
        if not batch.recording:
            return True
        size = batch.history_bytes + self._history_bytes
        stop = 2 * batch.history_limit
        if self._is_recorded:
            rows = [(raw, self._engine.get(raw)) for raw in self._changed]
            return batch.history_floor < self._index and size + history_bytes(rows) <= stop
        before = self._before
        if not self._changed and batch.history_limit == before.history_limit:
            return batch.history_bytes >= before.history_bytes or size - _SLACK > stop
        changed_bytes = history_bytes(self._changed.items())
        return size - changed_bytes - _SLACK > stop


class PrecomputedCommand(PrecomputedEntry):
    """Any precomputed command other than a tree delete. It is discarded if a row that it read changes."""

    def __init__(
        self, engine: Engine, meta: Meta, command: Command, at: int, bytes_max: int
    ) -> None:
        """Start to precompute the command for log index ``at``, unless it writes over ``bytes_max``."""
        super().__init__(engine, meta, command, at)
        self._bytes_max = bytes_max
        self._read = _TrackedSnapshot(self._snapshot, engine)
        self._changed: set[bytes] = set()
        """The raw keys that were written since the snapshot."""
        self._result = Result(None, self._index)

    def _compute(self) -> Steps[Iterable[Write] | None]:
        written = self._written
        written.read_from(self._read)
        outcome = HANDLERS[type(self.command)](written, self._index, self.command)
        while not isinstance(outcome, Result):
            if written.memory_bytes() > MEMORY_BYTES_MAX or written.handled_bytes > self._bytes_max:
                outcome.close()
                yield from self.free()
                return None
            try:
                yield next(outcome)
            except StopIteration as end:
                outcome = end.value
        self._result = outcome
        self.keys = len(written.changes)
        written.read_from(self._engine)
        return written.overlay.items() or None

    def track_writes(self, overlay: Collection[bytes]) -> bool:
        """Track the rows that are about to be written."""
        self._changed.update(overlay)
        self._read.changed_tables.update([raw[0] for raw in overlay])
        return len(self._changed) <= WRITTEN_MAX

    def _fits(self, batch: Batch) -> bool:
        """Whether all rows that were read are unchanged, and the history has enough space."""
        written, before = self._written, self._before
        size = batch.history_bytes + written.history_bytes - before.history_bytes
        return (
            not batch.overlay
            and (batch.recording, batch.history_limit) == (before.recording, before.history_limit)
            and written.history_floor == before.history_floor
            and (not batch.recording or size <= 2 * batch.history_limit)
            and not self._read.has_any(self._changed)
        )

    def _correct(self, batch: Batch) -> Steps[Result]:
        """Return the precomputed result, which needs no correction."""
        batch.read_from(self._written)
        yield
        return self._result

    def free(self) -> Steps[None]:
        """Free the rows, the notifications and the read set in steps."""
        yield from super().free()
        yield from free(self._written.changes)
        yield from self._read.free()


class _EngineWithoutRange:
    """A view of an engine that hides one range of rows."""

    def __init__(self, engine: Engine, start: bytes, stop: bytes) -> None:
        self._engine = engine
        self._start = start
        self._stop = stop

    def get(self, raw: bytes) -> bytes | None:
        return None if self._start <= raw < self._stop else self._engine.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        yield from self._engine.scan(start, min(stop, self._start))
        yield from self._engine.scan(max(start, self._stop), stop)


class _TrackedSnapshot:
    """A snapshot that records its read set."""

    def __init__(self, snapshot: EngineSnapshot, engine: Engine) -> None:
        self._snapshot = snapshot
        self._engine = engine
        self.changed_tables: set[int] = set()
        """Unchanged tables are scanned in the engine, which avoids iterating over deleted rows after
        the range.
        """
        self._rows: set[bytes] = set()
        self._ranges: defaultdict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
        """The scanned ranges, by table."""

    def get(self, raw: bytes) -> bytes | None:
        self._rows.add(raw)
        return self._snapshot.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        self._ranges[start[0]].append((start, stop))
        return scan_in_chunks(self._scan_part, start, stop)

    def _scan_part(self, start: bytes, stop: bytes) -> Rows:
        source = self._snapshot if start[0] in self.changed_tables else self._engine
        return source.scan(start, stop)

    def has_any(self, changed: set[bytes]) -> bool:
        """Whether any of these raw keys was looked up or lies in a scanned range."""
        if not self._rows.isdisjoint(changed):
            return True
        tables = self.changed_tables & self._ranges.keys()
        found = sorted([raw for raw in changed if raw[0] in tables])
        return any(
            bisect_left(found, start) < bisect_left(found, stop)
            for table in tables
            for start, stop in self._ranges[table]
        )

    def free(self) -> Steps[None]:
        """Free the read set in steps."""
        yield from free(self._rows)
        for ranges in self._ranges.values():
            yield from free(ranges)


def _worker_barrier() -> None:
    """Do nothing. Running this on the worker waits for the worker's earlier jobs."""
