"""Keeps slow readers from filling the volume (RC-70).

A backup, the initial state of a change feed and a snapshot for a peer last as long as their receivers take.
Meanwhile the engine cannot free the data that they see. All other reads proceed at the node's own pace.

1. If a second copy of the engine would not fit, a read is unpinned (``disk.long_read``). It then costs
   only the rows that are overwritten or deleted while it lasts.
2. If writes are about to be rejected nevertheless, a client's read is cancelled. ``snapshot_sender`` decides
   that for peers, because a voter's snapshot is more important than writes.
3. If the engine waits for space, every read is unpinned, because retained files prevent its sweep. A client's
   read that has too many keys for that is cancelled.

A read that retains little is left alone, so a node with a full volume can still be backed up.
"""

from functools import partial
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.store.engine import Engine, EngineSnapshot
from kvnode.server.replication.disk.long_read import FETCH_ROWS, LongRead
from kvnode.server.replication.replica.node import NodeContext

POLL_S: Final = 0.25
KEY_LISTS_BYTES_MAX: Final = 32 << 20
"""The memory for the keys of all unpinned reads: about 1.4 million UUIDs, or 10 million numbered names."""
_SHORT_POLLS: Final = 8
"""A shortage must last for this many polls, because a sweep or a shorter log may end it."""
_RELEASE_S: Final = 5.0
"""The time that the engine gets to free the rows of a read that has ended."""


class _Tracked(NamedTuple):
    """An open read, and the state of the store when it began."""

    read: LongRead
    name: str
    may_cancel: bool
    engine: Engine
    size_bytes: int
    keys: int


class LongReads:
    """Watches the cost of the open long reads. It polls only while there are any."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._reads: list[_Tracked] = []
        self._is_unpinning = False
        self._short_polls = 0
        self._borrows_until = float("-inf")

    @property
    def is_borrowing(self) -> bool:
        """Whether writes may continue inside the reserve, because cancelling a read would restore it."""
        return self._node.scheduler.time() < self._borrows_until

    def track(
        self,
        name: str,
        snapshot: EngineSnapshot,
        *,
        may_cancel: bool = True,
        fetch_rows: int = FETCH_ROWS,
    ) -> LongRead:
        """Wrap a new snapshot of the store's engine. ``name`` describes the read in messages."""
        store = self._node.store
        if not self._reads:
            self._short_polls = 0
            self._node.scheduler.call_later(POLL_S, self._poll)
        read = LongRead(snapshot, fetch_rows)
        size = store.engine.size_bytes()
        self._reads.append(_Tracked(read, name, may_cancel, store.engine, size, store.count()))
        return read

    def _poll(self) -> None:
        node = self._node
        # A replaced engine is closed together with its snapshots.
        engine = node.store.engine
        self._reads = [each for each in self._reads if each.read.is_open and each.engine is engine]
        if node.stopped or not self._reads:
            return
        node.scheduler.call_later(POLL_S, self._poll)
        limits = node.volume.thresholds
        is_low = node.volume.policy.is_low_for_reads(node.settled_bytes)
        self._short_polls = self._short_polls + 1 if is_low else 0
        for tracked in self._reads:
            retained = self._retained_bytes(tracked)
            is_costly = tracked.may_cancel and retained >= limits.long_read_growth
            if is_costly:
                self._borrows_until = node.scheduler.time() + _RELEASE_S
            has_files = retained >= limits.futile_sweep
            if (is_costly and self._must_cancel(tracked)) or (has_files and self._blocks(tracked)):
                self._cancel(tracked, retained)
            elif (has_files or engine.waits_for_space) and self._must_unpin(tracked):
                self._unpin(tracked.read)

    def _retained_bytes(self, tracked: _Tracked) -> int:
        """Estimate the space that a read retains. All growth counts, because it may come from overwriting."""
        deleted_keys = max(0, tracked.keys - self._node.store.count())
        deleted = tracked.size_bytes * deleted_keys // max(1, tracked.keys)
        return deleted + tracked.engine.size_bytes() - tracked.size_bytes

    def _must_unpin(self, tracked: _Tracked) -> bool:
        node = self._node
        has_space = node.volume.policy.may_pin(node.free_bytes, tracked.size_bytes)
        return tracked.read.can_unpin and not has_space and not self._is_unpinning

    def _blocks(self, tracked: _Tracked) -> bool:
        """Whether the engine would wait for the whole length of a client's read."""
        is_pinned_for_good = not (tracked.read.can_unpin or tracked.read.is_unpinned)
        return tracked.may_cancel and is_pinned_for_good and tracked.engine.waits_for_space

    def _must_cancel(self, tracked: _Tracked) -> bool:
        node = self._node
        can_unpin = tracked.read.can_unpin
        if node.volume.policy.must_cancel_read(node.settled_bytes, can_unpin=can_unpin):
            return True
        if can_unpin:  # that may free enough
            return False
        return node.space_state.is_short or self._short_polls >= _SHORT_POLLS

    def _unpin(self, read: LongRead) -> None:
        def done(_value: None, error: KvnodeError | None) -> None:
            self._is_unpinning = False
            if error is not None:  # the read has ended, or its reader will get the same error
                read.can_unpin = False
            elif read.can_unpin and not self._node.stopped:
                self._unpin(read)

        used = sum(each.read.memory_bytes for each in self._reads if each.read is not read)
        self._is_unpinning = True
        self._node.volume.sweeper.submit(partial(read.unpin, KEY_LISTS_BYTES_MAX - used), done)

    def _cancel(self, tracked: _Tracked, retained: int) -> None:
        node = self._node
        reason = (
            f"the {tracked.name} was cancelled so that writes can continue: it retained up to "
            f"{retained >> 10} KiB of old data, and only {node.free_bytes >> 10} KiB are free. Receive it "
            "faster, retry when there are fewer writes, or grow the volume"
        )
        tracked.read.cancel(reason)
        node.trace("read_cancelled", {"reason": reason})
