"""Fills an empty engine by writing its SST files directly.

The files do not overlap, so RocksDB puts them into its last level. Each row is written once, and no
write-ahead log or compaction needs space.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from rocksdict import SstFileWriter

from kvnode.server.core.store.engine import Row
from kvnode.server.replication.disk.rocks.batches import WRITE_OVERHEAD
from kvnode.server.replication.disk.rocks.errors import Failed, translating
from kvnode.server.replication.disk.rocks.milestones import Milestones
from kvnode.server.replication.disk.rocks.table import sync_path


class SstBulkWriter:
    """Implements ``kvnode.server.core.store.engine.BulkWriter``."""

    def __init__(
        self,
        path: Path,
        options: Any,
        file_bytes: int,
        milestones: Milestones,
        ingest: Callable[[list[Path]], None],
        failed: Failed,
    ) -> None:
        """Write files of about ``file_bytes`` to ``path``, from where ``ingest`` moves each one."""
        self._path = path
        self._options = options
        self._file_bytes = file_bytes
        self._milestones = milestones
        self._ingest = ingest
        self._failed = failed
        self._file: Any = None
        self._rows = 0

    def add(self, rows: Sequence[Row]) -> None:
        """Add rows that sort after all earlier ones."""
        with translating(self._failed, "written"):
            self._open()
            for key, value in rows:
                self._file[key] = value
            self._rows += len(rows)
            # The row count is limited too, because building the bloom filter holds the GIL.
            if max(self._file.file_size(), self._rows * WRITE_OVERHEAD) >= self._file_bytes:
                self._complete()

    def finish(self) -> None:
        """Ingest the last file. Its milestone reveals a manifest that has lost any of the files."""
        with translating(self._failed, "written"):
            self._open()
            self._milestones.mark_table(self._file)
            self._complete()
            self._milestones.table_ingested()

    def close(self) -> None:
        """Close an unfinished file, which is deleted with the engine."""
        self._file = None

    def _open(self) -> None:
        if self._file is None:
            self._file, self._rows = SstFileWriter(self._options), 0
            self._file.open(str(self._path))

    def _complete(self) -> None:
        sync_path(self._path)  # RocksDB syncs it too, but holds the GIL while it does
        self._file.finish()
        self._file = None
        self._ingest([self._path])
        self._path.unlink(missing_ok=True)
