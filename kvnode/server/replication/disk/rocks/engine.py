"""The state engine on disk: RocksDB, through ``rocksdict`` in raw mode.

Writes go to RocksDB's write-ahead log without a sync. A process crash loses nothing. A machine crash
loses the most recent batches, which are replayed from the Raft log (RC-10). During ``bursts``, so does a
process crash. RocksDB verifies its checksums on every block read. No ``rocksdict`` exception leaves this
package (``errors``).

A live iterator keeps RocksDB open, and its directory locked, even after ``close``. Iterators therefore
live inside generators that end with the call that needs them, and ``close`` releases all open
snapshots.

This module works around three defects of ``rocksdict`` 0.3.29. Iterators of its ``Snapshot`` see later
writes, so ``RocksSnapshot`` scans with a plain iterator, which does not. ``set_iterate_lower_bound``
sets the upper bound. ``Rdict.items`` treats an unreadable block as the end of the data. Details
are in ``kvnode/server/core/store/DESIGN.md``.

RocksDB does not detect a truncated manifest. It opens the older set of tables that the manifest names
and replays the newest write-ahead log on top, skipping anything that was flushed in between. The result
has the newest applied index but a hole in the middle. ``Milestones`` detects this.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from pathlib import Path
from threading import Lock
from time import perf_counter
from typing import Any, Final

from rocksdict import DbClosedError, IngestExternalFileOptions, ReadOptions, WriteBatch

from kvnode.common.paths import exists, is_directory, matching
from kvnode.common.scheduling.steps import Job, Steps
from kvnode.errors import CorruptLog, DiskFailed, InvariantBroken, MustStop
from kvnode.server.config import Config
from kvnode.server.core.store.engine import (
    Erasure,
    Obstacle,
    Rows,
    SortedWrites,
    StagedBatch,
    Write,
)
from kvnode.server.replication.disk.rocks.batches import PART_ROWS, WRITE_OVERHEAD, add_rows
from kvnode.server.replication.disk.rocks.bulk import SstBulkWriter
from kvnode.server.replication.disk.rocks.bursts import BLOB_BYTES_MIN, Bursts, blob_bytes
from kvnode.server.replication.disk.rocks.deleted_ranges import DeletedRanges
from kvnode.server.replication.disk.rocks.erasure import erase
from kvnode.server.replication.disk.rocks.errors import (
    FILE_IS_MISSING,
    OnCorrupt,
    check_background,
    ignore_corruption,
    translate,
    translating,
)
from kvnode.server.replication.disk.rocks.file_check import check_records, truncate_torn_manifests
from kvnode.server.replication.disk.rocks.headroom import SWEEP_BUFFERS, Headroom
from kvnode.server.replication.disk.rocks.iterators import read_rows, seek
from kvnode.server.replication.disk.rocks.lock import open_anywhere
from kvnode.server.replication.disk.rocks.lost_files import (
    LostFiles,
    data_files,
    manifest_files,
    starts_with_record,
)
from kvnode.server.replication.disk.rocks.memory import spare_bytes
from kvnode.server.replication.disk.rocks.milestones import (
    HAS_PATCHES,
    INTERNAL_PREFIX,
    NEWEST_MILESTONE,
    NUMBER,
    Milestones,
)
from kvnode.server.replication.disk.rocks.options import (
    buffer_bytes,
    engine_options,
    file_bytes,
    table_options,
)
from kvnode.server.replication.disk.rocks.patches import (
    PATCHES,
    PATCHES_END,
    Patcher,
    apply_stored_patch,
    may_be_patched,
    patched,
    with_patch,
    with_patches,
)
from kvnode.server.replication.disk.rocks.priority import lower_compaction, yield_gil
from kvnode.server.replication.disk.rocks.reclaim import (
    backlog_bytes,
    is_compacting,
    readers_retain_files,
    rewrite,
    run_step,
)
from kvnode.server.replication.disk.rocks.row_cache import ABSENT, RowCache
from kvnode.server.replication.disk.rocks.scratch import ScratchFile
from kvnode.server.replication.disk.rocks.small_files import range_to_merge
from kvnode.server.replication.disk.rocks.table import SstFile

_MEMORY: Final = {
    "write_buffers": "rocksdb.size-all-mem-tables",
    "block_cache": "rocksdb.block-cache-usage",
    "tables": "rocksdb.estimate-table-readers-mem",
}
"""The RocksDB property that reports each kind of memory use."""

_KEY: Final = itemgetter(0)

TABLE_BYTES: Final = 4 * 1024 * 1024
"""A batch of this size is written as an SST file, because a write would hold the GIL for about 50 ms."""
TABLE_NAME: Final = "batch"
"""The name prefix of SST files that are being written. RocksDB ignores these files."""
_MERGE_BATCH_BYTES: Final = 256 * 1024
"""Patched rows are rewritten in batches of this size, because a write holds the GIL."""


def _empty() -> Rows:
    yield from ()


def _require_open(held: Any) -> Any:
    if held is None:
        raise InvariantBroken("a closed snapshot was read")
    return held


class RocksSnapshot:
    """A consistent point-in-time view, which may be read from another thread.

    All scans share one RocksDB iterator, so only one scan can be open at a time. That iterator has no
    upper bound: each step continues to the next live row across any number of deleted ones, at 0.3 µs
    each. So until the engine is next written to, scans use the engine itself. Most views are closed
    before that.
    """

    __slots__ = ("_engine", "_has_patches", "_iterator", "_patches", "_rows", "_writes")

    def __init__(self, engine: RocksEngine, database: Any) -> None:
        """Capture the current state of ``engine``, whose RocksDB handle is ``database``."""
        self._engine = engine
        # Another thread may remove the patches meanwhile, so the iterator's rows must not be older.
        self._has_patches = engine.has_patches
        self._rows: Any = database.snapshot()
        self._patches: Any = database.iter() if self._has_patches else None
        self._iterator: Any = database.iter()
        self._writes = engine.writes

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it does not exist."""
        row = self._stored(key)
        return with_patch(key, row, self._stored, self._engine.failed) if self._has_patches else row

    def _stored(self, key: bytes) -> bytes | None:
        rows = _require_open(self._rows)
        try:
            value: bytes = rows[key]
        except Exception as error:
            if str(error) == "key not found":
                return None
            raise self._engine.failed(error, "the state engine could not be read") from error
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield the rows in ``[start, stop)``."""
        engine, iterator = self._engine, _require_open(self._iterator)
        if not self._has_patches and engine.writes == self._writes:
            rows = engine.scan(start, stop, reverse=reverse)
            if engine.writes == self._writes:  # another thread may have written in the meantime
                return rows
        if stop is None:
            stop = INTERNAL_PREFIX
        rows = engine.walk(iterator, start, stop, reverse=reverse)
        if not self._has_patches:
            return rows
        patches = engine.walk(self._patches, PATCHES + start, PATCHES + stop, reverse=reverse)
        return with_patches(rows, patches, engine.failed, reverse=reverse)

    def release_files(self) -> None:
        """Release the iterators. RocksDB's snapshot retains only rows, which compactions carry along."""
        self._iterator = self._patches = None

    def close(self) -> None:
        """Release the view."""
        if self._rows is not None:
            self._iterator = self._patches = self._rows = None
            self._engine.snapshots.discard(self)


class RocksEngine:
    """Implements ``kvnode.server.core.store.engine.Engine`` on a RocksDB directory.

    Attributes:
        has_patches: Whether reads must apply ``patches``.
        path: The directory.
        snapshots: The open snapshots.
        writes: The number of writes that have started.
    """

    def __init__(
        self,
        path: Path,
        config: Config,
        *,
        create: bool,
        on_close: Callable[[], None] | None = None,
        on_corrupt: OnCorrupt = ignore_corruption,
    ) -> None:
        """Open or create an engine.

        Args:
            path: The directory.
            config: Provides the buffer and cache sizes.
            create: If True, the directory must not hold an engine yet. If False, it must.
            on_close: Called once, after the engine has been closed.
            on_corrupt: Called whenever the open engine finds corruption, on the thread that found it
                and before the exception is raised.

        Raises:
            CorruptLog: The directory holds no readable engine, or written data is missing.
            DirectoryInUse: Another engine has the directory open.
            DiskFailed: A system call failed. ``DiskFull`` if there is no space.
        """
        self.path = path
        self._on_close = on_close
        self._on_corrupt = on_corrupt
        self._closed = False
        self._config = config
        self._reclaiming = Lock()
        self._flushing = Lock()
        """``close`` waits for both locks, because other threads compact and flush."""
        self._tables = 0
        self._buffer_bytes = buffer_bytes(config)
        self._file_bytes = file_bytes(config)
        self._unchecked_bytes = 0
        """The bytes that were written since the free space was last measured."""
        self._can_link = True
        self._merge_from = PATCHES
        """The first patch that is not known to be merged."""
        self.writes = 0
        self.snapshots: set[RocksSnapshot] = set()
        self._deleted_ranges = DeletedRanges()
        self.row_cache = RowCache(spare_bytes(config.recent_keys_bytes))
        self._db: Any = _CLOSED
        self._bursts = Bursts(path, self._buffer_bytes)
        self._headroom = Headroom(
            path, self._buffer_bytes, self.reclaim, self._readers_retain_files
        )
        self._lost_files = LostFiles(path, f"{TABLE_NAME}-lost", SWEEP_BUFFERS * self._buffer_bytes)
        try:
            if not create:
                check_records(path)
                truncate_torn_manifests(path)
                for left in matching(path, f"{TABLE_NAME}*"):
                    left.unlink()
            self._db = open_anywhere(path, partial(engine_options, config, create=create))
            newest = Milestones.read(self._db, path)
            suffix: bytes = (self._db.get(NEWEST_MILESTONE) or b"")[NUMBER.size :]
        except Exception as error:
            if self._db is not _CLOSED:
                self.close()  # after a quarantine, a new engine is created at the same path
            if isinstance(error, CorruptLog):
                raise
            raise translate(error, f"the state engine in {path} could not be opened") from error
        lower_compaction()
        self._bursts.database = self._headroom.database = self._db
        self._milestones = Milestones(self._buffer_bytes, newest)
        self._milestones.suffix = suffix
        self.has_patches = suffix == HAS_PATCHES
        if not create:  # the previous process may have ended during a sweep
            self._headroom.check()

    def failed(self, error: Exception, what: str) -> MustStop:
        """Translate an error. Corruption also goes to ``on_corrupt``, in case the caller swallows it."""
        stop = translate(error, f"{what} (in {self.path})")
        if isinstance(stop, CorruptLog):
            if FILE_IS_MISSING in str(error) and self._restore_before_stopping():
                return DiskFailed(f"{stop}. All files that a start needs have been restored")
            self._on_corrupt(stop)
        return stop

    def _restore_before_stopping(self) -> bool:
        """Restore deleted files while their descriptors are open, and return whether none is missing now.

        RocksDB stops if a file is deleted while it writes that file.
        """
        with suppress(Exception):  # RocksDB has failed already
            self._lost_files.restore(self._db)
            return all(map(exists, self.live_files())) and not self.truncated_files()
        return False

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it does not exist."""
        cached = self.row_cache.get(key)
        if cached is not None:
            return None if cached is ABSENT else cached
        try:
            if self.has_patches:
                # Read the patch first. If another thread removes it before that, the row is rewritten.
                patch: bytes | None = self._db.get(PATCHES + key)
                if patch is not None:
                    return patched(key, self._db.get(key), patch)
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise self.failed(error, "the state engine could not be read") from error
        self.row_cache.add(key, value)
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield the rows in ``[start, stop)``."""
        if stop is None:
            stop = INTERNAL_PREFIX
        if self.has_patches and may_be_patched(start, stop):
            return self._scan_with_patches(start, stop, reverse=reverse)
        batches = self._deleted_ranges.batches
        if not reverse:
            start = self._deleted_ranges.skip(start)
        if start >= stop:
            return _empty()
        try:
            options = ReadOptions()
            # Without a bound, the step after the last row would cross deleted rows to the next live
            # one.
            options.set_iterate_upper_bound(stop)
            iterator = self._db.iter(options)
            began = perf_counter()
            seek(iterator, start, stop, reverse=reverse)
            if not reverse:
                took_s = perf_counter() - began
                iterator.status()  # an unreadable block must not be recorded as deleted
                self._deleted_ranges.record(
                    start, iterator.key() if iterator.valid() else stop, took_s, batches
                )
        except Exception as error:
            raise self.failed(error, "the state engine could not be scanned") from error
        return read_rows(iterator, start, stop, self.failed, reverse=reverse)

    def _scan_with_patches(self, start: bytes, stop: bytes, *, reverse: bool) -> Rows:
        with closing(self.snapshot()) as snapshot:
            yield from snapshot.scan(start, stop, reverse=reverse)

    def _stored(self, key: bytes) -> bytes | None:
        """Return a row without caching it or applying its patch."""
        try:
            row: bytes | None = self._db.get(key)
        except Exception as error:
            raise self.failed(error, "the state engine could not be read") from error
        return row

    def verify_rows(self, start: bytes, bytes_max: int) -> tuple[bytes | None, int]:
        """Read about ``bytes_max`` bytes of rows without caching them. May run on any thread.

        Returns:
            The key to continue at, or None at the end or if the engine is closed; and the bytes read.

        Raises:
            MustStop: A block is corrupt or unreadable. It is not reported to ``on_corrupt``.
        """
        if self._closed:
            return None, 0
        options: Any = ReadOptions()
        options.fill_cache(False)
        iterator, size = self._db.iter(options), 0
        try:
            iterator.seek(start)
            while iterator.valid():
                if size >= bytes_max:
                    return iterator.key(), size
                size += len(iterator.key()) + len(iterator.value())
                iterator.next()
                yield_gil()
            iterator.status()
        except Exception as error:
            iterator = None  # the traceback would keep the database open
            raise translate(
                error, f"the state engine in {self.path} could not be verified"
            ) from error
        return None, size

    def walk(self, iterator: Any, start: bytes, stop: bytes, *, reverse: bool) -> Rows:
        """Yield the rows in ``[start, stop)`` from an existing iterator."""
        try:
            seek(iterator, start, stop, reverse=reverse)
        except Exception as error:
            raise self.failed(error, "the state engine could not be scanned") from error
        return read_rows(iterator, start, stop, self.failed, reverse=reverse)

    def write(self, batch: Sequence[Write]) -> None:
        """Apply a batch without syncing it."""
        try:
            writes = WriteBatch(raw_mode=True)
            # RocksDB inserts sorted keys faster. The sort is stable, so the last write of a key wins.
            self._commit(writes, add_rows(writes, sorted(batch, key=_KEY)))
            self._update_caches(batch)
        except Exception as error:
            raise self.failed(error, "the state engine could not be written") from error

    def _commit(self, writes: Any, size: int) -> None:
        self._milestones.mark(writes, size)
        self.writes += 1
        if size >= BLOB_BYTES_MIN:
            self._bursts.count(size, len(writes))
        self._db.write(writes, self._bursts.unlogged)
        self._unchecked_bytes += size
        if self._unchecked_bytes >= self._buffer_bytes // 2:
            self._check_space()

    def _check_space(self) -> None:
        self._unchecked_bytes = 0
        self._headroom.check()

    def _update_caches(self, batch: Collection[Write]) -> None:
        self._deleted_ranges.update(batch)
        self.row_cache.update(batch)

    def note_empty(self, start: bytes, stop: bytes) -> None:
        """Cover a range of deleted rows with one range tombstone.

        Otherwise every scan there steps over all of them until they are compacted, which an idle engine
        never does.
        """
        self.delete_range(start, stop)

    def delete_range(self, start: bytes, stop: bytes) -> None:
        """Write a range tombstone. The range must not contain rows of the row cache."""
        with translating(self.failed, "written"):
            writes = WriteBatch(raw_mode=True)
            writes.delete_range(start, stop)
            self._commit(writes, len(start) + len(stop) + WRITE_OVERHEAD)

    def writing(
        self, batch: Collection[Write] | SortedWrites, staged: StagedBatch | None = None
    ) -> Steps[None]:
        """Apply a large batch in steps.

        RocksDB applies a batch in one call, which holds the GIL for about 1 µs per row. A very large
        batch is therefore written as an SST file, which RocksDB ingests almost instantly.
        """
        with translating(self.failed, "written"):
            if isinstance(staged, SstFile):
                yield from self._write_table(batch, staged)
                return
            if isinstance(batch, SortedWrites):
                yield from self._write_table(batch)
                return
            writes = WriteBatch(raw_mode=True)
            size, size_max = 0, min(TABLE_BYTES, 2 * self._file_bytes)
            rows = iter(batch if len(batch) * WRITE_OVERHEAD < TABLE_BYTES else ())
            while size < size_max and (part := list(islice(rows, PART_ROWS))):
                size += add_rows(writes, part)
                yield
            if 0 < size < size_max:
                self._commit(writes, size)
                self._update_caches(batch)
            else:
                del writes
                yield from self._write_table(batch)

    def stage_in_steps(self, batch: Iterable[Write]) -> Steps[SstFile]:
        """Write a batch to an SST file, in steps, for a later call of ``writing`` to ingest."""
        table = self._new_table()
        with translating(self.failed, "written"), ExitStack() as on_error:
            on_error.callback(table.close)
            yield from table.add(batch)
            table.hand_over()
            yield partial(self._complete, table)
            on_error.pop_all()
        return table

    def _write_table(self, batch: Iterable[Write], *below: SstFile) -> Steps[None]:
        """Write an SST file and ingest it in one step, on top of the files in ``below``.

        Earlier writes are flushed first, so a crash still cannot lose a batch in the middle.
        """
        # The files below may delete a row, which then cannot be patched.
        patcher = Patcher(self._stored, self._file_bytes)
        rows = batch if below else map(patcher.convert, batch)
        with ExitStack() as stack:
            table = stack.enter_context(closing(self._new_table()))
            files = [table]
            if isinstance(batch, SortedWrites):
                remaining = iter(rows)
                while part := list(islice(remaining, PART_ROWS)):
                    if patcher.has_patched and len(files) == 1:  # patches sort after all other rows
                        files.insert(0, stack.enter_context(closing(self._new_table())))
                    add_rows(files[0].rows, [row for row in part if row[0] >= PATCHES])
                    add_rows(table.rows, [row for row in part if row[0] < PATCHES])
                    yield
            else:
                yield from table.add(rows)
            # An overlapping write keeps the file in level 0. In a lower level, it could be compacted with
            # the whole engine in one step.
            self._commit(WriteBatch(raw_mode=True), WRITE_OVERHEAD)
            suffix = HAS_PATCHES if patcher.has_patched else b""
            self._milestones.mark_table(table.rows, suffix)
            for file in files:
                file.hand_over()
                yield partial(self._complete, file)
            self._ingest([each.path for each in (*below, *files)])
            self._milestones.table_ingested()
            self._milestones.suffix, self.has_patches = suffix, patcher.has_patched
            self._check_space()

    def _ingest(self, paths: list[Path]) -> None:
        """Ingest files atomically. Without hard links RocksDB copies them, and the caller removes them."""
        options = IngestExternalFileOptions()
        options.set_move_files(self._can_link)
        self.writes += 1
        try:
            self._db.ingest_external_file([str(path) for path in paths], options)
        except Exception as error:
            # RocksDB falls back to a copy itself, but not after EPERM, which is what Linux reports.
            if not self._can_link or "while link file" not in str(error):
                raise
            self._can_link = False
            self._ingest(paths)
        self._deleted_ranges.forget()
        self.row_cache.forget()

    @property
    def is_settled(self) -> bool:
        """See ``Engine``."""
        return not (self.has_patches or self._bursts.must_resume_log or self._headroom.must_sweep)

    @property
    def waits_for_space(self) -> bool:
        """See ``Engine``."""
        return self._headroom.lacks_space

    def settle(self) -> None:
        """Finish a burst, or run one step of a sweep or of merging the patches; see ``Engine``.

        A merge alternates between rewriting one write buffer of rows and, if space is short, a sweep that
        frees the replaced rows. The patches are removed at the end, so a restart begins again.
        """
        if self._closed:
            return
        with translating(self.failed, "written"):
            if self._bursts.must_resume_log:
                self._bursts.resume_log()
            elif self._headroom.must_sweep:
                self._headroom.continue_sweep()
            else:
                self._continue_merge()

    def _continue_merge(self) -> None:
        if self._headroom.admit_merge():
            self._rewrite_patched_rows(self._buffer_bytes)
        if self.has_patches:
            # If compactions are overdue, further writes would make RocksDB stall them.
            self._headroom.check_merge(is_behind=self.backlog_bytes() > 0)

    def _rewrite_patched_rows(self, bytes_max: int) -> None:
        """Rewrite about ``bytes_max`` bytes of rows. After the last one, remove all patches."""
        writes, size = WriteBatch(raw_mode=True), 0
        with closing(
            self.walk(self._db.iter(), self._merge_from, PATCHES_END, reverse=False)
        ) as rows:
            for patch_key, patch in rows:
                if size >= _MERGE_BATCH_BYTES:
                    self._commit(writes, size)
                    bytes_max -= size
                    if bytes_max <= 0:
                        self._merge_from = patch_key
                        return
                    writes, size = WriteBatch(raw_mode=True), 0
                key = patch_key[len(PATCHES) :]
                row = self._stored(key)
                if (record := apply_stored_patch(key, row, patch, self.failed)) != row:
                    size += add_rows(writes, [(key, record)])
                yield_gil()
        writes.delete_range(PATCHES, PATCHES_END)
        self._milestones.suffix = b""
        self._commit(writes, size + WRITE_OVERHEAD)
        self.has_patches, self._merge_from = False, PATCHES

    def review_bursts(self, *, is_allowed: bool) -> Job | None:
        """Return the job that ends a burst, if one is over; see ``Engine``."""
        return self._end_burst if self._bursts.review(is_allowed=is_allowed) else None

    def _end_burst(self) -> None:
        with translating(self.failed, "written"):
            self._bursts.end()

    def scratch(self) -> ScratchFile:
        """Create temporary storage for a large entry; see ``Engine``."""
        return ScratchFile(str(self.path), self._stored, self.failed)

    def bulk_writer(self) -> SstBulkWriter:
        """Start to fill this empty engine; see ``Engine``."""
        path, options = self.path / TABLE_NAME, engine_options(self._config, create=False)
        return SstBulkWriter(
            path, options, self._file_bytes, self._milestones, self._ingest, self.failed
        )

    def _new_table(self) -> SstFile:
        self._tables += 1
        return SstFile(self.path / f"{TABLE_NAME}-{self._tables}", table_options())

    def _complete(self, table: SstFile) -> None:
        """Flush all earlier writes and complete an SST file. May run on any thread."""
        with translating(self.failed, "written"):
            table.complete(self._db.flush)

    def flush(self) -> None:
        """Sync RocksDB's write-ahead log, which makes all writes so far durable.

        This is one ``fdatasync`` per unsynced log file, plus an ``fsync`` of the directory for new
        files. The GIL is released meanwhile. Flushing the write buffers to SST files would be no more
        durable, and a hundred times slower, so that is done only for writes that no log file holds.

        Deleted files are restored too, because the caller may compact the Raft log.
        """
        with self._flushing, translating(self.failed, "synced"):
            is_logged = self._bursts.unlogged is None
            if is_logged:
                self._db.flush_wal(True)
            if not is_logged or self._has_lost_log():
                self._db.flush()
            self._lost_files.restore(self._db)
            check_background(self._db)

    def _has_lost_log(self) -> bool:
        """Whether a write buffer lacks its log file, as after a cleanup or a rotation of ``*.log``.

        RocksDB keeps writing to a deleted or truncated file. The buffers are counted last, so that a
        concurrent write can only cause a needless flush.
        """
        logs = sum(map(starts_with_record, matching(self.path, "*.log")))
        full: int = self._db.property_int_value("rocksdb.num-immutable-mem-table") or 0
        return logs < full + bool(
            self._db.property_int_value("rocksdb.num-entries-active-mem-table")
        )

    def restore_files(self) -> None:
        """Restore the lost files of an open engine. A lost write-ahead log is replaced with a table."""
        with self._flushing, translating(self.failed, "written"):
            if not self._closed:
                if (
                    is_directory(self.path)
                    and self._bursts.unlogged is None
                    and self._has_lost_log()
                ):
                    self._db.flush()
                self._lost_files.restore(self._db)

    def truncated_files(self) -> list[Path]:
        """Return the live files that are too short. Only the manifest and ``CURRENT`` can be restored."""
        with suppress(DbClosedError):
            return [self.path / name for name in self._lost_files.truncated(self._db)]
        return []

    def live_files(self) -> list[Path]:
        """Return the files without which the engine could not be opened again; none if it is closed."""
        with suppress(DbClosedError):
            return [self.path / name for name in data_files(self._db) | manifest_files(self.path)]
        return []

    def reclaim(self, after: bytes, free: int) -> bytes | None:
        """Run one step of a sweep (``kvnode.server.replication.disk.rocks.reclaim``). May run on any thread.

        Args:
            after: The result of the previous step, or empty to begin a sweep.
            free: The number of bytes that the step may use temporarily.

        Returns:
            The position of the next step, or None if the sweep is complete. The position is unchanged if
            the step has to wait for space.

        Raises:
            MustStop: The disk failed, or corruption was found.
        """
        with self._reclaiming, translating(self.failed, "compacted"):
            if self._closed:
                return None
            if self._readers_retain_files():
                return after
            return run_step(self._db, after, free, self._file_bytes, partial(self.scan, b"", None))

    def _readers_retain_files(self) -> bool:
        return readers_retain_files(self._db, self.snapshots, self._file_bytes)

    def plan_file_merge(self, usable: int) -> Job | None:
        """Return the job that merges some small files, if there are any; see ``Engine``."""
        with suppress(DbClosedError):
            if keys := range_to_merge(self._db, self._file_bytes):
                return partial(self._merge_files, keys[0], keys[1], usable)
        return None

    def _merge_files(self, first: bytes, last: bytes, usable: int) -> None:
        with self._reclaiming, translating(self.failed, "compacted"):
            if self._closed or self._readers_retain_files():
                return
            rewrite(self._db, first, last, usable, self._file_bytes)

    def compact(self, start: bytes, stop: bytes) -> None:
        """Free the disk space of deleted rows in a range; see ``Engine``."""
        with self._reclaiming, translating(self.failed, "compacted"):
            if not self._closed:
                with self._bursts.drained():
                    self._db.compact_range(start, stop)

    def erasing(
        self, ranges: Sequence[tuple[bytes, bytes]], usable_bytes: Callable[[], int], age_s: int = 0
    ) -> Erasure:
        """Remove replaced rows from every file, in steps; see ``Engine``."""
        steps = erase(
            self._db, self._bursts, self.snapshots, ranges, usable_bytes, self._file_bytes, age_s
        )
        while outcomes := self._erase_step(steps):
            yield outcomes[0]

    def _erase_step(self, steps: Erasure) -> list[Obstacle | None]:
        """Return the outcome of the next step, or an empty list after the last one."""
        with self._reclaiming, translating(self.failed, "compacted"):
            if self._closed:
                raise InvariantBroken("a closed engine was compacted")
            return list(islice(steps, 1))

    def purge(self, start: bytes, stop: bytes) -> None:
        """Delete a range and free its disk space; see ``Engine``."""
        self.writes += 1  # from now on, open snapshots scan with their own iterators
        with translating(self.failed, "written"):
            self._db.delete_range(start, stop)
        self.compact(start, stop)

    def size_bytes(self) -> int:
        """Return the size of the data files and write buffers, or 0 if the engine is closed."""
        with suppress(DbClosedError):
            names = ("rocksdb.total-sst-files-size", "rocksdb.cur-size-all-mem-tables")
            sizes: list[int] = [self._db.property_int_value(name) or 0 for name in names]
            return sum(sizes) + blob_bytes(self._db)
        return 0

    def backlog_bytes(self) -> int:
        """Return the temporary space that an overdue compaction needs, or 0 if there is none."""
        with suppress(DbClosedError):
            return backlog_bytes(self._db, self._file_bytes)
        return 0

    def is_compacting(self) -> bool:
        """Return whether a compaction is running."""
        with suppress(DbClosedError):
            return is_compacting(self._db)
        return False

    def memory(self) -> dict[str, int]:
        """Return the memory use in bytes by kind, or an empty dict if the engine is closed."""
        with suppress(DbClosedError):
            found = {kind: self._db.property_int_value(name) or 0 for kind, name in _MEMORY.items()}
            return found | {"recent_keys": self.row_cache.size}
        return {}

    def snapshot(self) -> RocksSnapshot:
        """Open a consistent view of the current state."""
        try:
            snapshot = RocksSnapshot(self, self._db)
        except Exception as error:
            raise self.failed(error, "the state engine could not be read") from error
        self.snapshots.add(snapshot)
        return snapshot

    def close(self) -> None:
        """Close the engine and its snapshots, and release the directory.

        ``rocksdict`` flushes the write buffers and waits for background work, so this may take a while.
        Nothing relies on that flush, so its errors are ignored. Any corruption is found by the next
        reader.
        """
        if self._closed:
            return
        with self._reclaiming, self._flushing:
            self._closed = True
            self._lost_files.close()
        for snapshot in list(self.snapshots):
            snapshot.close()
        self.row_cache.close()
        database = self._db
        self._db = self._bursts.database = self._headroom.database = _CLOSED
        with suppress(Exception):
            database.close()
        # If the flush failed, the database is still open. Dropping the last reference closes it.
        del database
        if self._on_close is not None:
            self._on_close()


class _Closed:
    """Replaces the database after ``close``, and raises on any use."""

    def __getattr__(self, name: str) -> Any:
        raise DbClosedError("the engine is closed")


_CLOSED: Final = _Closed()
