"""RocksDB's options, which scale with the write buffer so that an engine fits on a small volume."""

from typing import Final

from rocksdict import BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options

from kvnode.server.config import Config
from kvnode.server.replication.disk.rocks.bursts import BLOB_BYTES_MIN
from kvnode.server.replication.disk.rocks.reclaim import COMPACTION_FILES

WRITE_BUFFER_BYTES_MIN: Final = 64 * 1024
"""RocksDB raises any smaller write buffer size to this."""
MANIFEST_BYTES_MAX: Final = 1
"""Every flush and compaction writes a new manifest, about 100 bytes per table, instead of appending. RocksDB
would keep appending to a deleted manifest, and delete the files that its lost records replace.
"""
TABLE_BLOCK_BYTES: Final = 16 * 1024
"""The block size of the SST files of large batches. Their block index is written in one step that holds
the GIL, for 4 ms with two million rows. So until they are compacted, they have larger blocks and no bloom
filter, which would take 0.6 s.
"""


def buffer_bytes(config: Config) -> int:
    """Return the size of one write buffer."""
    return max(config.write_buffer_bytes, WRITE_BUFFER_BYTES_MIN)


def file_bytes(config: Config) -> int:
    """Return the target size of an SST file."""
    return max(config.write_buffer_bytes, 256 * 1024)


def engine_options(config: Config, *, create: bool) -> Options:
    """Return the options for creating or opening an engine."""
    buffer = buffer_bytes(config)
    options = Options(raw_mode=True)
    options.create_if_missing(create)
    options.set_error_if_exists(create)
    options.set_paranoid_checks(True)
    options.set_write_buffer_size(buffer)
    options.set_max_write_buffer_number(3)
    # A new key is looked up before it is written, and the filter saves searching the buffers for it.
    options.set_memtable_prefix_bloom_ratio(0.02)
    options.set_memtable_whole_key_filtering(True)
    options.set_max_total_wal_size(2 * buffer)
    # Stop the replay at the first corrupt record, because continuing would skip writes. The replica
    # checks whether the resulting state is older than the Raft log's base (RC-10).
    options.set_wal_recovery_mode(DBRecoveryMode.point_in_time())
    options.set_target_file_size_base(file_bytes(config))
    options.set_max_bytes_for_level_base(4 * file_bytes(config))
    # The default of 25 files would not fit into the volume's reserve.
    options.set_max_compaction_bytes(COMPACTION_FILES * file_bytes(config))
    # A RocksDB write stall would block the event loop while holding the GIL, so stall as late as
    # possible.
    options.set_level_zero_file_num_compaction_trigger(4)
    options.set_level_zero_slowdown_writes_trigger(64)
    options.set_level_zero_stop_writes_trigger(128)
    options.set_max_background_jobs(2)
    # Otherwise, closing the last view of old tables deletes their files, which blocked the loop for up
    # to 0.2 s.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_bytes_per_sync(1024 * 1024)
    options.set_compression_type(DBCompressionType.lz4())
    # Blob files are written only in bursts. At other times, RocksDB drains all of them.
    options.set_min_blob_size(BLOB_BYTES_MIN)
    # Compactions also move older values into them, which must not expand.
    options.set_blob_compression_type(DBCompressionType.lz4())
    options.set_enable_blob_gc(True)
    options.set_blob_gc_age_cutoff(1.0)
    options.set_blob_gc_force_threshold(0.0)
    # RocksDB's own log files and preallocations would fill a tiny volume.
    options.set_manifest_preallocation_size(0)
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX)
    options.set_max_log_file_size(min(max(buffer // 4, 32 * 1024), 1024 * 1024))
    options.set_keep_log_file_num(2)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    table = BlockBasedOptions()
    table.set_block_cache(Cache(config.block_cache_bytes))
    # In a growing store, most reads are for keys that do not exist yet.
    table.set_bloom_filter(10, False)
    options.set_block_based_table_factory(table)
    return options


def table_options() -> Options:
    """Return the options for the SST file of a large batch."""
    options, table = engine_options(Config(block_cache_bytes=0), create=False), BlockBasedOptions()
    table.set_block_size(TABLE_BLOCK_BYTES)
    options.set_block_based_table_factory(table)
    return options
