"""An in-memory storage engine for tests and the simulator.

``MemoryEngineFactory`` also models the disk, so that a simulated crash can lose a suffix of the
unflushed batches, as RocksDB can.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence

from sortedcontainers import SortedDict

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import InvariantBroken
from kvnode.server.core.store.engine import Erasure, Rows, StagedBatch, Write
from kvnode.server.core.store.rebuild import has_deferred_keys, move_keys
from kvnode.server.replication.disk.rocks.scratch import ScratchFile


class MemoryDisk:
    """A simulated disk: a durable map, and the batches written since the last flush."""

    __slots__ = ("durable", "previous", "unsynced")

    def __init__(self) -> None:
        self.durable: dict[bytes, bytes] = {}
        self.unsynced: list[Sequence[Write]] = []
        self.previous: MemoryDisk | None = None
        """The generation that this one replaced, until the next start."""

    def flush(self) -> None:
        """Make every batch durable."""
        for batch in self.unsynced:
            _apply(self.durable, batch)
        self.unsynced.clear()

    def crash(self, keep: int) -> None:
        """Keep only the first ``keep`` batches that were not flushed."""
        del self.unsynced[keep:]
        self.flush()


def _apply(target: dict[bytes, bytes], batch: Sequence[Write]) -> None:
    for key, value in batch:
        if value is None:
            target.pop(key, None)
        else:
            target[key] = value


class MemorySnapshot:
    """A shallow copy of an engine's rows."""

    __slots__ = ("_keys", "_rows")

    def __init__(self, rows: dict[bytes, bytes], keys: list[bytes]) -> None:
        """``keys`` are in byte order. Neither argument may change afterwards."""
        self._rows, self._keys = rows, keys

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None."""
        return self._rows.get(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield ``[start, stop)``, see ``EngineSnapshot``."""
        at = bisect_left(self._keys, start)
        end = len(self._keys) if stop is None else bisect_left(self._keys, stop)
        rows = self._rows
        keys = self._keys[at:end]
        for key in reversed(keys) if reverse else keys:
            yield key, rows[key]

    def release_files(self) -> None:
        """Do nothing, because there are no files."""

    def close(self) -> None:
        """Release the rows."""
        self._rows, self._keys = {}, []


class StagedRows:
    """A batch that is staged but not committed."""

    def __init__(self, rows: list[Write]) -> None:
        self.rows = rows

    def close(self) -> None:
        """Discard the rows."""
        self.rows = []


def taken(batch: Iterable[Write]) -> Steps[list[Write]]:
    """Collect a possibly lazy batch, one row per step."""
    rows = []
    for row in batch:
        rows.append(row)
        yield
    return rows


class MemoryBulkWriter:
    """Writes each group of rows as a batch, see ``BulkWriter``."""

    def __init__(self, engine: MemoryEngine) -> None:
        self.add = engine.write

    def finish(self) -> None:
        """Do nothing, because no row is buffered."""

    close = finish


class MemoryEngine:
    """An ordered map in memory, see ``Engine``."""

    __slots__ = ("_closed", "_copy", "_disk", "_rows", "get")
    is_settled = True
    waits_for_space = False

    def __init__(self, disk: MemoryDisk | None = None) -> None:
        """Load the contents of ``disk``. Without a disk, the engine is empty and nothing survives a
        crash.
        """
        self._disk = disk
        self._rows: SortedDict = SortedDict(disk.durable if disk is not None else {})
        self._closed = False
        self._copy: tuple[dict[bytes, bytes], list[bytes]] | None = None
        self.get = self._rows.get
        """Return the value, or None."""

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield ``[start, stop)``, see ``Engine``."""
        rows = self._rows
        keys = rows.irange(start, stop, inclusive=(True, False), reverse=reverse)
        return ((key, rows[key]) for key in keys)

    def write(self, batch: Sequence[Write]) -> None:
        """Apply a batch."""
        if self._closed:
            raise InvariantBroken("a closed engine was written")
        self._copy = None
        _apply(self._rows, batch)
        if self._disk is not None:
            self._disk.unsynced.append(batch)

    def writing(self, batch: Collection[Write], staged: StagedBatch | None = None) -> Steps[None]:
        """Apply a large batch after a simulated worker job, during which it is invisible."""
        yield lambda: None
        self.write([*(staged.rows if isinstance(staged, StagedRows) else ()), *batch])

    def stage_in_steps(self, batch: Iterable[Write]) -> Steps[StagedBatch]:
        """Stage a copy of the batch after a simulated worker job."""
        rows = yield from taken(batch)
        yield lambda: None
        return StagedRows(rows)

    def bulk_writer(self) -> MemoryBulkWriter:
        return MemoryBulkWriter(self)

    def size_bytes(self) -> int:
        """Return the size of the rows, or 0 if the engine is closed."""
        return 0 if self._closed else sum(len(k) + len(v) for k, v in dict.items(self._rows))

    def backlog_bytes(self) -> int:
        return 0

    def is_compacting(self) -> bool:
        return False

    def reclaim(self, after: bytes, free: int) -> bytes | None:
        """Complete the sweep, because deleted rows take no space."""
        return None

    def plan_file_merge(self, usable: int) -> None:
        """There are no files."""

    def review_bursts(self, *, is_allowed: bool) -> None:
        """Do nothing, because all values are stored alike."""

    def scratch(self) -> ScratchFile:
        """Create temporary storage, which is in memory unless it grows large."""
        return ScratchFile(None, self.get, lambda error, _: error)

    def settle(self) -> None:
        """Do nothing, because rows are always written whole."""

    def delete_range(self, start: bytes, stop: bytes) -> None:
        """Delete a range as a batch of its own, which a crash can lose."""
        self.write([(key, None) for key, _ in self.scan(start, stop)])

    def note_empty(self, start: bytes, stop: bytes) -> None:
        """Assert that the range is empty, because the RocksDB engine would delete any remaining rows."""
        left = list(self._rows.irange(start, stop, inclusive=(True, False)))
        assert not left, f"{left[:3]} are not deleted"

    def flush(self) -> None:
        """Make everything written so far survive ``MemoryEngineFactory.crash``."""
        if self._disk is not None:
            self._disk.flush()

    def compact(self, start: bytes, stop: bytes) -> None:
        """Do nothing, because deleted rows take no space."""

    def erasing(
        self, ranges: Sequence[tuple[bytes, bytes]], usable_bytes: Callable[[], int], age_s: int = 0
    ) -> Erasure:
        """Take one step, because replaced rows are not retained."""
        yield None

    def purge(self, start: bytes, stop: bytes) -> None:
        """Delete a range durably."""
        self.delete_range(start, stop)
        self.flush()

    def snapshot(self) -> MemorySnapshot:
        """Copy the rows."""
        return MemorySnapshot(*self._copied())

    def _copied(self) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Return the rows and their keys. Snapshots share this copy until the next write."""
        if self._copy is None:
            # The items of a sorted dictionary are much slower.
            self._copy = dict(dict.items(self._rows)), list(self._rows)
        return self._copy

    def close(self) -> None:
        """Reject further writes."""
        self._closed = True


class MemoryEngineFactory:
    """Generations of memory engines over disks that survive ``close``, see ``EngineFactory``."""

    __slots__ = ("_current", "_next")

    def __init__(self) -> None:
        self._current = MemoryDisk()
        self._next: MemoryDisk | None = None

    def open_current(self) -> MemoryEngine:
        """Open the current generation, including its unflushed batches."""
        self._current.flush()
        self._next = None
        engine = MemoryEngine(self._current)
        previous, self._current.previous = self._current.previous, None
        while has_deferred_keys(engine):
            move_keys(MemoryEngine(previous), engine, 1 << 20)
        return engine

    def create_next(self) -> MemoryEngine:
        """Create an empty engine alongside the current one."""
        self._next = MemoryDisk()
        return MemoryEngine(self._next)

    def switch_to_next(self) -> None:
        """Make the engine from ``create_next`` current.

        Raises:
            InvariantBroken: No such engine exists, or it was not flushed.
        """
        if self._next is None or self._next.unsynced:
            raise InvariantBroken("the next generation of the state is missing or not flushed")
        self._next.previous, self._current.previous = self._current, None
        self._current, self._next = self._next, None

    def adopt_next(self) -> None:
        """Make a remaining next generation current."""
        if self._next is not None:
            self.switch_to_next()

    def retain_previous(self, is_retained: bool) -> None:
        """Do nothing, because closing an engine never deletes its disk."""

    def unsynced_batches(self) -> int:
        """Number of batches of the current generation that a crash may lose."""
        return len(self._current.unsynced)

    def crash(self, keep: int = 0) -> None:
        """Lose all unflushed batches except the first ``keep``. Open engines must not be used again."""
        self._current.crash(keep)
        if self._next is not None:
            self._next.crash(0)
