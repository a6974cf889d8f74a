"""The state engine on disk: RocksDB through ``rocksdict`` in raw mode.

Writes go to RocksDB's own write-ahead log without a sync: a crash of the process loses nothing, a crash
of the machine a suffix of the batches, which the Raft log replays (RC-10). RocksDB's checksums are on
and checked on every block read. Every ``rocksdict`` exception is translated here and nowhere else.

A live iterator keeps RocksDB, and with it the directory's lock, open even after ``close``; so iterators
live inside generators that end with the call that needed them, and ``close`` releases the snapshots
that are still open.

What ``rocksdict`` 0.3.29 does not do, found by the contract test and worked around here: iterators of its
``Snapshot`` see later writes, so ours scans with a plain iterator, which does keep its moment;
``set_iterate_lower_bound`` sets the upper bound; ``Rdict.items`` takes an unreadable block for the end
of the data. Measurements: ``kvnode/store/DESIGN.md``.

What RocksDB does not notice: a manifest that lost its end. It takes that for an older state, opens the
tables that this one names, and replays the newest write-ahead log on top, whatever was flushed in
between. The result has the newest applied index and a hole in its middle. So each engine leaves
*milestones* among its rows, see ``Milestones``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from pathlib import Path
from time import perf_counter
from typing import Any, Final

from rocksdict import (
    BlockBasedOptions,
    Cache,
    DbClosedError,
    DBCompressionType,
    DBRecoveryMode,
    IngestExternalFileOptions,
    Options,
    ReadOptions,
    WriteBatch,
)

from kvnode.config import Config
from kvnode.disk.rocks.batches import PART_ROWS, WRITE_OVERHEAD, add_rows
from kvnode.disk.rocks.deleted_ranges import Gaps
from kvnode.disk.rocks.file_check import check_records
from kvnode.disk.rocks.lock import open_anywhere
from kvnode.disk.rocks.memory import spare_bytes
from kvnode.disk.rocks.milestones import OWN, Milestones
from kvnode.disk.rocks.priority import give_way, lower_compaction
from kvnode.disk.rocks.row_cache import RecentRows
from kvnode.disk.rocks.table import Table
from kvnode.errors import (
    CorruptLog,
    DirectoryInUse,
    DiskFailed,
    DiskFull,
    InvariantBroken,
    MustStop,
)
from kvnode.scheduling.steps import Steps
from kvnode.store.engine import Prepared, Rows, Write

_MEMORY: Final = {
    "write_buffers": "rocksdb.size-all-mem-tables",
    "block_cache": "rocksdb.block-cache-usage",
    "tables": "rocksdb.estimate-table-readers-mem",
}
"""What takes memory, and the property that says how much."""

RECLAIM_BYTES_MAX: Final = 128 * 1024 * 1024
"""Tables beyond this are left to ordinary compaction."""
RECLAIM_SPARE_BYTES: Final = 1024 * 1024
WRITE_BUFFER_BYTES_MIN: Final = 64 * 1024
"""RocksDB raises anything lower to this."""

_KEY: Final = itemgetter(0)

TABLE_BYTES: Final = 4 * 1024 * 1024
"""A batch of so many bytes becomes a table: it would hold the interpreter for some 50 ms."""
TABLE_BLOCK_BYTES: Final = 16 * 1024
"""Its end, with the index of blocks, is written in one step that holds the interpreter: 4 ms for two million
rows. So until it is compacted its blocks are larger, and it has no bloom filter, which would take 0.6 s."""
TABLE_NAME: Final = "batch"
"""Files of tables that are being written begin like this; RocksDB does not look at them."""


def _options(config: Config, *, create: bool) -> Options:
    buffer = max(config.write_buffer_bytes, WRITE_BUFFER_BYTES_MIN)
    options = Options(raw_mode=True)
    options.create_if_missing(create)
    options.set_error_if_exists(create)
    options.set_paranoid_checks(True)
    options.set_write_buffer_size(buffer)
    options.set_max_write_buffer_number(3)
    options.set_max_total_wal_size(2 * buffer)
    # The first corrupt record ends the replay: what follows it would have a gap before it. That the
    # state is then older than the Raft log's base is for the replica to see (RC-10).
    options.set_wal_recovery_mode(DBRecoveryMode.point_in_time())
    options.set_target_file_size_base(max(buffer, 256 * 1024))
    options.set_max_bytes_for_level_base(4 * max(buffer, 256 * 1024))
    # A stalled write would stall the event loop, holding the interpreter: stall late.
    options.set_level_zero_file_num_compaction_trigger(4)
    options.set_level_zero_slowdown_writes_trigger(64)
    options.set_level_zero_stop_writes_trigger(128)
    options.set_max_background_jobs(2)
    # Else whoever drops the last view of old tables removes their files: the event loop waited up to 0.2 s.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_bytes_per_sync(1024 * 1024)
    options.set_compression_type(DBCompressionType.lz4())
    # RocksDB's own log files and preallocations would fill a tiny volume.
    options.set_manifest_preallocation_size(min(buffer // 4, 4 * 1024 * 1024))
    options.set_max_log_file_size(min(max(buffer // 4, 32 * 1024), 1024 * 1024))
    options.set_keep_log_file_num(2)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    table = BlockBasedOptions()
    table.set_block_cache(Cache(config.block_cache_bytes))
    # Most gets of a growing store are for keys that are not there yet.
    table.set_bloom_filter(10, False)
    options.set_block_based_table_factory(table)
    return options


def _translate(error: Exception, what: str) -> MustStop:
    """Translate an error of RocksDB, which can only be recognized by its text."""
    text = str(error)
    if "lock hold by" in text or "While lock file" in text:
        return DirectoryInUse(f"{what}: {text}")
    if "No space left on device" in text or "quota exceeded" in text:
        return DiskFull(f"{what}: {text}")
    if text.startswith(("Corruption", "Invalid argument", "NotFound", "Not implemented")):
        return CorruptLog(f"{what}: {text}")
    if "No such file or directory" in text:  # one of the engine's own: it was there (RC-73)
        return CorruptLog(f"{what}: {text}")
    if isinstance(error, (DbClosedError, RuntimeError, TypeError, KeyError)):
        return InvariantBroken(f"{what}: {text}")
    return DiskFailed(f"{what}: {text}")


def _refused(error: Exception, path: Path) -> MustStop:
    return _translate(error, f"the state engine in {path} could not be opened")


OnCorrupt = Callable[[CorruptLog], None]


def nobody(_error: CorruptLog) -> None:
    """The exception is enough."""


def _rows(
    iterator: Any,
    start: bytes,
    stop: bytes,
    failed: Callable[[Exception, str], MustStop],
    *,
    reverse: bool,
) -> Rows:
    """Walk a positioned iterator to the end of the range; drop it however the walk ends."""
    try:
        valid, key, value = iterator.valid, iterator.key, iterator.value
        step = iterator.prev if reverse else iterator.next
        while valid():
            raw: bytes = key()
            if (raw < start) if reverse else (raw >= stop):
                return
            yield raw, value()
            step()
        # An unreadable block only ends the walk: without this look it would pass for the end of
        # the data (RC-71). That is also why ``Rdict.items``, which does not look, is not used.
        iterator.status()
    except Exception as error:
        raise failed(error, "the state engine could not be scanned") from error


def _seek(iterator: Any, start: bytes, stop: bytes, *, reverse: bool) -> None:
    if reverse:
        iterator.seek_for_prev(stop)
        if iterator.valid() and iterator.key() == stop:
            iterator.prev()
    elif start:
        iterator.seek(start)
    else:
        iterator.seek_to_first()


def _empty() -> Rows:
    yield from ()


def _open(held: Any) -> Any:
    if held is None:
        raise InvariantBroken("a closed snapshot was read")
    return held


class RocksSnapshot:
    """A consistent view of one moment; may be read in another thread.

    Scans use one RocksDB iterator, so one at a time: opening another moves the first one. That iterator has
    no upper bound: each step goes on to the next row that is alive, over any number of deleted ones, 0.3 µs
    each. So the engine itself is scanned for as long as nothing was written to it; most views end before.
    """

    __slots__ = ("_engine", "_iterator", "_rows", "_writes")

    def __init__(self, engine: RocksEngine, database: Any) -> None:
        """Keep the present moment of an engine, whose RocksDB is ``database``."""
        self._engine = engine
        self._iterator: Any = database.iter()
        self._rows: Any = database.snapshot()
        self._writes = engine.writes

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None, see ``EngineSnapshot``."""
        rows = _open(self._rows)
        try:
            value: bytes = rows[key]
        except Exception as error:
            if str(error) == "key not found":
                return None
            raise self._engine.failed(error, "the state engine could not be read") from error
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield ``[start, stop)``, see ``EngineSnapshot``."""
        engine, iterator = self._engine, _open(self._iterator)
        if engine.writes == self._writes:
            rows = engine.scan(start, stop, reverse=reverse)
            if engine.writes == self._writes:  # this may be another thread than the one that writes
                return rows
        return engine.walk(iterator, start, OWN if stop is None else stop, reverse=reverse)

    def close(self) -> None:
        """Release the view."""
        if self._iterator is not None:
            self._iterator = self._rows = None
            self._engine.snapshots.discard(self)


class RocksEngine:
    """An ordered map in a directory, see ``Engine``.

    Attributes:
        path: The directory.
        snapshots: Those that are open.
        writes: How many have begun.
    """

    __slots__ = (
        "_closed",
        "_db",
        "_gaps",
        "_milestones",
        "_on_close",
        "_on_corrupt",
        "_recent",
        "_tables",
        "path",
        "snapshots",
        "writes",
    )

    def __init__(
        self,
        path: Path,
        config: Config,
        *,
        create: bool,
        on_close: Callable[[], None] | None = None,
        on_corrupt: OnCorrupt = nobody,
    ) -> None:
        """Open a directory, or make it: with ``create`` it must not hold an engine yet, without it
        must. ``on_close`` is called once, after the engine was closed. ``on_corrupt`` hears of each
        damage that an open engine meets, in whatever thread, before the exception is raised.

        Raises:
            CorruptLog: Nothing readable is there, or some of what was written is missing.
            DirectoryInUse: Another engine has it open.
            DiskFailed: The operating system refused; ``DiskFull`` when there is no space.
        """
        self.path = path
        self._on_close = on_close
        self._on_corrupt = on_corrupt
        self._closed = False
        self._tables = 0
        self.writes = 0
        self.snapshots: set[RocksSnapshot] = set()
        self._gaps = Gaps()
        self._recent = RecentRows(spare_bytes(config.recent_keys_bytes))
        try:
            if not create:
                check_records(path)
                for left in path.glob(f"{TABLE_NAME}*"):
                    left.unlink()
            self._db: Any = open_anywhere(path, partial(_options, config, create=create))
        except CorruptLog:
            raise
        except Exception as error:
            raise _refused(error, path) from error
        try:
            newest = Milestones.read(self._db, path)
        except Exception as error:
            self.close()  # whoever sets the damaged files aside begins again in the same place
            if isinstance(error, CorruptLog):
                raise
            raise _refused(error, path) from error
        lower_compaction()
        self._milestones = Milestones(
            max(config.write_buffer_bytes, WRITE_BUFFER_BYTES_MIN), newest
        )

    def failed(self, error: Exception, what: str) -> MustStop:
        """Translate an error; damage is told to whoever must stop the node, whoever ran into it."""
        stop = _translate(error, f"{what} (in {self.path})")
        if isinstance(stop, CorruptLog):
            self._on_corrupt(stop)
        return stop

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None."""
        recent = self._recent.get(key)
        if recent is not None:
            return recent
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise self.failed(error, "the state engine could not be read") from error
        self._recent.add(key, value)
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        """Yield ``[start, stop)``, see ``Engine``."""
        if stop is None:
            stop = OWN
        batches = self._gaps.batches
        if not reverse:
            start = self._gaps.skip(start)
        if start >= stop:
            return _empty()
        try:
            options = ReadOptions()
            # Else the step behind the last row would walk over deleted rows to the next live one.
            options.set_iterate_upper_bound(stop)
            iterator = self._db.iter(options)
            began = perf_counter()
            _seek(iterator, start, stop, reverse=reverse)
            if not reverse:
                took_s = perf_counter() - began
                iterator.status()  # an unreadable block is no gap
                self._gaps.found(
                    start, iterator.key() if iterator.valid() else stop, took_s, batches
                )
        except Exception as error:
            raise self.failed(error, "the state engine could not be scanned") from error
        return _rows(iterator, start, stop, self.failed, reverse=reverse)

    def walk(self, iterator: Any, start: bytes, stop: bytes, *, reverse: bool) -> Rows:
        """Yield ``[start, stop)`` as an iterator sees it."""
        try:
            _seek(iterator, start, stop, reverse=reverse)
        except Exception as error:
            raise self.failed(error, "the state engine could not be scanned") from error
        return _rows(iterator, start, stop, self.failed, reverse=reverse)

    def write(self, batch: Sequence[Write]) -> None:
        """Apply a batch; not synced."""
        try:
            writes = WriteBatch(raw_mode=True)
            # In order RocksDB finds their places sooner; of equal keys the later one stays behind.
            self._commit(writes, add_rows(writes, sorted(batch, key=_KEY)))
            self._follow(batch)
        except Exception as error:
            raise self.failed(error, "the state engine could not be written") from error

    def _commit(self, writes: Any, size: int) -> None:
        self._milestones.mark(writes, size)
        self.writes += 1
        self._db.write(writes)

    def _follow(self, batch: Collection[Write]) -> None:
        self._gaps.update(batch)
        self._recent.update(batch)

    def note_empty(self, start: bytes, stop: bytes) -> None:
        """Lay one mark over the deleted rows of a range: else each scan there walks over all of them until
        they are compacted, which a quiet engine never does.
        """
        try:
            writes = WriteBatch(raw_mode=True)
            writes.delete_range(start, stop)
            self._commit(writes, len(start) + len(stop) + WRITE_OVERHEAD)
        except Exception as error:
            raise self.failed(error, "the state engine could not be written") from error

    def writing(self, batch: Collection[Write], prepared: Prepared | None = None) -> Steps[None]:
        """Apply a large batch. RocksDB takes a batch in one go, about 1 µs a row, and the interpreter is
        held meanwhile; so a very large one becomes a table, which RocksDB takes at once.
        """
        try:
            if isinstance(prepared, Table):
                yield from self._write_table(batch, prepared)
                return
            writes = WriteBatch(raw_mode=True)
            size = 0
            rows = iter(batch if len(batch) * WRITE_OVERHEAD < TABLE_BYTES else ())
            while size < TABLE_BYTES and (part := list(islice(rows, PART_ROWS))):
                size += add_rows(writes, part)
                yield
            if 0 < size < TABLE_BYTES:
                self._commit(writes, size)
                self._follow(batch)
            else:
                del writes
                yield from self._write_table(batch)
        except MustStop:
            raise
        except Exception as error:
            raise self.failed(error, "the state engine could not be written") from error

    def preparing(self, batch: Iterable[Write]) -> Steps[Table]:
        """Write a table that ``writing`` takes in."""
        table = self._new_table()
        try:
            yield from table.add(batch)
            yield partial(self._complete, table)
        except BaseException as error:
            table.close()
            if isinstance(error, MustStop) or not isinstance(error, Exception):
                raise
            raise self.failed(error, "the state engine could not be written") from error
        return table

    def _write_table(self, batch: Collection[Write], *below: Table) -> Steps[None]:
        """Write a table beside the others, and add it to them in one step, with those that are to be
        ``below`` it.

        What was written before is flushed into tables first, so a crash still loses no batch alone.
        """
        with closing(self._new_table()) as table:
            yield from table.add(batch)
            self._milestones.mark_table(table.rows)
            yield partial(self._complete, table)
            options = IngestExternalFileOptions()
            options.set_move_files(True)
            self.writes += 1
            self._db.ingest_external_file([str(each.path) for each in (*below, table)], options)
            self._gaps.forget()
            self._recent.forget()
            self._milestones.took_table()

    def _new_table(self) -> Table:
        self._tables += 1
        options = _options(Config(block_cache_bytes=0), create=False)
        form = BlockBasedOptions()
        form.set_block_size(TABLE_BLOCK_BYTES)
        options.set_block_based_table_factory(form)
        return Table(self.path / f"{TABLE_NAME}-{self._tables}", options)

    def _complete(self, table: Table) -> None:
        """Flush everything that was written before, and complete a table. Any thread may do it."""
        try:
            table.complete(self._db.flush)
        except Exception as error:
            raise self.failed(error, "the state engine could not be written") from error

    def flush(self) -> None:
        """Sync RocksDB's write-ahead log, and with it everything written so far.

        This is one ``fdatasync`` of each log file not synced yet, and an ``fsync`` of the directory
        for new ones (seen with strace); the interpreter is free meanwhile. Flushing the write buffers
        into tables instead would be as durable and a hundred times as slow.
        """
        try:
            self._db.flush_wal(True)
            failed = self._db.property_int_value("rocksdb.background-errors")
        except Exception as error:
            raise self.failed(error, "the state engine could not be synced") from error
        if failed:
            raise DiskFailed(f"the state engine counts {failed} failed background writes")

    def reclaim(self, free: int) -> None:
        """Give the space of deleted rows back, from any thread, where that cannot fill the volume.

        The tables are rewritten beside the old ones, so all that is alive must fit into ``free`` bytes with
        room to spare. What is alive is counted by looking at it, which bounds this to small volumes; on a
        large one the part that a reserve is for is small, and compaction comes to it by itself.

        Raises:
            MustStop: The disk failed, or damage was met.
        """
        try:
            if (
                self._db.property_int_value("rocksdb.total-sst-files-size") or 0
            ) > RECLAIM_BYTES_MAX:
                return
            alive = 0
            with closing(self.scan(b"", None)) as rows:
                for key, row in rows:
                    alive += len(key) + len(row)
                    give_way()
            if alive + alive // 4 + RECLAIM_SPARE_BYTES > free:
                return
            self._db.flush()
            self._db.compact_range(None, None)
        except DbClosedError:
            return  # a restore has just put another engine in this one's place
        except MustStop:
            raise
        except Exception as error:
            raise self.failed(error, "the state engine could not be compacted") from error

    def memory(self) -> dict[str, int]:
        """Return the bytes that each kind of RocksDB's memory takes; nothing once it is closed."""
        with suppress(DbClosedError):
            found = {kind: self._db.property_int_value(name) or 0 for kind, name in _MEMORY.items()}
            return found | {"recent_keys": self._recent.size}
        return {}

    def snapshot(self) -> RocksSnapshot:
        """Open a consistent view of this moment."""
        try:
            snapshot = RocksSnapshot(self, self._db)
        except Exception as error:
            raise self.failed(error, "the state engine could not be read") from error
        self.snapshots.add(snapshot)
        return snapshot

    def close(self) -> None:
        """Close the engine and its snapshots, and release the directory.

        ``rocksdict`` flushes the write buffers into tables on the way and waits for background work, so
        this may take a while. Nobody may rely on that flush, so its failure is no failure of ours:
        what is damaged is found by whoever reads it.
        """
        if self._closed:
            return
        self._closed = True
        for snapshot in list(self.snapshots):
            snapshot.close()
        self._recent.close()
        database, self._db = self._db, _CLOSED
        with suppress(Exception):
            database.close()
        # When its flush failed it is still open: dropping the last reference closes it.
        del database
        if self._on_close is not None:
            self._on_close()


class _Closed:
    """Stands where the database was."""

    def __getattr__(self, name: str) -> Any:
        raise DbClosedError("the engine is closed")


_CLOSED: Final = _Closed()
