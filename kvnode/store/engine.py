"""The seam below the store: an ordered map of bytes with atomic batches.

Two engines keep this contract: ``kvnode.disk.rocks.engine`` (RocksDB) and
``tests.store.memory`` (for tests and the simulator). One contract test runs over both.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from contextlib import closing
from itertools import islice
from typing import Final, Protocol

from kvnode.scheduling.steps import Steps

Write = tuple[bytes, bytes | None]
"""A key and its new value; None deletes the key."""

Row = tuple[bytes, bytes]
"""A key and its value."""

Rows = Generator[Row, None, None]
"""Pairs of a scan. A generator, so that it can be closed before its end: use ``contextlib.closing``
wherever it may not be exhausted."""


_AT_FIRST: Final = 8
_AT_ONCE: Final = 64
"""To begin another scan costs as much as five pairs. Many ranges have few, or only the first is wanted."""


class Source(Protocol):
    """Whatever rows are read from: an engine, or a batch under way."""

    @property
    def get(self) -> Callable[[bytes], bytes | None]:
        """Return the value of a key, or None."""
        ...

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield pairs with ``start <= key < stop``."""
        ...


def in_parts(scan: Callable[[bytes, bytes], Rows], start: bytes, stop: bytes) -> Rows:
    """Yield the pairs of a scan, of which a few are fetched at a time: so between two of them other ones may
    be read, and from a snapshot whenever there is time.
    """
    at_once = _AT_FIRST
    while True:
        with closing(scan(start, stop)) as rows:
            found = list(islice(rows, at_once))
        yield from found
        if len(found) < at_once:
            return
        start = found[-1][0] + b"\0"
        at_once = _AT_ONCE


class EngineSnapshot(Protocol):
    """A consistent, read-only view of one moment. Must be closed; keep it short-lived."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None."""
        ...

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield pairs with ``start <= key < stop`` in byte order (or backwards); ``stop`` None is the end.

        One scan at a time: opening another ends the first.
        """
        ...

    def close(self) -> None:
        """Release the view. Idempotent."""
        ...


class Prepared(Protocol):
    """A batch that an engine holds ready."""

    def close(self) -> None:
        """Give it up, unless it was written. Idempotent."""
        ...


class ReadableEngine(Protocol):
    """The read-only part of ``Engine``."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None. Sees every batch written before."""
        ...

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield pairs with ``start <= key < stop`` in byte order (or backwards).

        The iterator sees the moment of the call. It must be exhausted or closed before the next
        write is made; callers page instead of holding it.
        """
        ...

    def snapshot(self) -> EngineSnapshot:
        """Open a consistent view of this moment, cheap; may be read in another thread."""
        ...


class Engine(ReadableEngine, Protocol):
    """An ordered map of bytes. Keys are not empty, and do not begin with eight bytes of 0xff, where an
    engine may keep records of its own. Owned by one thread except where stated.
    """

    def write(self, batch: Sequence[Write]) -> None:
        """Apply all writes in order, atomically: a crash keeps all of them or none.

        Not synced: a crash may lose this batch and every later one, never an earlier one alone.

        Raises:
            DiskFailed: The engine refused. The node must stop.
        """
        ...

    def writing(self, batch: Collection[Write], prepared: Prepared | None = None) -> Steps[None]:
        """Do what ``write`` does, for a large batch in steps. Nothing of it is visible, or kept by a
        crash, before the last one; nothing else may be written meanwhile. Who gives it up wrote nothing.

        ``prepared``, from ``preparing``, is written together with the batch, and before it.
        """
        ...

    def preparing(self, batch: Iterable[Write]) -> Steps[Prepared]:
        """Hold a large batch ready for ``writing``, in steps, beside other writes. It is not empty.

        Its rows are taken a few in each step, and take little memory from then on.
        """
        ...

    def note_empty(self, start: bytes, stop: bytes) -> None:
        """Hear that many rows with ``start <= key < stop`` were deleted, and that none is left there."""
        ...

    def flush(self) -> None:
        """Make everything written so far durable. Slow: runs in a worker thread, beside writers.

        Raises:
            DiskFailed: Never retry.
        """
        ...

    def close(self) -> None:
        """Release everything. Does not flush. Idempotent."""
        ...


class EngineFactory(Protocol):
    """Makes engines in numbered generations, so that a restore swaps in atomically (RC-37)."""

    def open_current(self) -> Engine:
        """Open the current generation, creating the first one in an empty directory."""
        ...

    def create_next(self) -> Engine:
        """Create an empty engine beside the current one; left-overs of a failed try are removed."""
        ...

    def switch_to_next(self) -> None:
        """Make the one from ``create_next`` current, durably, in one step. It must be flushed.

        The old generation's files are removed once its engine is closed, at the latest at the next
        ``open_current``.
        """
        ...
