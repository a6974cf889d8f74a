"""What a large command writes, computed before its entry is applied.

The work of deleting, copying or moving a tree, of ending a session or of removing a node grows with what
there is, and later entries cannot be applied meanwhile. Nearly all that it writes is known beforehand, if the
entry's index is: the history of the changed keys has it in its raw keys. So whoever knows that index
prepares the command on a state of some moment, in steps, while other entries are applied. At its own place
the entry then needs little.

This is about time and never about the outcome: what does not fit is not used, and the command is carried out
as if nothing had been prepared. A node that did not prepare, or stopped on the way, ends in the same state.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Any, Final

from kvnode.scheduling.steps import Steps, finish, free
from kvnode.store.batch import Batch
from kvnode.store.commands.acl import without_permit
from kvnode.store.commands.base import HANDLERS, Command
from kvnode.store.commands.catalog import Deregister
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.kv import KvDeleteTree, delete_rows
from kvnode.store.commands.kv_extra import KvCopy
from kvnode.store.commands.sessions import SessionDestroy
from kvnode.store.commands.txn import Txn, Verb
from kvnode.store.encoding.catalog import fold
from kvnode.store.encoding.history import change_bytes, change_key, encode_change, revision_size
from kvnode.store.encoding.records import (
    DIGEST_MASK,
    HELD,
    KV,
    MARK_BYTES,
    SERVICES,
    Meta,
    key_range,
)
from kvnode.store.engine import Engine, EngineSnapshot, Prepared, Rows, Write, in_parts
from kvnode.store.results import Result

CHANGED_MAX: Final = 1000
"""Keys of the tree that may change meanwhile: each is looked at in the place of the entry."""
WRITTEN_MAX: Final = 100_000
"""Rows of any kind that others may write while a command is prepared."""
_SLACK: Final = 256 * 1024
"""More than the history of an empty key takes, however long its name is."""
_KEYS_PER_SERVICE: Final = 4
"""To remove a service with a check takes as long as to release so many keys."""
_TREES_MAX: Final = 8
"""Of one transaction, looked at to find a large one."""
_ROWS_AT_ONCE: Final = 16
"""Of a tree, deleted in one step."""


def parts_of(command: Command) -> list[Command]:
    """Return what may be worth preparing of a command: itself, or the trees that a transaction deletes."""
    command = without_permit(command)
    if isinstance(command, Idempotent):
        command = command.command
    if not isinstance(command, Txn):
        return [command] if extent_of(command) is not None else []
    trees: list[Command] = [KvDeleteTree(op.key) for op in command.ops if op[0] == Verb.DELETE_TREE]
    return trees[:_TREES_MAX] if trees and all(op.record is None for op in command.ops) else []


def extent_of(command: Command) -> tuple[bytes, bytes, int] | None:
    """Return which rows say how much work a command is, as a range of raw keys, and for how many keys each of
    them counts; None: it is not worth preparing.
    """
    if isinstance(command, KvDeleteTree):
        return *key_range(KV, command.prefix), 1
    if isinstance(command, KvCopy) and command.tree:
        return *key_range(KV, command.source), 1
    if isinstance(command, SessionDestroy):
        return *key_range(HELD, command.session_id.encode("ascii")), 1
    if isinstance(command, Deregister) and not (command.service_id or command.check_id):
        return *key_range(SERVICES, fold(command.node) + b"\0"), _KEYS_PER_SERVICE
    return None


class PreparedEntry(ABC):
    """What the entry ``at`` writes, if it holds ``command``.

    Attributes:
        command: What is prepared.
        at: Log index of the entry.
        keys: How many are to be deleted, or released; counted while it is prepared.
        steps: The work. Whoever has time does some of it, but nobody once the entry ``is_due``.
        is_ready: Whether all of it is done.
        is_due: Whether the entry is being applied.
    """

    __slots__ = (
        "_before",
        "_engine",
        "_index",
        "_rows",
        "_snapshot",
        "_written",
        "at",
        "command",
        "is_due",
        "is_ready",
        "keys",
        "steps",
    )

    def __init__(self, engine: Engine, meta: Meta, command: Command, at: int) -> None:
        """Begin on the present state, which ``meta`` describes. No entry is being applied."""
        assert at > meta.applied_index, "the entry is applied already"
        self.command = command
        self.at = at
        self._index = at + meta.index_offset
        """Data index of the entry."""
        self.keys = 0
        self.is_ready = self.is_due = False
        self._engine = engine
        self._before = meta
        self._written = Batch(engine, meta)
        """What the command writes."""
        self._rows: Prepared | None = None
        self._snapshot = engine.snapshot()
        self.steps = self._prepare()

    def _prepare(self) -> Steps[None]:
        with closing(self._snapshot):
            rows = yield from self._compute()
            if rows is not None:
                self._rows = yield from self._engine.preparing(rows)
        self.is_ready = True

    @abstractmethod
    def _compute(self) -> Steps[Iterable[Write] | None]:
        """Carry the command out on the snapshot; return what it writes, if anything. That may be computed
        while it is taken.
        """

    @abstractmethod
    def notice(self, overlay: Collection[bytes]) -> bool:
        """Take note of what an earlier entry is about to write.

        Returns:
            False if that is too much: what is prepared is of no use any more.
        """

    @abstractmethod
    def _fits(self, batch: Batch) -> bool:
        """Whether the entry would do now what was prepared, but for what ``_correct`` does."""

    @abstractmethod
    def _correct(self, batch: Batch) -> Steps[Any]:
        """Do the rest above what was prepared, let the batch see both, and return the outcome."""

    def carry_out(
        self, batch: Batch, index: int, command: Command, named: Collection[bytes] = ()
    ) -> Steps[Any]:
        """Do what was prepared, see ``batch.CarryOut``.

        ``named``: raw keys that the entry may write besides. Their history has to be in the batch itself.
        """
        if (index, command) != (self._index, self.command) or batch.prepared_rows is not None:
            return None
        self.is_due = True
        if not self.is_ready:
            yield _nothing  # it comes behind what is being done for ``steps``
            yield from self.steps
        self.notice(named)
        if self._rows is None or not self._fits(batch):
            return None
        batch.rest_on(self._written, self._before, self._rows)
        return (yield from self._correct(batch))

    @property
    def _is_recorded(self) -> bool:
        """Whether what was prepared holds the history of its keys."""
        return self._written.recording and self._written.history_floor < self._index

    def is_spoilt(self, batch: Batch) -> bool:
        """Whether the entry went on to write more than the history has room for. What was prepared cannot be
        taken back, so the entry has to be applied once more, without it.
        """
        is_used = batch.prepared_rows is not None
        return is_used and self._is_recorded and batch.history_floor >= self._index

    def free(self) -> Steps[None]:
        """Free the rows in steps, once the entry is applied."""
        return free(self._written.overlay)

    def close(self) -> None:
        """Give up what is left. Not while the entry is being applied."""
        self.steps.close()
        self._snapshot.close()
        if self._rows is not None:
            self._rows.close()


class PreparedTree(PreparedEntry):
    """The deletion of a tree. Of the keys that change meanwhile each is corrected."""

    __slots__ = ("_changed", "_history_bytes", "_range", "prefix")

    def __init__(self, engine: Engine, meta: Meta, command: KvDeleteTree, at: int) -> None:
        """See ``PreparedEntry``."""
        super().__init__(engine, meta, command, at)
        self.prefix = command.prefix
        self._range = key_range(KV, command.prefix)
        self._changed: dict[bytes, bytes | None] = {}
        """Raw keys of the tree that were written since, and what they were at the beginning."""
        self._history_bytes = 0
        """Of all deleted keys, also where that is too much to be kept."""

    def _compute(self) -> Steps[Iterable[Write] | None]:
        written = self._written
        if written.recording:  # nothing could be taken back later
            written.read_from(self._snapshot)
            yield from written.make_room(self._index, *self._range)
            written.read_from(self._engine)
        rows = self._deleting()
        first = next(rows, None)
        return None if first is None else chain([first], rows)

    def _deleting(self) -> Iterator[Write]:
        """Delete the keys as their rows are taken: all of these together may not fit into memory."""
        written = self._written
        with closing(self._snapshot.scan(*self._range)) as rows:
            while some := list(islice(rows, _ROWS_AT_ONCE)):
                self.keys += finish(delete_rows(written, self._index, some))
                self._history_bytes += sum(_history_bytes(raw, old) for raw, old in some)
                done, written.overlay = written.overlay, {}
                yield from done.items()

    def notice(self, overlay: Collection[bytes]) -> bool:
        """Keep what the keys of the tree were."""
        start, stop = self._range
        changed = self._changed
        for raw in overlay:
            if start <= raw < stop and raw not in changed:
                changed[raw] = self._engine.get(raw)
        return len(changed) <= CHANGED_MAX

    def _correct(self, batch: Batch) -> Steps[int]:
        """Correct the keys that have changed, and return how many were deleted."""
        index = self._index
        batch.read_from(_Without(self._engine, *self._range))
        if batch.recording and not self._is_recorded:
            yield from batch.begin_anew(index)
        deleted = self.keys
        for raw, old in self._changed.items():
            if old is not None:
                deleted -= 1
                mark = int.from_bytes(old[:MARK_BYTES], "big")
                batch.digest = (batch.digest + mark) & DIGEST_MASK
                if self._is_recorded:
                    change = change_key(index, raw[1:]), encode_change(revision_size(old))
                    yield from batch.forget([change])
            now = self._engine.get(raw)
            if now is not None:
                deleted += yield from delete_rows(batch, index, [(raw, now)])
        return deleted

    def _fits(self, batch: Batch) -> bool:
        """Whether it is certain that the deletion would be recorded now as it was, or would not be."""
        if batch.recording != self._before.recording or batch.has_written(*self._range):
            return False
        if not batch.recording:
            return True
        size = batch.history_bytes + self._history_bytes
        stop = 2 * batch.history_limit
        if self._is_recorded:
            rows = [(raw, self._engine.get(raw)) for raw in self._changed]
            return (
                batch.history_floor < self._index
                and size + sum(_history_bytes(raw, row) for raw, row in rows if row) <= stop
            )
        before = self._before
        if not self._changed and batch.history_limit == before.history_limit:
            return batch.history_bytes >= before.history_bytes or size - _SLACK > stop
        gone = sum(_history_bytes(raw, row) for raw, row in self._changed.items() if row)
        return size - gone - _SLACK > stop


class PreparedCommand(PreparedEntry):
    """Any other command. It is of no use if anything that it has read has changed."""

    __slots__ = ("_changed", "_read", "_result")

    def __init__(self, engine: Engine, meta: Meta, command: Command, at: int) -> None:
        """See ``PreparedEntry``."""
        super().__init__(engine, meta, command, at)
        self._read = _Read(self._snapshot, engine)
        self._changed: set[bytes] = set()
        """Raw keys that were written since."""
        self._result = Result(None, self._index)

    def _compute(self) -> Steps[Iterable[Write] | None]:
        written = self._written
        written.read_from(self._read)
        done = HANDLERS[type(self.command)](written, self._index, self.command)
        self._result = done if isinstance(done, Result) else (yield from done)
        self.keys = len(written.changes)
        written.read_from(self._engine)
        return written.overlay.items() or None

    def notice(self, overlay: Collection[bytes]) -> bool:
        """Keep which rows were written."""
        self._changed.update(overlay)
        self._read.changed_tables.update([raw[0] for raw in overlay])
        return len(self._changed) <= WRITTEN_MAX

    def _fits(self, batch: Batch) -> bool:
        """Whether all that was read is the same, and the history has room for it."""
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
        """Nothing is left to be done."""
        batch.read_from(self._written)
        yield
        return self._result

    def free(self) -> Steps[None]:
        """Free also what was read, and what listeners were told."""
        yield from super().free()
        yield from free(self._written.changes)
        yield from self._read.free()


class _Without:
    """An engine without a range of its rows."""

    __slots__ = ("_engine", "_start", "_stop")

    def __init__(self, engine: Engine, start: bytes, stop: bytes) -> None:
        self._engine = engine
        self._start = start
        self._stop = stop

    def get(self, raw: bytes) -> bytes | None:
        return None if self._start <= raw < self._stop else self._engine.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        yield from self._engine.scan(start, min(stop, self._start))
        yield from self._engine.scan(max(start, self._stop), stop)


class _Read:
    """A snapshot that keeps what was read from it."""

    __slots__ = ("_engine", "_ranges", "_rows", "_snapshot", "changed_tables")

    def __init__(self, snapshot: EngineSnapshot, engine: Engine) -> None:
        self._snapshot = snapshot
        self._engine = engine
        self.changed_tables: set[int] = set()
        """Others are scanned in the engine itself: that walks over no deleted rows behind the range."""
        self._rows: set[bytes] = set()
        self._ranges: defaultdict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
        """By table."""

    def get(self, raw: bytes) -> bytes | None:
        self._rows.add(raw)
        return self._snapshot.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        self._ranges[start[0]].append((start, stop))
        return in_parts(self._scan_part, start, stop)

    def _scan_part(self, start: bytes, stop: bytes) -> Rows:
        source = self._snapshot if start[0] in self.changed_tables else self._engine
        return source.scan(start, stop)

    def has_any(self, changed: set[bytes]) -> bool:
        """Whether any of these rows was read, or looked for."""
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
        """Forget what was read, in steps."""
        yield from free(self._rows)
        for ranges in self._ranges.values():
            yield from free(ranges)


def _history_bytes(raw: bytes, old: bytes) -> int:
    """How much the history of a deleted key takes, see ``Batch.record``."""
    return change_bytes(change_key(0, raw[1:]), revision_size(old))


def _nothing() -> None:
    """Wait for the worker's other jobs."""
