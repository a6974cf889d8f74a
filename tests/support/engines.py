"""Memory engines that share the faults of a simulated disk, and can charge simulated CPU time."""

import copy
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.engine import Erasure, Obstacle, Rows, StagedBatch, Write
from tests.support.disk import SimDisk
from tests.support.store.memory import (
    MemoryEngine,
    MemoryEngineFactory,
    MemorySnapshot,
    StagedRows,
    taken,
)

Worked = Callable[[int], None]
"""Charges simulated CPU time for a number of records read or written."""


class _Snapshot(MemorySnapshot):
    """A snapshot that is listed in ``readers`` until it is closed."""

    __slots__ = ("_readers",)

    def __init__(
        self, rows: dict[bytes, bytes], keys: list[bytes], readers: set[_Snapshot]
    ) -> None:
        super().__init__(rows, keys)
        self._readers = readers
        readers.add(self)

    def close(self) -> None:
        self._readers.discard(self)
        super().close()


class _Engine(MemoryEngine):
    """A memory engine whose flush is subject to disk faults and crashes.

    As in RocksDB, replaced rows take space until a sweep, or until they outweigh the live rows. An open
    snapshot prevents both.
    """

    __slots__ = ("_garbage_bytes", "_live_bytes", "_readers", "_sim_disk")

    def __init__(self, engine_disk: Any, sim_disk: SimDisk) -> None:
        super().__init__(engine_disk)
        self._sim_disk = sim_disk
        self._live_bytes, self._garbage_bytes = super().size_bytes(), 0
        self._readers: set[_Snapshot] = set()

    def write(self, batch: Sequence[Write]) -> None:
        for key, value in dict(batch).items():
            if (old := self._rows.get(key)) is not None:
                self._live_bytes -= len(key) + len(old)
                self._garbage_bytes += len(key) + len(old)
            if value is not None:
                self._live_bytes += len(key) + len(value)
        super().write(batch)
        if self._garbage_bytes > self._live_bytes:
            self.reclaim(b"", 0)

    def size_bytes(self) -> int:
        return 0 if self._closed else self._live_bytes + self._garbage_bytes

    def snapshot(self) -> MemorySnapshot:
        return _Snapshot(*self._copied(), self._readers)

    def reclaim(self, after: bytes, free: int) -> bytes | None:
        if self._readers:
            return after
        self._garbage_bytes = 0
        return None

    def erasing(
        self, ranges: Sequence[tuple[bytes, bytes]], usable_bytes: Callable[[], int], age_s: int = 0
    ) -> Erasure:
        older = set(self._readers)
        while older & self._readers:
            yield Obstacle.READER
        while usable_bytes() <= 0:
            yield Obstacle.SPACE
        yield None

    def flush(self) -> None:
        self._sim_disk.operate("state", sync=True)
        super().flush()


class _SlowEngine(_Engine):
    """An engine that charges simulated time for each record. Snapshot reads are free."""

    __slots__ = ("_worked",)

    def __init__(self, engine_disk: Any, sim_disk: SimDisk, worked: Worked) -> None:
        super().__init__(engine_disk, sim_disk)
        self._worked = worked
        rows = self._rows

        def get(key: bytes) -> bytes | None:
            worked(1)
            value: bytes | None = rows.get(key)
            return value

        self.get = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        for row in super().scan(start, stop, reverse=reverse):
            self._worked(1)
            yield row

    def write(self, batch: Sequence[Write]) -> None:
        self._worked(len(batch))
        super().write(batch)

    def writing(self, batch: Collection[Write], prepared: StagedBatch | None = None) -> Steps[None]:
        rows = list(batch)
        yield lambda: self._worked(len(rows))
        if isinstance(prepared, StagedRows):
            rows = prepared.rows + rows
        super().write(rows)

    def stage_in_steps(self, batch: Iterable[Write]) -> Steps[StagedBatch]:
        rows = yield from taken(batch)
        yield lambda: self._worked(len(rows))
        return StagedRows(rows)


class SimEngines(MemoryEngineFactory):
    """``EngineFactory`` whose flushes and switches are operations of the simulated disk."""

    __slots__ = ("_opened", "_sim_disk", "_worked")

    def __init__(self, sim_disk: SimDisk, worked: Worked | None = None) -> None:
        super().__init__()
        self._sim_disk = sim_disk
        self._worked = worked
        self._opened: list[MemoryEngine] = []

    def _engine(self, engine_disk: Any) -> MemoryEngine:
        if self._worked is None:
            self._opened.append(_Engine(engine_disk, self._sim_disk))
        else:
            self._opened.append(_SlowEngine(engine_disk, self._sim_disk, self._worked))
        return self._opened[-1]

    def used_bytes(self) -> int:
        """Return the size of all generations that the current process has not closed."""
        return sum(engine.size_bytes() for engine in self._opened)

    def open_current(self) -> MemoryEngine:
        self._opened.clear()
        super().open_current()
        return self._engine(self._current)

    def create_next(self) -> MemoryEngine:
        self._sim_disk.operate("state", write=True)
        super().create_next()
        return self._engine(self._next)

    def switch_to_next(self) -> None:
        self._sim_disk.operate("state", sync=True)
        super().switch_to_next()

    def copy_disk(self) -> Any:
        """Return a copy of the engine's data for clones and rollbacks."""
        return copy.deepcopy((self._current, self._next))

    def restore(self, disk: Any) -> None:
        """Replace the engine's data with a copy from ``copy_disk``."""
        self._current, self._next = copy.deepcopy(disk)
