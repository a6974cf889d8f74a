"""Makes writes wait for a sweep before they use the space that compactions need (RC-70).

Short entries can rewrite keys faster than RocksDB compacts, and its compaction of level 0 cannot be split.
Once that compaction no longer fits, nothing can free any space.

Invariant: a write begins only if that compaction would fit afterwards. The exception is a volume on which a
sweep no longer fits, because another program has the space. Batches continue there, as they may be deletes.

A long read that retains files prevents sweeps, but its space will be free again. Writes wait for such a read
only if the compaction would not fit even then, and ``replica.long_reads`` makes it release the files.
"""

import shutil
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep
from typing import Any, Final

from kvnode.server.replication.disk.rocks.errors import background_failures
from kvnode.server.replication.disk.rocks.reclaim import (
    is_compacting,
    level_0_input_bytes,
    live_files,
    retained_bytes,
)

SWEEP_BUFFERS: Final = 11
"""With less free space than this many write buffers, later batches wait for a whole sweep. A node rejects the
writes that add data well before that.
"""
_MARGIN_BUFFERS: Final = 8
"""The write buffers that the compaction of level 0 must leave free. They cover three unflushed buffers, and
the writes until the next check. Those count twice, because they also enlarge the compaction.
"""
_MERGE_SWEEP_BUFFERS: Final = 32
"""With less free space than this many write buffers, a merge frees the rows that each step has replaced."""
_WAIT_S: Final = 0.05
_RELEASE_S: Final = 0.25
"""The space of released files can take this long to show as free."""


class Headroom:
    """Tracks whether one engine must sweep before its next write.

    Attributes:
        database: The engine's RocksDB handle, once that is open.
    """

    def __init__(
        self,
        path: Path,
        buffer_bytes: int,
        reclaim: Callable[[bytes, int], bytes | None],
        readers_retain_files: Callable[[], bool],
    ) -> None:
        """``reclaim`` is ``RocksEngine.reclaim``, which does nothing while ``readers_retain_files``."""
        self.database: Any = None
        self._is_merge_refused = False
        self._waits_for_reader = False
        self._path = path
        self._buffer_bytes = buffer_bytes
        self._reclaim = reclaim
        self._readers_retain_files = readers_retain_files
        self._position: bytes | None = None
        """The position of the running sweep, if any."""
        self._is_for_level_0 = False
        """Whether that sweep ends as soon as the compaction of level 0 fits again."""
        self._failures_before = 0
        self._released_at = 0.0
        """The latest time at which a compaction or a long read may have released files."""

    @property
    def must_sweep(self) -> bool:
        """Whether ``continue_sweep`` must be called before the next write."""
        return self._position is not None

    @property
    def lacks_space(self) -> bool:
        """Whether writes wait for space that the engine cannot free by itself."""
        return self._is_merge_refused or self._waits_for_reader

    def check(self) -> None:
        """Begin a sweep if space is short. Call this after every half write buffer."""
        free = self._free()
        if free < SWEEP_BUFFERS * self._buffer_bytes:
            self._begin_sweep()
        elif not self.must_sweep and not self._level_0_fits(free):
            self._begin_sweep(is_for_level_0=True)

    def continue_sweep(self) -> None:
        """Run the next step, or wait briefly for its space. The sweep ends early if waiting is futile."""
        after = self._position
        assert after is not None, "no sweep is running"
        was_compacting = is_compacting(self.database)
        is_blocked = self._readers_retain_files()
        free = self._free()
        is_done = self._is_for_level_0 and self._level_0_fits(free)
        self._position = None if is_done else self._reclaim(after, free - self._buffer_bytes)
        if self._position != after:
            self._waits_for_reader = False
            self._released_at = monotonic()
            if self.must_sweep:  # the step has freed some space
                self._is_merge_refused = False
            return
        retained = retained_bytes(self.database)
        self._waits_for_reader = is_blocked and not self._level_0_fits(free + retained)
        has_failed = background_failures(self.database) != self._failures_before
        if self._waits_for_reader or (was_compacting and not has_failed):
            self._released_at = monotonic()
        if monotonic() < self._released_at + _RELEASE_S:
            sleep(_WAIT_S)
        else:
            self._position = None

    def admit_merge(self) -> bool:
        """Return whether a write buffer of patched rows may be rewritten. If not, wait briefly.

        Files that a long read retains will be freed. They count for only half of the margin, so that a
        snapshot stream reaches its own limit and ends before the volume is full.
        """
        free, retained = self._free(), retained_bytes(self.database)
        margin = _MARGIN_BUFFERS * self._buffer_bytes
        fits = free + min(retained, margin // 2) >= margin and self._level_0_fits(free + retained)
        self._is_merge_refused = not fits
        if not fits:
            sleep(_WAIT_S)  # for a long read that retains files, or for an operator
        return fits

    def check_merge(self, *, is_behind: bool) -> None:
        """Begin a sweep between two steps of a merge if space is short, or if compactions are overdue."""
        is_short = self._free() < _MERGE_SWEEP_BUFFERS * self._buffer_bytes
        if is_behind or is_short or self._is_merge_refused:
            self._begin_sweep()

    def _free(self) -> int:
        return shutil.disk_usage(self._path).free

    def _level_0_fits(self, free: int) -> bool:
        needed = level_0_input_bytes(self.database, live_files(self.database))
        return needed + _MARGIN_BUFFERS * self._buffer_bytes <= free

    def _begin_sweep(self, *, is_for_level_0: bool = False) -> None:
        self._is_for_level_0 = is_for_level_0
        self._failures_before = background_failures(self.database)
        self._position = b""
