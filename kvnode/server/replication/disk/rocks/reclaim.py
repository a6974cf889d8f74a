"""Plans and runs the compactions that free the space of overwritten and deleted rows.

RocksDB compacts only when a level outgrows its limit, so an idle or read-only engine frees nothing. A
*sweep* moves all files to the last level, where each key has one version. It proceeds in key order, and each
step compacts the files that contain one key. A step therefore needs little temporary space, however large
the engine is.
"""

from collections.abc import Callable, Collection
from contextlib import closing
from typing import Any, Final, NamedTuple

from rocksdict import BottommostLevelCompaction, CompactOptions

from kvnode.server.core.store.engine import Rows
from kvnode.server.replication.disk.rocks.errors import background_failures, check_background
from kvnode.server.replication.disk.rocks.priority import yield_gil

LAST_LEVEL: Final = 6
COMPACTION_FILES: Final = 4
"""A file overlaps at most about this many full files of the next level, which limits a compaction."""


class SweepStep(NamedTuple):
    """One step of a sweep."""

    key: bytes
    needed_bytes: int
    """The temporary space that the step needs if it drops no row."""


class TableFile(NamedTuple):
    """An SST file, with its first and last key."""

    level: int
    first: bytes
    last: bytes
    size: int


def run_step(
    database: Any, after: bytes, free: int, file_bytes: int, live_rows: Callable[[], Rows]
) -> bytes | None:
    """Run the step that follows the one at key ``after`` if it fits; see ``RocksEngine.reclaim``."""
    if database.property_int_value("rocksdb.cur-size-all-mem-tables") > free:
        return after
    if not after:
        database.flush()
    step = _next_step(database, after, file_bytes)
    if step is None:
        return None
    if step.needed_bytes > free and not _fit(live_rows(), free * 3 // 4):
        return after
    database.compact_range(step.key, step.key)
    return step.key


def _fit(rows: Rows, free: int) -> bool:
    with closing(rows):
        for key, row in rows:
            free -= len(key) + len(row)
            if free < 0:
                return False
            yield_gil()
    return True


def _next_step(database: Any, after: bytes, file_bytes: int) -> SweepStep | None:
    """Return the step that follows the one at key ``after``, or None if the sweep is complete."""
    upper = [file for file in live_files(database) if file.level < LAST_LEVEL]
    key = min((file.first for file in upper if file.first > after), default=None)
    if key is None:
        return None
    return SweepStep(key, compaction_bytes(database, key, key, file_bytes))


def live_files(database: Any) -> list[TableFile]:
    """Return the files of the current state."""
    return [
        TableFile(file["level"], file["start_key"], file["end_key"], file["size"])
        for file in database.live_files()
    ]


def compaction_bytes(database: Any, first: bytes, last: bytes, file_bytes: int) -> int:
    """Return the temporary space for compacting a short range through all levels, if no row is dropped."""
    files = live_files(database)
    upper = [file for file in files if file.level < LAST_LEVEL]
    needed = [(COMPACTION_FILES + 1) * file_bytes]
    for file in upper:
        if file.level and file.first <= last and first <= file.last:
            below = [each for each in files if each.level == file.level + 1]
            overlap = [
                each for each in below if each.first <= file.last and file.first <= each.last
            ]
            needed.append(file.size + _size(overlap))
    if any(not file.level for file in upper):
        needed.append(level_0_input_bytes(database, files))
    return min(max(needed), _size(files))


def rewrite(database: Any, first: bytes, last: bytes, usable: int, file_bytes: int) -> bool:
    """Compact a short range through all levels. Return False if there is not enough space."""
    if compaction_bytes(database, first, last, file_bytes) > usable:
        return False
    options = CompactOptions()
    # A file of the last level has several versions of a row if a snapshot was open when it was written.
    options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
    failures = background_failures(database)
    database.compact_range(first, last, options)  # it reports no errors
    check_background(database)
    return background_failures(database) == failures


def retained_bytes(database: Any) -> int:
    """Return the size of the replaced files that open snapshots still use."""
    measure = database.property_int_value
    return int(measure("rocksdb.total-sst-files-size") - measure("rocksdb.live-sst-files-size"))


def readers_retain_files(database: Any, snapshots: Collection[object], file_bytes: int) -> bool:
    """Return whether a long read keeps replaced files, so that a compaction would only use space."""
    return bool(snapshots) and retained_bytes(database) > file_bytes


def is_compacting(database: Any) -> bool:
    """Return whether a compaction is running, or pausing after a failure."""
    return bool(database.property_int_value("rocksdb.num-running-compactions"))


def level_0_input_bytes(database: Any, files: list[TableFile]) -> int:
    """Return the size of the next compaction of level 0, given the live files.

    It rewrites level 0 and the next level as a whole, and no option limits its size.
    """
    base = database.property_int_value("rocksdb.base-level")
    return _size([file for file in files if file.level in (0, base)])


def backlog_bytes(database: Any, file_bytes: int) -> int:
    """Return ``level_0_input_bytes`` if that compaction has fallen behind, and otherwise 0.

    This is polled, so it reads RocksDB's summary instead of listing the files. It is accurate to 1 MiB.
    """
    rows = database.property_value("rocksdb.levelstats").splitlines()[2:]  # level, files, MiB
    base = database.property_int_value("rocksdb.base-level")
    size = sum(int(rows[level].split()[2]) << 20 for level in (0, base))
    return size if size > 2 * COMPACTION_FILES * file_bytes else 0


def _size(files: list[TableFile]) -> int:
    return sum(file.size for file in files)
