"""Removes the overwritten and deleted rows of some ranges from every file of an engine (RC-84).

A replaced row can survive in four places, and ``erase`` handles them in this order:

1. Compactions preserve it for any snapshot that is older than its replacement.
2. The write-ahead log and the blob files hold it until they are flushed and drained.
3. A table holds it until a compaction merges it with its replacement. The ranges are compacted in slices
   that fit into the free space, however large the engine is.
4. A replaced file stays on disk while an iterator uses it, and is then deleted in the background.
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvnode.common.paths import matching
from kvnode.server.core.store.engine import Erasure, Obstacle
from kvnode.server.replication.disk.rocks.bursts import Bursts
from kvnode.server.replication.disk.rocks.errors import check_background
from kvnode.server.replication.disk.rocks.reclaim import (
    COMPACTION_FILES,
    backlog_bytes,
    live_files,
    readers_retain_files,
    rewrite,
)

_SLICE_FILES_MAX: Final = 16
"""Every slice also compacts all of level 0, so long slices are cheaper. But a shutdown waits for one."""
_BACKLOG_WAITS_MAX: Final = 10
"""Slices take precedence over RocksDB's own compactions, so each first lets those catch up. The wait is
limited, because they may never do so under heavy writes.
"""


def erase(
    database: Any,
    bursts: Bursts,
    snapshots: AbstractSet[object],
    ranges: Sequence[tuple[bytes, bytes]],
    usable_bytes: Callable[[], int],
    file_bytes: int,
    age_s: int,
) -> Erasure:
    """Implement ``Engine.erasing``. ``snapshots`` is the engine's live set of open snapshots."""
    older = set(snapshots)
    while not older.isdisjoint(snapshots):
        yield Obstacle.READER
    # During a burst, a compaction could move a replaced value into a new blob file.
    with bursts.suspended():
        while database.property_int_value("rocksdb.cur-size-all-mem-tables") > usable_bytes():
            yield Obstacle.SPACE
        if age_s:
            # RocksDB merges changes of that age into the files below them. A busy engine has done so anyway.
            database.set_options({"ttl": str(age_s)})
        database.flush()
        while database.property_int_value("rocksdb.num-blob-files"):
            check_background(database)
            yield Obstacle.ENGINE
        for start, stop in ranges:
            yield from _compact_range(database, snapshots, start, stop, usable_bytes, file_bytes)
        replaced = _unused_files(database)
    # The output of a running compaction also looks unused, but only until that compaction ends.
    while replaced := replaced & _unused_files(database):
        yield Obstacle.READER if snapshots else Obstacle.ENGINE


def _compact_range(
    database: Any,
    snapshots: AbstractSet[object],
    start: bytes,
    stop: bytes,
    usable_bytes: Callable[[], int],
    file_bytes: int,
) -> Erasure:
    # The bounds are fixed in advance, so that appended rows cannot prolong the work.
    ends = [*_file_ends(database, start, stop), stop]
    while ends:
        for _ in range(_BACKLOG_WAITS_MAX):
            if backlog_bytes(database, file_bytes):
                yield Obstacle.ENGINE
        while readers_retain_files(database, snapshots, file_bytes):
            yield Obstacle.READER
        usable = usable_bytes()
        count = min(max(1, usable // (COMPACTION_FILES * file_bytes)), _SLICE_FILES_MAX, len(ends))
        last = ends[count - 1]
        if rewrite(database, start, last, usable, file_bytes):
            start = last + b"\0"
            del ends[:count]
            yield None
        else:
            yield Obstacle.SPACE


def _file_ends(database: Any, start: bytes, stop: bytes) -> list[bytes]:
    """Return the sorted last keys of the lowest level's files, as far as they are inside a range."""
    files = live_files(database)
    lowest = max((file.level for file in files), default=0)
    ends = {file.last for file in files if file.level == lowest}
    return sorted(end for end in ends if start < end < stop)


def _unused_files(database: Any) -> set[str]:
    """Return the names of the data files other than the live tables and the newest write-ahead log."""
    directory = Path(database.path())
    live = {file["name"].lstrip("/") for file in database.live_files()}
    logs = sorted(matching(directory, "[0-9]*.log"), key=lambda path: int(path.stem))
    unused = set()
    for path in (*matching(directory, "[0-9]*.sst", "[0-9]*.blob"), *logs[:-1]):
        with suppress(FileNotFoundError):
            if path.name not in live and path.stat().st_size:
                unused.add(path.name)
    return unused
