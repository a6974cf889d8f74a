"""Tracks a node's pending purges until their values have left its files (RC-84).

``PurgeHistory`` erases values from the store, but they remain in the engine's files (``purged_rows``) and in
the log (``purged_entries``). The two are cleaned independently, because the engine may have to wait for space
or for a backup, while the log is sent to nodes that join.

A purge stays in the log only until ``disk.purge_record`` covers it. A restarted node finds one or the
other, and starts over. ``SweepFiles`` does the same for expired values, without a record or a warning: its
entry leaves the log only after the engine is clean, or on a busy or full node that will have another.
"""

from functools import reduce
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import DiskFull, KvnodeError, MustStop
from kvnode.server.core.raft.types import EntryKind, Index
from kvnode.server.core.store.commands.purge import SweepFiles
from kvnode.server.core.store.engine import Obstacle
from kvnode.server.replication.disk.purge_record import (
    RECORD_NAME,
    decode_purge_record,
    encode_purge_record,
)
from kvnode.server.replication.disk.small_file import SmallFile
from kvnode.server.replication.ports import Worker
from kvnode.server.replication.replica.codec import decode_purge
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.purged_entries import EntryEraser
from kvnode.server.replication.replica.state.purged_rows import RowEraser, covering

_SLICE_BYTES: Final = 1 << 20
_NO_SPACE: Final = "it waits for disk space, so delete keys or grow the volume"

_PURGE_PENDING: Final = declare(
    "purge_pending",
    Severity.WARNING,
    meaning="Purged values may still be in the node's files.",
    remedy="Treat the volume as sensitive until this warning ends.",
)


class PurgeCleaner:
    """Finds applied purges in the log, records them, and reports their progress.

    Attributes:
        rows: Cleans the engine's files.
        file: The record of the pending purges.
        retained_from: The index of the oldest purge that is not recorded yet, which compaction should keep.
    """

    def __init__(self, node: NodeContext, flusher: Worker) -> None:
        """Resume the recorded purges. ``flusher`` writes the record."""
        self._node = node
        self._flusher = flusher
        self.rows = RowEraser(node)
        self._entries = EntryEraser(node)
        self._scanned = 0
        self._newest = 0
        """The index of the latest purge that was found."""
        self._prefix: bytes | None = None
        """The common prefix of the pending purges, or None if there are none."""
        self.retained_from: int | None = None
        self._is_recording = False
        self._has_warned = self._is_sweeping = False
        self._sweep: SweepFiles | None = None
        """It waits for the pending purges, whose end a series of sweeps would postpone."""
        self.file = SmallFile(node.volume.path, RECORD_NAME, node.volume.files)
        if (recorded := self.file.read()) is not None:
            self._add(decode_purge_record(recorded))
        node.conditions.watch(_PURGE_PENDING, self.warning)

    def warning(self) -> str:
        """Return a message for the operator while a purge is pending; otherwise an empty string."""
        if self._node.life.may_apply:
            self._scan()
        if self._prefix is None:
            return ""
        state = "it is in progress"
        if self._lacks_space():
            state = _NO_SPACE
        elif self.rows.obstacle is Obstacle.READER:
            state = "it waits for a backup or another long read to end"
        return f"a purge is pending, and its values may still be on this node's disk: {state}"

    def advance(self, now: float) -> int:
        """Take the next steps, and return the index up to which the log must now be compacted, or 0."""
        self._scan()
        if self._is_sweeping and (self.rows.is_done or self.rows.obstacle is Obstacle.SPACE):
            self._is_sweeping = False
            self._entries.add()
        if self._prefix is not None:
            self._advance_purge(self._prefix)
        elif self._sweep is not None:
            self.rows.sweep(self._sweep.age_s)
            self._sweep, self._is_sweeping = None, True
        self.rows.advance(now)
        return self._entries.advance(now)

    def _advance_purge(self, prefix: bytes) -> None:
        if self.rows.is_done and self._entries.is_done and not self._is_recording:
            self._finish()
            return
        if self.retained_from is not None and not self._is_recording:
            self._record(prefix)
        if self._lacks_space() and not self._has_warned:
            self._has_warned = True
            self._node.trace("purge_incomplete", {"reason": _NO_SPACE})

    def _lacks_space(self) -> bool:
        return self._node.is_volume_full or self.rows.obstacle is Obstacle.SPACE

    def _scan(self) -> None:
        log, applied = self._node.raft.log, self._node.store.applied_index
        self._scanned = max(self._scanned, log.base.index)
        while self._scanned < applied:
            entries = log.slice(Index(self._scanned + 1), Index(applied + 1), _SLICE_BYTES)
            self._scanned = entries[-1].index
            command = EntryKind.COMMAND
            for index, _, kind, data in entries:
                purge = decode_purge(data) if kind == command else None
                if isinstance(purge, SweepFiles):
                    self._sweep = purge
                elif purge is not None:
                    self.retained_from = self.retained_from or index
                    self._newest = index
                    self._add(reduce(covering, purge.moved_keys(), purge.key))

    def _add(self, prefix: bytes) -> None:
        self._prefix = covering(self._prefix, prefix)
        self.rows.add(prefix)
        self._entries.add()

    def _record(self, prefix: bytes) -> None:
        covered = self._scanned

        def recorded(_value: None, error: KvnodeError | None) -> None:
            self._is_recording = False
            if error is None:
                self.retained_from = covered + 1 if self._newest > covered else None
            self._stop_if_fatal(None, error)

        self._is_recording = True
        self._flusher.submit(lambda: self.file.write(encode_purge_record(prefix)), recorded)

    def _finish(self) -> None:
        self._prefix = None
        self.retained_from = None
        self._has_warned = False
        # If a crash brings the record back, the work is only repeated.
        self._flusher.submit(lambda: self.file.remove(is_durable=False), self._stop_if_fatal)
        self._node.trace("purge_compacted", {"index": self._entries.erased_index})

    def _stop_if_fatal(self, _value: None, error: KvnodeError | None) -> None:
        if isinstance(error, MustStop) and not isinstance(error, DiskFull):
            self._node.fail(error)
