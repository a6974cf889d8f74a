"""The interface of the storage engine: an ordered map of bytes with atomic batches.

It is implemented by ``disk.rocks.engine`` (RocksDB) and by ``tests.support.store.memory`` (for tests and
the simulator). The same contract tests run against both.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from enum import Enum, auto
from itertools import islice
from typing import Any, Final, Protocol

from kvnode.common.scheduling.steps import Job, Steps

Write = tuple[bytes, bytes | None]
"""A key and its new value; None deletes the key."""

Row = tuple[bytes, bytes]
"""A key and its value."""

Rows = Generator[Row]
"""The rows of a scan. Use ``contextlib.closing`` unless the generator is certain to be exhausted."""


class Obstacle(Enum):
    """The reason why a step of ``Engine.erasing`` has to wait."""

    SPACE = auto()
    READER = auto()
    ENGINE = auto()
    """The engine's own background work."""


Erasure = Iterator[Obstacle | None]
"""Slow steps, each of which yields None if the next one may follow immediately."""

_FIRST_FETCH_ROWS: Final = 8
_FETCH_ROWS: Final = 64
"""Rows per fetch of ``scan_in_chunks``. Starting a scan costs as much as five rows. The first fetch is
smaller, because many ranges are short or only their first row is needed.
"""


class RowSource(Protocol):
    """Anything that rows can be read from, such as an engine, a view or a batch."""

    @property
    def get(self) -> Callable[[bytes], bytes | None]:
        """Return the value of a key, or None."""
        ...

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield pairs with ``start <= key < stop``."""
        ...


def scan_in_chunks(scan: Callable[[bytes, bytes], Rows], start: bytes, stop: bytes) -> Rows:
    """Yield the rows of a range, fetching a few at a time.

    No engine iterator stays open between two rows, so the caller may run other scans. On a snapshot it
    may also pause for any length of time.
    """
    fetch_rows = _FIRST_FETCH_ROWS
    while True:
        with closing(scan(start, stop)) as rows:
            found = list(islice(rows, fetch_rows))
        yield from found
        if len(found) < fetch_rows:
            return
        start = found[-1][0] + b"\0"
        fetch_rows = _FETCH_ROWS


class EngineSnapshot(Protocol):
    """A consistent, read-only view. It must be closed and should be short-lived."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None."""
        ...

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield pairs with ``start <= key < stop`` in byte order, or in reverse. ``stop`` may be None.

        Only one scan can be open at a time; starting another invalidates the first.
        """
        ...

    def release_files(self) -> None:
        """Let the engine delete replaced files. Afterwards only ``get`` and ``close`` may be called."""
        ...

    def close(self) -> None:
        """Release the view. Idempotent."""
        ...


Track = Callable[[EngineSnapshot], EngineSnapshot]
"""Wraps the snapshot of a read whose pace a client or a peer sets; see ``replica.long_reads``."""


def untracked(snapshot: EngineSnapshot) -> EngineSnapshot:
    """Return the snapshot itself. This is the ``Track`` of reads that proceed at the node's own pace."""
    return snapshot


class StagedBatch(Protocol):
    """A batch that the engine has staged but not committed."""

    def close(self) -> None:
        """Discard the batch unless it was committed. Idempotent."""
        ...


class SortedWrites:
    """A batch in byte order that is too large for memory. It can be read only once."""

    def __init__(self, writes: Iterator[Write]) -> None:
        self._writes = writes

    def __iter__(self) -> Iterator[Write]:
        return self._writes


class Scratch(Protocol):
    """Temporary storage for one large entry: an ordered map of writes, and a queue. A restart deletes it."""

    def put(self, writes: Sequence[Write]) -> None:
        """Add writes, replacing earlier ones of the same keys."""
        ...

    def find(self, key: bytes) -> Write | None:
        """Return the write of a key, or None."""
        ...

    def scan(self, start: bytes, stop: bytes) -> Iterator[Write]:
        """Yield the writes in ``[start, stop)`` in byte order. Other calls may be made in between."""
        ...

    def enqueue(self, item: object) -> None:
        """Append an object to the queue."""
        ...

    def queued(self) -> Iterator[Any]:
        """Yield the objects of the queue in order."""
        ...

    def close(self) -> None:
        """Delete everything. Slow; any thread may call it."""
        ...


class BulkWriter(Protocol):
    """Fills an empty engine with rows in ascending order, without temporary space. Its methods block."""

    def add(self, rows: Sequence[Row]) -> None:
        """Add rows that sort after all earlier ones."""
        ...

    def finish(self) -> None:
        """Make all rows visible. Other writes may follow."""
        ...

    def close(self) -> None:
        """Release an unfinished file. Idempotent."""
        ...


class ReadableEngine(Protocol):
    """The read-only part of ``Engine``."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None. All earlier batches are visible."""
        ...

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield pairs with ``start <= key < stop`` in byte order, or in reverse.

        The iterator sees the state at the time of the call. It must be exhausted or closed before the
        next write, so long reads must paginate.
        """
        ...

    def snapshot(self) -> EngineSnapshot:
        """Open a consistent view of the current state. This is cheap, and another thread may read it."""
        ...


class Engine(ReadableEngine, Protocol):
    """An ordered map of bytes. It is owned by one thread, except where a method states otherwise.

    Keys must not be empty. Keys that start with eight 0xff bytes are reserved for the engine.
    """

    @property
    def is_settled(self) -> bool:
        """Whether the next batch may be written, without calling ``settle`` first.

        It may not while ``writing`` has left some keys as patches of their previous rows, which reads do not
        notice and which survive a restart, if recent batches have used the space that compactions need, or
        right after a burst.
        """
        ...

    @property
    def waits_for_space(self) -> bool:
        """Whether ``settle`` cannot finish until more space is free."""
        ...

    def settle(self) -> None:
        """Run one step of rewriting patched rows or of freeing replaced ones. Slow; any thread may call it.

        No other write may happen meanwhile. A step that lacks space waits briefly and does nothing.
        """
        ...

    def write(self, batch: Sequence[Write]) -> None:
        """Apply all writes in order and atomically.

        The write is not synced. A crash can lose this batch, but then it also loses all later ones.

        Raises:
            DiskFailed: The write failed. The node must stop.
        """
        ...

    def writing(
        self, batch: Collection[Write] | SortedWrites, staged: StagedBatch | None = None
    ) -> Steps[None]:
        """Like ``write``, but in steps, for a large batch.

        Nothing is visible or survives a crash before the last step, so abandoning the steps writes
        nothing. No other write may happen meanwhile. ``staged``, the result of ``stage_in_steps``, is
        committed atomically with ``batch`` and is ordered before it.
        """
        ...

    def stage_in_steps(self, batch: Iterable[Write]) -> Steps[StagedBatch]:
        """Stage a large, non-empty batch for ``writing``, in steps. Other writes may continue
        meanwhile.

        Each step consumes a few rows, and staged rows use little memory.
        """
        ...

    def review_bursts(self, *, is_allowed: bool) -> Job | None:
        """Set whether a high rate of large values may be stored in a cheaper way. Call this once a second.

        Returns:
            A slow job for another thread if such a burst is over, and otherwise None.
        """
        ...

    def scratch(self) -> Scratch:
        """Create empty temporary storage on the engine's volume. The caller must close it."""
        ...

    def bulk_writer(self) -> BulkWriter:
        """Start to fill this engine, which must be empty and have no readers."""
        ...

    def size_bytes(self) -> int:
        """Return the approximate size on disk, including deleted rows that are not compacted yet."""
        ...

    def backlog_bytes(self) -> int:
        """Return the temporary space that an overdue compaction needs, or 0 if there is none."""
        ...

    def is_compacting(self) -> bool:
        """Return whether a compaction is running, which uses temporary space."""
        ...

    def reclaim(self, after: bytes, free: int) -> bytes | None:
        """Free the space of some overwritten and deleted rows, using at most ``free`` bytes meanwhile.

        A sweep begins with an empty ``after``, and continues with each result until that is None. An
        unchanged position means that the step has to wait. Slow; any thread may call it.
        """
        ...

    def plan_file_merge(self, usable: int) -> Job | None:
        """Return a job that merges small files, or None if no files need merging.

        The job is slow, and any thread may run it. It does nothing if it needs more than ``usable`` bytes
        of temporary space.
        """
        ...

    def delete_range(self, start: bytes, stop: bytes) -> None:
        """Delete the history rows with ``start <= key < stop`` in constant time, as a batch of its own."""
        ...

    def note_empty(self, start: bytes, stop: bytes) -> None:
        """Hint that many rows with ``start <= key < stop`` were deleted and that the range is now empty."""
        ...

    def compact(self, start: bytes, stop: bytes) -> None:
        """Free the disk space of deleted rows in ``[start, stop)``. Slow; any thread may call it."""
        ...

    def erasing(
        self, ranges: Sequence[tuple[bytes, bytes]], usable_bytes: Callable[[], int], age_s: int = 0
    ) -> Erasure:
        """Remove the rows of ``ranges`` that are already overwritten or deleted from every file.

        Any thread may run the steps, and writes may continue. A step uses at most ``usable_bytes()`` of
        temporary space. The steps end only when the replaced files are deleted.

        With ``age_s``, the other rows that were replaced that long ago follow in the background.
        """
        ...

    def purge(self, start: bytes, stop: bytes) -> None:
        """Delete the rows in ``[start, stop)`` and free their disk space, for an engine that was replaced.

        Slow; any thread may call it. Other rows and open snapshots stay readable, but ``get`` may still
        return a purged row.
        """
        ...

    def flush(self) -> None:
        """Make all earlier writes durable. This is slow and runs in a worker thread, concurrently with
        writes.

        Raises:
            DiskFailed: The flush failed. It must not be retried.
        """
        ...

    def close(self) -> None:
        """Release everything. Does not flush. Idempotent."""
        ...


class EngineFactory(Protocol):
    """Creates engines in numbered generations, so that a restore can replace one atomically (RC-37)."""

    def open_current(self) -> Engine:
        """Open the current generation, creating the first one in an empty directory."""
        ...

    def create_next(self) -> Engine:
        """Create an empty engine alongside the current one, removing the remains of any failed attempt."""
        ...

    def switch_to_next(self) -> None:
        """Make the engine from ``create_next`` current, durably and atomically. It must have been
        flushed.

        The old generation's files are removed when its engine is closed, or at the latest by the next
        ``open_current``.
        """
        ...

    def adopt_next(self) -> None:
        """Before ``open_current``: switch to the next generation, if an earlier process has left one."""
        ...

    def retain_previous(self, is_retained: bool) -> None:
        """Set whether the generation before the current one survives the closing of its engine.

        A restore retains it while it moves keys out of it (``rebuild.move_keys``). If the node stops during
        that time, ``open_current`` completes the move.
        """
        ...
