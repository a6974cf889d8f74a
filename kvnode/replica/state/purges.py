"""Removes purged values from this node's files (RC-84).

``PurgeHistory`` erases values from the store, but the entries that wrote them are still in the log,
which is also sent to nodes that join. After it has applied a purge, every node therefore:

1. compacts the affected ranges of the storage engine;
2. starts a new log segment, because only whole segments can be deleted;
3. compacts the log up to that segment (``housekeeping``).

The purge's own entry stays in the log until the last step, so a restarted node finds it and starts over.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvnode.errors import KvnodeError, MustStop
from kvnode.raft.types import EntryKind, Index, Term
from kvnode.replica.codec import decode_purge
from kvnode.replica.node import NodeContext
from kvnode.store.encoding.records import CHANGES, KV, REVISIONS, key_range

PAUSE_S: Final = 5.0
"""The minimum time between two rounds, so that a series of purges shares their cost."""
FOLLOWER_WAIT_S: Final = 5.0
"""How long a leader waits for followers to receive the entries, which saves them a snapshot."""
_SLICE_BYTES: Final = 1 << 20


class _Purges(NamedTuple):
    """One or more applied purges."""

    first: int
    """The log index of the oldest one."""
    prefix: bytes
    """The common prefix of their keys."""


class _Boundary(NamedTuple):
    """The log's last index when a new segment was started."""

    last: Index
    term: Term
    time: float


class PurgeCleaner:
    """Finds applied purges in the log, and decides how far the log is compacted because of them."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._scanned = 0
        self._waiting: _Purges | None = None
        self._active: _Purges | None = None
        self._is_compacting_store = False
        self._boundary: _Boundary | None = None
        self._not_before = float("-inf")

    @property
    def retained_from(self) -> int | None:
        """The index of the oldest unfinished purge, which ordinary compaction should keep."""
        purges = self._active or self._waiting
        return None if purges is None else purges.first

    def advance(self, now: float) -> Index | None:
        """Take the next step, and return the index up to which the log must now be compacted, if any."""
        node, raft = self._node, self._node.raft
        self._scan()
        if self._boundary is not None and raft.log.base.index >= self._boundary.last:
            node.trace("purge_compacted", {"index": self._boundary.last})
            self._active = self._boundary = None
            self._not_before = now + PAUSE_S
        if self._active is None:
            if self._waiting is not None and now >= self._not_before:
                self._active, self._waiting = self._waiting, None
                self._compact_store(self._active.prefix)
        elif self._boundary is None or self._boundary.term != raft.term:
            self._start_segment()  # again in a new term, whose leader may have truncated the log
        elif self._is_replicated(self._boundary, now):
            # Purges after ``_active`` may be dropped too. They remain in ``_waiting`` for step 1.
            return self._boundary.last
        return None

    def _scan(self) -> None:
        log, applied = self._node.raft.log, self._node.store.applied_index
        self._scanned = max(self._scanned, log.base.index)
        while self._scanned < applied:
            entries = log.slice(Index(self._scanned + 1), Index(applied + 1), _SLICE_BYTES)
            self._scanned = entries[-1].index
            command = EntryKind.COMMAND
            for index, _, kind, data in entries:
                if kind == command and (purge := decode_purge(data)) is not None:
                    first, prefix = self._waiting or (index, purge.key)
                    while not purge.key.startswith(prefix):
                        prefix = prefix[:-1]
                    self._waiting = _Purges(first, prefix)

    def _compact_store(self, prefix: bytes) -> None:
        node, engine = self._node, self._node.store.engine
        if node.free_bytes <= node.volume.thresholds.reserve + engine.size_bytes():
            node.trace("purge_incomplete", {"reason": "no space to rewrite the store's files"})
            self._start_segment()
            return

        def compact() -> None:
            for table, start in ((KV, prefix), (CHANGES, b""), (REVISIONS, b"")):
                engine.compact(*key_range(table, start))

        def done(_value: None, error: KvnodeError | None) -> None:
            self._is_compacting_store = False
            if isinstance(error, MustStop):
                node.fail(error)
            self._start_segment()

        self._is_compacting_store = True
        node.worker.submit(compact, done)

    def _start_segment(self) -> None:
        node, raft = self._node, self._node.raft
        if node.stopped or node.is_volume_full or self._is_compacting_store:
            return
        # Once an entry of this term is applied, the log on disk has no tail that awaits truncation.
        if raft.log.term_at(Index(node.store.applied_index)) == raft.term:
            self._boundary = _Boundary(raft.log.last_index, raft.term, node.scheduler.time())
            node.journal.roll(node.journal_done)

    def _is_replicated(self, boundary: _Boundary, now: float) -> bool:
        node, raft = self._node, self._node.raft
        if node.store.applied_index < boundary.last:
            return False
        if not node.is_leader or now - boundary.time >= FOLLOWER_WAIT_S:
            return True
        return all(raft.match_index(member) >= boundary.last for member in raft.reachable())
