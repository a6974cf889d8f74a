"""Removes the overwritten and deleted rows of some ranges from every file of an engine (RC-84).

A replaced row can survive in four places, and ``erase`` handles them in this order:

1. Compactions preserve it for any snapshot that is older than its replacement.
2. The write-ahead log and the blob files hold it until they are flushed and drained.
3. A table holds it until a compaction merges it with its replacement. The ranges are compacted in slices of
   about one file, so the temporary space does not depend on the size of the engine.
4. A replaced file stays on disk while an iterator uses it, and is then deleted in the background.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from rocksdict import BottommostLevelCompaction, CompactOptions

from kvnode.disk.rocks.bursts import Bursts
from kvnode.disk.rocks.errors import background_failures, check_background
from kvnode.disk.rocks.reclaim import compaction_bytes
from kvnode.store.engine import Erasure, Obstacle


def erase(
    database: Any,
    bursts: Bursts,
    snapshots: AbstractSet[object],
    ranges: Sequence[tuple[bytes, bytes]],
    usable_bytes: Callable[[], int],
    file_bytes: int,
) -> Erasure:
    """Implement ``Engine.erasing``. ``snapshots`` is the engine's live set of open snapshots."""
    older = set(snapshots)
    while not older.isdisjoint(snapshots):
        yield Obstacle.READER
    # During a burst, a compaction could move a replaced value into a new blob file.
    with bursts.suspended():
        while database.property_int_value("rocksdb.cur-size-all-mem-tables") > usable_bytes():
            yield Obstacle.SPACE
        database.flush()
        while database.property_int_value("rocksdb.num-blob-files"):
            check_background(database)
            yield Obstacle.ENGINE
        for first, last in _slices(database, ranges):
            while not _compact(database, first, last, usable_bytes(), file_bytes):
                yield Obstacle.SPACE
            yield None
        replaced = _unused_files(database)
    # The output of a running compaction also looks unused, but only until that compaction ends.
    while replaced := replaced & _unused_files(database):
        yield Obstacle.READER if snapshots else Obstacle.ENGINE


def _slices(database: Any, ranges: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Split the ranges where the files of the lowest level end. Both bounds of a slice are inclusive."""
    files = database.live_files()
    lowest = max((file["level"] for file in files), default=0)
    ends = sorted({file["end_key"] for file in files if file["level"] == lowest})
    slices = []
    for start, stop in ranges:
        bounds = [start, *(end for end in ends if start < end < stop), stop]
        slices += [
            (first if first == start else first + b"\0", last) for first, last in pairwise(bounds)
        ]
    return slices


def _compact(database: Any, first: bytes, last: bytes, usable: int, file_bytes: int) -> bool:
    """Compact one slice through all levels. Return False if there is not enough space."""
    if compaction_bytes(database, first, last, file_bytes) > usable:
        return False
    options = CompactOptions()
    # A file of the last level has several versions of a row if a snapshot was open when it was written.
    options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
    failures = background_failures(database)
    database.compact_range(first, last, options)  # it reports no errors
    check_background(database)
    return background_failures(database) == failures


def _unused_files(database: Any) -> set[str]:
    """Return the names of the data files other than the live tables and the newest write-ahead log."""
    directory = Path(database.path())
    live = {file["name"].lstrip("/") for file in database.live_files()}
    logs = sorted(directory.glob("[0-9]*.log"), key=lambda path: int(path.stem))
    unused = set()
    for path in (*directory.glob("[0-9]*.sst"), *directory.glob("[0-9]*.blob"), *logs[:-1]):
        with suppress(FileNotFoundError):
            if path.name not in live and path.stat().st_size:
                unused.add(path.name)
    return unused
