"""The write buffer in which a batch of entries is applied.

Writes accumulate in an overlay above the engine. Reads check the overlay first, so that later entries
see earlier ones. The batch also tracks the digest and the counters. Nothing is visible to readers until
the store commits everything in one engine batch (RC-6), so a failed batch leaves the store unchanged.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from heapq import merge
from itertools import chain, islice
from typing import Any, Final

from kvnode.common.scheduling.steps import Steps, finish
from kvnode.server.core.store.admin_log import AdminChange, Author, appended, is_change
from kvnode.server.core.store.changes import Change, KeyChange, TtlChange
from kvnode.server.core.store.encoding.history import (
    CHANGE_OVERHEAD,
    REVISION_HEAD,
    Stamp,
    change_bytes,
    decode_change,
    decode_inline,
    encode_change,
    encode_inline,
    encode_revision,
    encode_stamp_row,
    is_inline,
    parse_stamp,
    stamp_key,
)
from kvnode.server.core.store.encoding.records import (
    DELAY_ORDER,
    DELAYS,
    DIGEST_MASK,
    KV,
    MARK_BYTES,
    META_KEY,
    QUOTAS,
    SESSIONS,
    TOMBSTONES,
    TREE_TOMBSTONES,
    TTLS,
    Cause,
    KVPair,
    Meta,
    Session,
    decode_delay,
    decode_key,
    decode_session,
    decode_tombstone,
    encode_delay,
    encode_meta,
    encode_tombstone,
    find,
    named,
    order_key,
)
from kvnode.server.core.store.encoding.retention import common_prefix, unrecorded_rows
from kvnode.server.core.store.encoding.ttls import KeyTtl
from kvnode.server.core.store.engine import Rows, RowSource, Scratch, StagedBatch, Write
from kvnode.server.core.store.quotas import (
    Quota,
    QuotaPrefixes,
    Usage,
    decode_quota,
)
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.spill import Spill

_SUMS = ("count", "tree_tombstones", "sessions", "history_rows", "history_bytes")
_INDEXES = ("kv_index", "tombstones_index", "session_index")

_BLOCK: Final = 512
"""Raw keys per block of a ``_SortedKeys``. A block is split when it reaches twice this size."""

_ROWS_PER_STEP: Final = 64
"""Rows examined per step."""

_FORGOTTEN_PER_STEP: Final = 32
"""Changes trimmed per step."""

_ALIVE_MAX: Final = 256
"""A deleted range with more live rows than this is not reported to the engine as empty."""

_ROW_OVERHEAD: Final = 150
"""Bytes of memory per row of the overlay, in addition to its raw key and record."""
_BYTES_PER_ROW: Final = 2048
"""This many ``handled_bytes`` count as one row in ``is_full``."""

_from_bytes: Final = int.from_bytes
_REVISION_BYTES: Final[int] = REVISION_HEAD.size

_INLINE_CAUSES: Final = sum(
    1 << cause for cause in (Cause.PUT, Cause.ACQUIRE, Cause.RELEASE, Cause.ADD)
)
"""A bit set of the causes whose changes may be inline. They leave a record that leads to the change, and
they are never precomputed, which happens before the stamp is known.
"""
_INLINE_BYTES_MAX: Final = 2048
"""A change with a larger previous record is indexed, so that scans by index stay cheap."""
_INDEXED_EVERY: Final = 16
"""One in this many of the other changes is indexed too, which limits the length of a key's chain. The
checksum selects them. It covers the leader's time, so a client cannot avoid them.
"""


ApplyPrecomputed = Callable[..., Steps[Any]]
"""Applies a precomputed command, given a batch, the entry's index and the command. Returns the result,
or the number of deleted keys for ``KvDeleteTree``. Returns None without any effect if the
precomputation does not match. See ``PrecomputedEntry.apply_to``.
"""


class _SortedKeys:
    """A sorted list of raw keys, split into blocks so that insertion stays cheap at any size."""

    __slots__ = ("_blocks", "_bounds", "count")

    def __init__(self, keys: Iterable[bytes]) -> None:
        found = sorted(keys)
        self.count = len(found)
        self._blocks = [found[at : at + _BLOCK] for at in range(0, len(found) or 1, _BLOCK)]
        self._bounds = found[_BLOCK::_BLOCK]
        """The first key of each block except the first."""

    def add(self, raw: bytes) -> None:
        at = bisect_right(self._bounds, raw)
        block = self._blocks[at]
        insort(block, raw)
        self.count += 1
        if len(block) == 2 * _BLOCK:
            self._blocks[at : at + 1] = [block[:_BLOCK], block[_BLOCK:]]
            self._bounds.insert(at, block[_BLOCK])

    def between(self, start: bytes, stop: bytes) -> list[bytes]:
        found: list[bytes] = []
        for at in range(bisect_right(self._bounds, start), bisect_left(self._bounds, stop) + 1):
            block = self._blocks[at]
            found += block[bisect_left(block, start) : bisect_left(block, stop)]
        return found


class Batch:
    """The uncommitted writes of a batch of entries, or of a fork of such a batch. It is used only once."""

    __slots__ = (
        "_engine_scan",
        "_floor_before",
        "_history_before",
        "_history_bytes_max",
        "_indexed_before",
        "_measured_bytes",
        "_measured_rows",
        "_sorted",
        "acl_rows",
        "admin_changes",
        "changes",
        "changes_client_limits",
        "cleared",
        "count",
        "deleted",
        "digest",
        "emptied",
        "engine_get",
        "event_fired",
        "handled_bytes",
        "history_base",
        "history_bytes",
        "history_floor",
        "history_limit",
        "history_rows",
        "index_offset",
        "inlined",
        "instances",
        "is_pinned",
        "kv_index",
        "open_fork",
        "overlay",
        "precomputed",
        "quotas",
        "recorded_bytes",
        "recording",
        "session_index",
        "sessions",
        "spill",
        "staged_rows",
        "stamp",
        "tombstones_index",
        "touched_nodes",
        "tree_tombstones",
        "usage",
    )

    def __init__(self, below: RowSource, meta: Meta, quotas: QuotaPrefixes | None = None) -> None:
        """Start on the state that ``meta`` describes."""
        self.engine_get: Callable[[bytes], bytes | None] = below.get
        """The ``get`` method of the underlying source, for the hot path."""
        self._engine_scan: Callable[[bytes, bytes], Rows] = below.scan
        self.overlay: dict[bytes, bytes | None] = {}
        """Raw keys written by this batch; None is a deletion."""
        self._sorted: _SortedKeys | None = None
        """The overlay's keys in sorted order, as of the last scan."""
        (
            _,
            self.kv_index,
            self.tombstones_index,
            self.count,
            self.tree_tombstones,
            self.digest,
            self.session_index,
            self.sessions,
            self.recording,
            self.history_floor,
            self.history_rows,
            self.history_bytes,
            self.history_base,
            self.history_limit,
            self.index_offset,
        ) = meta
        self._history_bytes_max = 2 * self.history_limit
        self.changes: list[Change] = []
        self.admin_changes: list[AdminChange] = []
        """The current entry's administrative changes, which ``end_entry`` records."""
        self.acl_rows: list[tuple[str, str]] = []
        """The kinds and IDs of the ACL rows that this batch has written or removed."""
        self.emptied: tuple[tuple[bytes, bytes], ...] = ()
        """Large deleted ranges of raw keys. They contain only the rows that ``overlay`` holds."""
        self.cleared: tuple[tuple[bytes, bytes], ...] = ()
        """Ranges of trimmed history rows, which no read reaches. They are deleted after the batch."""
        self.stamp = b""
        """The encoded stamp of the current entry, or empty if it has none."""
        self.inlined = 0
        """The number of inline changes that this batch has recorded."""
        self._indexed_before = 0
        self.event_fired = 0
        """Index of the last user event in this batch, or 0."""
        self.instances: dict[bytes, bytes] = {}
        """Caches one instance row per service name, which proves that the service still exists."""
        self.touched_nodes: dict[bytes, int] = {}
        """By lowercased node name, the index to which this batch has advanced all services of the node."""
        self.precomputed: ApplyPrecomputed | None = None
        """Applies the precomputed command, if there is one (see ``precompute``)."""
        self.staged_rows: StagedBatch | None = None
        """Precomputed rows that the engine commits together with this batch (see ``adopt_precomputed``)."""
        self.changes_client_limits = False
        self.quotas = quotas
        self.usage: Usage = {}
        """The current entry's effect on the quotas, which ``end_entry`` stores."""
        self.handled_bytes = self.recorded_bytes = 0
        """The size of the records that were passed to ``put`` and of the results of transactions, and the
        size of the records that were copied to the history.
        """
        self.open_fork: Batch | None = None
        """The fork that the current entry writes to."""
        self.spill: Spill | None = None
        self.is_pinned = False
        """Whether the overlay must not be spilled now, because it is being iterated."""
        self._measured_rows = self._measured_bytes = 0
        self._history_before = (self.history_rows, self.history_bytes)
        self._floor_before = self.history_floor
        self.deleted: bytes | None = None
        """A prefix of every key that the current entry has deleted, or None if it has deleted none."""

    def is_full(self, rows_max: int, bytes_max: int) -> bool:
        """Whether no further entry may be started.

        A short entry can rewrite or return large values, or copy them to the history. ``rows_max`` limits the
        time that this takes, and ``bytes_max`` the disk space.
        """
        weight = len(self.overlay) + self.handled_bytes // _BYTES_PER_ROW
        size = self.handled_bytes + self.recorded_bytes
        return weight > rows_max or size > bytes_max or self.spill is not None

    def memory_bytes(self) -> int:
        """Estimate the memory of the overlay. Only the rows that are new since the last call are examined."""
        overlay = self.overlay
        if len(overlay) > self._measured_rows:
            for raw in islice(reversed(overlay), len(overlay) - self._measured_rows):
                self._measured_bytes += len(raw) + len(overlay[raw] or b"") + _ROW_OVERHEAD
        self._measured_rows = len(overlay)
        return self._measured_bytes

    def spilling(self, create: Callable[[], Scratch]) -> Steps[None]:
        """Move the overlay and the notifications to the batch's temporary file."""
        spill = self.spill
        if spill is None:
            spill = self.spill = Spill(create(), self.engine_get, self._engine_scan)
            self.read_from(spill)
        yield from spill.take(self.overlay, self.changes)
        self._sorted = None
        self._measured_rows = self._measured_bytes = 0

    def fork(self) -> Batch:
        """Return a child batch that reads through this one. Its writes are discarded unless it is
        merged.
        """
        fork = self.open_fork = Batch(self, self.meta(0), self.quotas)
        fork._engine_scan = self.scan_in_order
        fork.stamp = self.stamp
        return fork

    def begin_entry(self, stamp: bytes) -> None:
        """Start an entry with this encoded stamp, which is empty below feature level 2."""
        self.stamp = stamp
        self._history_before = (self.history_rows, self.history_bytes)
        self._indexed_before = self.history_rows - self.inlined
        self._floor_before = self.history_floor
        self.deleted = None

    def end_entry(self, index: int) -> None:
        """Store the entry's effect on quotas, and its stamp if it has recorded an indexed change."""
        while self.usage:
            prefix, (keys, size) = self.usage.popitem()
            if keys or size:
                raw, record = self.quota(prefix).plus(keys, size).row()
                self.put(raw, record, self.get(raw))
        self._drop_fork()
        if self.admin_changes:
            self._record_admin_changes(index)
        if self.stamp and self.history_rows - self.inlined > self._indexed_before:
            raw = stamp_key(index)
            self.overlay[raw] = encode_stamp_row(raw, self.stamp)
        if self.history_floor != self._floor_before:
            self.overlay.update(unrecorded_rows(self.get, self._floor_before, index, self.deleted))

    def _record_admin_changes(self, index: int) -> None:
        time_us, accessor, person = parse_stamp(self.stamp) or Stamp(0, "")
        changes = [
            change if any(change.author) else change._replace(author=Author(accessor, person))
            for change in self.admin_changes
        ]
        self.admin_changes = []
        for raw, record in appended(self.get, index, time_us, changes).items():
            if record is not None:
                # A change is always new. Looking it up could load a large neighbor's block each time.
                self.put(raw, record, None if is_change(raw) else self.get(raw))
            elif (old := self.get(raw)) is not None:
                self.remove(raw, old)

    def quota(self, prefix: bytes) -> Quota:
        """Return an existing quota, with its usage before the current entry."""
        return decode_quota(QUOTAS + prefix, self.get(QUOTAS + prefix) or b"")

    def _add_usage(self, usage: Usage) -> None:
        for prefix, (keys, size) in usage.items():
            before = self.usage.get(prefix, (0, 0))
            self.usage[prefix] = before[0] + keys, before[1] + size

    def _drop_fork(self) -> None:
        """Break the reference cycle between this batch and its fork."""
        if self.open_fork is not None:
            self.open_fork._drop_fork()
            self.open_fork = None

    def _adopt_spill(self, spill: Spill, is_on_staged_rows: bool) -> None:
        """Take over the spill of a fork. It lies below the overlay, but its writes are newer."""
        assert self.spill is None, "an entry forks before it writes, and a spill ends the batch"
        self.overlay = {
            raw: row for raw, row in self.overlay.items() if not spill.scratch.find(raw)
        }
        self._sorted = None
        spill.earlier_changes, self.changes = self.changes + spill.earlier_changes, []
        if not is_on_staged_rows:
            spill.get_below, spill.scan_below = self.engine_get, self._engine_scan
        self.spill = spill
        self.read_from(spill)

    def merge(self, part: Batch) -> None:
        """Adopt all writes and counters of a forked batch, which must not have trimmed the history."""
        self._drop_fork()
        if part.spill is not None:
            self._adopt_spill(part.spill, part.staged_rows is not None)
        self.handled_bytes += part.handled_bytes
        self.recorded_bytes += part.recorded_bytes
        if self.overlay:
            self.overlay.update(part.overlay)
        else:
            self.overlay = part.overlay  # avoids copying a large overlay
            self._measured_rows, self._measured_bytes = part._measured_rows, part._measured_bytes
        self.kv_index = part.kv_index
        self.tombstones_index = part.tombstones_index
        self.count = part.count
        self.tree_tombstones = part.tree_tombstones
        self.digest = part.digest
        self.session_index = part.session_index
        self.sessions = part.sessions
        self.history_floor = part.history_floor
        self.history_rows = part.history_rows
        self.history_bytes = part.history_bytes
        self.inlined += part.inlined
        if part.deleted is not None:
            self._note_deleted(part.deleted)
        self.changes += part.changes
        self.admin_changes += part.admin_changes
        self.acl_rows += part.acl_rows
        self._add_usage(part.usage)
        self.emptied += part.emptied
        if part.staged_rows is not None:
            self.staged_rows = part.staged_rows
            self.engine_get, self._engine_scan = part.engine_get, part._engine_scan

    def read_from(self, below: RowSource) -> None:
        """Replace the source of the rows that this batch has not written."""
        self.engine_get = below.get
        self._engine_scan = below.scan

    def adopt_precomputed(self, written: Batch, before: Meta, rows: StagedBatch) -> None:
        """Adopt the precomputed batch ``written``, which was computed on the state ``before``.

        The engine has staged its writes as ``rows``. This batch must not have written any of them yet,
        because ``overlay`` is applied on top of them.
        """
        self.staged_rows = rows
        self.digest = (self.digest + written.digest - before.digest) & DIGEST_MASK
        for name in _SUMS:
            change = getattr(written, name) - getattr(before, name)
            setattr(self, name, getattr(self, name) + change)
        for name in _INDEXES:
            if getattr(written, name) != getattr(before, name):
                setattr(self, name, getattr(written, name))
        self.changes += written.changes
        self.admin_changes += written.admin_changes
        self._add_usage(written.usage)

    def apply_precomputed(self, index: int, command: object) -> Steps[Result | None]:
        """Apply a command from its precomputed writes. Return None if there are none or they are
        outdated.
        """
        result: Result | None = None
        if self.precomputed is not None:
            result = yield from self.precomputed(self, index, command)
        return result

    def get(self, raw: bytes) -> bytes | None:
        """Return a record as this batch sees it, or None."""
        overlay = self.overlay
        if raw in overlay:
            return overlay[raw]
        return self.engine_get(raw)

    def pair(self, key: bytes) -> tuple[bytes | None, KVPair | None]:
        """Return a key's encoded record and its decoded form, or None for both."""
        raw = KV + key
        record = self.get(raw)
        return record, None if record is None else decode_key(raw, record)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield the rows in ``[start, stop)``: first the batch's own writes, then the unchanged engine
        rows.

        Each of the two groups is in byte order. Rows that were already yielded may be modified during
        the scan; rows added during the scan may be missed. The iterator must be exhausted or closed
        before the batch is committed.
        """
        overlay = self.overlay
        written = self._written(start, stop) if overlay else ()
        for raw in written:
            record = self.get(raw)  # it may have been spilled meanwhile
            if record is not None:
                yield raw, record
        with closing(self._engine_scan(start, stop)) as rows:
            if not written:
                yield from rows
                return
            own = set(written)
            for pair in rows:
                if pair[0] not in own:
                    yield pair

    def has_written(self, start: bytes, stop: bytes) -> bool:
        """Whether this batch may have written or deleted anything in ``[start, stop)``."""
        return self.spill is not None or bool(self._written(start, stop))

    def _written(self, start: bytes, stop: bytes) -> list[bytes]:
        """Return the raw keys of the overlay in ``[start, stop)``, in order.

        Only keys added since the last call are sorted, because some commands alternate scans and writes
        a thousand times.
        """
        overlay, known = self.overlay, self._sorted
        if known is None or len(overlay) > 2 * known.count:
            known = self._sorted = _SortedKeys(overlay)
        # A dict preserves insertion order, so the new keys are at its end.
        for raw in islice(reversed(overlay), len(overlay) - known.count):
            known.add(raw)
        return known.between(start, stop)

    def empty_ranges(self) -> Steps[list[tuple[bytes, bytes]]]:
        """Return the ranges of ``emptied``, split around the rows that were written there afterwards."""
        ranges: list[tuple[bytes, bytes]] = []
        for start, stop in self.emptied:
            alive: list[bytes] = []
            spilled = () if self.spill is None else self.spill.scratch.scan(start, stop)
            rows = chain(spilled, self.overlay.items())
            while len(alive) <= _ALIVE_MAX and (chunk := list(islice(rows, _ROWS_PER_STEP))):
                alive += [raw for raw, row in chunk if row is not None and start <= raw < stop]
                yield
            if len(alive) <= _ALIVE_MAX:
                alive.sort()
                starts = [start] + [raw + b"\0" for raw in alive]
                ranges += [
                    each for each in zip(starts, [*alive, stop], strict=True) if each[0] < each[1]
                ]
        return ranges

    def put(self, raw: bytes, record: bytes, old: bytes | None) -> None:
        """Write a marked record and update the digest. ``old`` is the current record, or None."""
        digest = self.digest + _from_bytes(record[:MARK_BYTES], "big")
        if old is not None:
            digest -= _from_bytes(old[:MARK_BYTES], "big")
        self.digest = digest & DIGEST_MASK
        self.overlay[raw] = record
        self.handled_bytes += len(record)

    def remove(self, raw: bytes, old: bytes) -> None:
        """Delete a marked record and update the digest. ``old`` is the current record."""
        self.digest = (self.digest - _from_bytes(old[:MARK_BYTES], "big")) & DIGEST_MASK
        self.overlay[raw] = None

    def changed(self, index: int, key: bytes, old: bytes | None, cause: int) -> None:
        """Record a key change in the history, advance the KV index and queue a notification.

        Every handler that writes or removes a key must call this, or ``record`` for a bulk change.

        Args:
            index: The entry's index.
            key: The changed key.
            old: The key's previous record, or None for a new key.
            cause: A ``records.Cause``.
        """
        if self.recording and not self.record(index, key, old, cause):
            finish(self.restart_history(index))
        if self.quotas is not None:
            self.quotas.count(self.usage, key, old, -1)
            self.quotas.count(self.usage, key, self.get(KV + key), 1)
        self.kv_index = index
        self.changes.append(named(KeyChange, (index, key, False)))

    def record(self, index: int, key: bytes, old: bytes | None, cause: int) -> bool:
        """Add a key's previous record to the history. Call this only while ``recording``.

        Several writes to a key in one entry count as one change, with the first previous record and the
        last cause. Returns False if the history is full; the caller must then call ``restart_history``.
        """
        overlay = self.overlay
        raw = b"c" + _order(index) + key
        known = overlay.get(raw) if self.spill is None else self._recorded(raw)
        if known is not None:
            self._record_again(raw, known, cause)
            return True
        if old is None:
            old = b""
        size = len(old)
        if self.history_bytes + size > self._history_bytes_max or index <= self.history_floor:
            return False
        self._write_change(raw, cause, old)
        self.recorded_bytes += size
        self.history_rows += 1
        self.history_bytes += 2 * len(raw) + _REVISION_BYTES + size + CHANGE_OVERHEAD
        return True

    def _recorded(self, raw: bytes) -> bytes | None:
        """Return a row of ``CHANGES`` if the current entry has written it."""
        if self.spill is None:
            return self.overlay.get(raw)
        return None if self.spill.unrecorded else self.get(raw)

    def _write_change(self, raw: bytes, cause: int, old: bytes) -> None:
        if self.stamp and _INLINE_CAUSES >> cause & 1 and len(old) <= _INLINE_BYTES_MAX:
            row = encode_inline(raw, cause, old, self.stamp)
            if row[2] % _INDEXED_EVERY:  # a byte of the checksum
                self.overlay[raw] = row
                self.inlined += 1
                return
        by_key = _revision_key_of(raw)
        self.overlay[by_key] = encode_revision(by_key, cause, old)
        self.overlay[raw] = encode_change(_REVISION_BYTES + len(old))

    def _record_again(self, raw: bytes, known: bytes, cause: int) -> None:
        if is_inline(known):
            self.inlined -= 1
            self._write_change(raw, cause, decode_inline(raw, known).record)
            return
        by_key = _revision_key_of(raw)
        revision = self.get(by_key)
        assert revision is not None, "an entry cannot trim its own changes"
        self.overlay[by_key] = encode_revision(by_key, cause, revision[_REVISION_BYTES:])

    def restart_history_if_full(self, index: int, start: bytes, stop: bytes) -> Steps[None]:
        """Restart the history now if deleting the keys in ``[start, stop)`` would overflow it.

        This avoids recording many changes only to drop them again.
        """
        at = _order(index)
        size = self.history_bytes
        with closing(self.scan(start, stop)) as rows:
            for raw, old in rows:
                if self._recorded(b"c" + at + raw[1:]):
                    continue
                if size + len(old) > self._history_bytes_max:
                    yield from self.restart_history(index)
                    return
                size += 2 * (8 + len(raw)) + len(old) + REVISION_HEAD.size + CHANGE_OVERHEAD
                yield

    def restart_history(self, index: int) -> Steps[None]:
        """Restart the history after this entry, whose changes do not fit.

        The changes that the entry has recorded so far are dropped. Later trims gradually remove the
        older ones.
        """
        if self.history_floor >= index:
            return
        if self.spill is not None:
            self.spill.unrecorded = _order(index)
            self.history_rows, self.history_bytes = self._history_before
            self.history_floor = index
            return
        self.is_pinned = True
        start = b"c" + _order(index)
        recorded: list[bytes] = []
        rows = iter(self.overlay)
        while chunk := list(islice(rows, _ROWS_PER_STEP)):
            recorded += [raw for raw in chunk if raw.startswith(start)]
            yield
        self._sorted = None
        for raw in recorded:
            row = self.overlay.pop(raw)
            if row is None:  # see ``PrecomputedEntry.has_overflowed_history``
                assert self.staged_rows is not None, "only precomputed changes are undone"
                continue
            if not is_inline(row):
                del self.overlay[_revision_key_of(raw)]
            self.history_rows -= 1
            self.history_bytes -= change_bytes(raw, decode_change(raw, row))
            yield
        self.history_floor = index
        self.is_pinned = False

    def limit_history(self, recording: bool, limit: int) -> None:
        """Enable or disable the history, and set its size limit in bytes."""
        self.recording = recording
        self.history_limit = limit
        self._history_bytes_max = 2 * limit

    def forget(
        self, rows: Iterable[tuple[bytes, bytes]], spared: Collection[bytes] = ()
    ) -> Steps[list[bytes]]:
        """Remove changes from the counters and from ``REVISIONS``, given their rows of ``CHANGES``.

        The revisions of the raw keys in ``spared`` stay.

        Returns:
            The raw keys of those rows, which the caller must delete.
        """
        removed: list[bytes] = []
        for raw, row in rows:
            removed.append(raw)
            if not is_inline(row) and raw not in spared:
                self.overlay[_revision_key_of(raw)] = None
            self.history_bytes -= change_bytes(raw, decode_change(raw, row))
            if not len(removed) % _FORGOTTEN_PER_STEP:
                yield
        self.history_rows -= len(removed)
        return removed

    def add_tombstone(self, table: bytes, key: bytes, index: int) -> None:
        """Write a tombstone, replacing any older one for the same key."""
        raw = table + key
        old = self.get(raw)
        if old is not None:
            self.overlay[order_key(decode_tombstone(raw, old), raw)] = None
        elif table == TREE_TOMBSTONES:
            self.tree_tombstones += 1
        self.put(raw, encode_tombstone(raw, index), old)
        self.overlay[order_key(index, raw)] = b""
        self.tombstones_index = index
        self._note_deleted(key)

    def _note_deleted(self, key: bytes) -> None:
        if self.deleted is None:
            self.deleted = key
        elif not key.startswith(self.deleted):
            self.deleted = common_prefix(self.deleted, key)

    def remove_tombstone(self, raw: bytes, index: int) -> bool:
        """Remove the tombstone with this raw key and index. Return False if it does not exist."""
        old = self.get(raw)
        if old is None or decode_tombstone(raw, old) != index:
            return False
        self.remove(raw, old)
        self.overlay[order_key(index, raw)] = None
        if raw[:1] != TOMBSTONES:
            self.tree_tombstones -= 1
        return True

    def session(self, session_id: bytes) -> Session | None:
        """Return a session, or None."""
        return find(self.get, SESSIONS + session_id, decode_session)

    def delay(self, key: bytes, index: int, delay_ns: int) -> None:
        """Start a lock-delay on a key, replacing any older one."""
        raw = DELAYS + key
        old = self.get(raw)
        if old is not None:
            self.overlay[order_key(decode_delay(raw, old)[0], raw, DELAY_ORDER)] = None
        self.put(raw, encode_delay(raw, index, delay_ns), old)
        self.overlay[order_key(index, raw, DELAY_ORDER)] = b""

    def end_delay(self, raw: bytes, old: bytes) -> None:
        """Remove a lock-delay whose current record is ``old``."""
        self.remove(raw, old)
        self.overlay[order_key(decode_delay(raw, old)[0], raw, DELAY_ORDER)] = None

    def begin_ttl(self, key: bytes, ttl: KeyTtl) -> None:
        """Add a key to the TTL table. The caller writes the same TTL to the key's record."""
        self.overlay[TTLS + key] = ttl.encode()
        self.changes.append(TtlChange(key, ttl))

    def end_ttl(self, key: bytes) -> None:
        """Remove a key from the TTL table."""
        self.overlay[TTLS + key] = None
        self.changes.append(TtlChange(key, None))

    def scan_in_order(self, start: bytes, stop: bytes) -> Rows:
        """Like ``scan``, but entirely in byte order."""
        overlay = self.overlay
        written = self._written(start, stop) if overlay else []
        own_rows = [(raw, record) for raw in written if (record := overlay[raw]) is not None]
        with closing(self._engine_scan(start, stop)) as rows:
            if written:
                own = set(written)
                yield from merge(own_rows, filter(lambda pair: pair[0] not in own, rows))
            else:
                yield from rows

    def meta(self, applied_index: int) -> Meta:
        """Return the meta record that describes the state after this batch."""
        fields = (
            applied_index,
            self.kv_index,
            self.tombstones_index,
            self.count,
            self.tree_tombstones,
            self.digest,
            self.session_index,
            self.sessions,
            self.recording,
            self.history_floor,
            self.history_rows,
            self.history_bytes,
            self.history_base,
            self.history_limit,
            self.index_offset,
        )
        return named(Meta, fields)

    def writes(self, meta: Meta) -> Collection[Write]:
        """Return all writes for the engine, including the meta record."""
        self.overlay[META_KEY] = encode_meta(meta)
        return self.overlay.items()


def _order(index: int) -> bytes:
    return index.to_bytes(8, "big")


def _revision_key_of(raw: bytes) -> bytes:
    """Convert a raw key of ``CHANGES`` to that of ``REVISIONS``."""
    return b"".join((b"r", (len(raw) - 9).to_bytes(4, "big"), raw[9:], raw[1:9]))
