"""The view through which one batch of entries reads and writes.

Writes gather in an overlay above the engine; reads look there first, so that entries of one batch see
each other. The digest and the counters are kept here while the batch runs, and nothing is visible
outside before the store has written everything in one engine batch (RC-6): a batch that fails leaves
the store as it was.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from heapq import merge
from itertools import islice
from operator import attrgetter
from struct import Struct
from typing import Any, Final
from zlib import crc32

from kvnode.scheduling.steps import Steps, finish
from kvnode.store.changes import Change, KeyChange, TtlChange
from kvnode.store.encoding.history import (
    CHANGE_OVERHEAD,
    REVISION_HEAD,
    REVISION_VERSION,
    change_bytes,
    decode_change,
    encode_revision,
)
from kvnode.store.encoding.records import (
    DELAY_ORDER,
    DELAYS,
    DIGEST_MASK,
    KEY_TTL,
    KV,
    MARK_BYTES,
    META_KEY,
    SESSIONS,
    TOMBSTONES,
    TREE_TOMBSTONES,
    TTLS,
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
from kvnode.store.engine import Prepared, Rows, Source, Write
from kvnode.store.results import Result

_COUNTED = tuple(name for name in Meta._fields if name != "applied_index")
"""What a part of a batch hands back when it is merged."""

_counters: Final = attrgetter(*_COUNTED)

_SUMS = ("count", "tree_tombstones", "sessions", "history_rows", "history_bytes")
_INDEXES = ("kv_index", "tombstones_index", "session_index")

_BLOCK: Final = 512
"""Raw keys in one block of an ``_Order``; with twice as many it is split."""

_LOOKED_AT: Final = 64
"""Rows that are looked at in one step."""

_ALIVE_MAX: Final = 256
"""With more rows between them, deleted ones are not worth telling of."""

_from_bytes: Final = int.from_bytes
_order: Final = Struct(">Q").pack
_width: Final = Struct(">I").pack
_size: Final = Struct("<I").pack
_revision_head: Final = REVISION_HEAD.pack


CarryOut = Callable[..., Steps[Any]]
"""Given a batch, the entry's index and a command: returns the outcome, of ``KvDeleteTree`` how many keys it
deleted; None: something else was prepared, and it did nothing. See ``PreparedEntry.carry_out``."""


class _Order:
    """Raw keys in order, in blocks: to add one costs the same however many there are."""

    __slots__ = ("_blocks", "_bounds", "count")

    def __init__(self, keys: Iterable[bytes]) -> None:
        found = sorted(keys)
        self.count = len(found)
        self._blocks = [found[at : at + _BLOCK] for at in range(0, len(found) or 1, _BLOCK)]
        self._bounds = found[_BLOCK::_BLOCK]
        """Where each block but the first begins."""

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
    """One batch under way, or a part of it that may still be given up. Used once, then thrown away."""

    __slots__ = (
        "_engine_scan",
        "_history_stop",
        "_sorted",
        "changes",
        "count",
        "digest",
        "emptied",
        "engine_get",
        "event_fired",
        "history_base",
        "history_bytes",
        "history_floor",
        "history_limit",
        "history_rows",
        "index_offset",
        "instances",
        "kv_index",
        "overlay",
        "prepared",
        "prepared_rows",
        "recording",
        "session_index",
        "sessions",
        "tombstones_index",
        "touched_nodes",
        "tree_tombstones",
    )

    def __init__(self, below: Source, meta: Meta) -> None:
        """Start on the state that ``meta`` describes."""
        self.engine_get: Callable[[bytes], bytes | None] = below.get
        """The engine's own ``get``, for the hot path."""
        self._engine_scan: Callable[[bytes, bytes], Rows] = below.scan
        self.overlay: dict[bytes, bytes | None] = {}
        """Raw keys written by this batch; None is a deletion."""
        self._sorted: _Order | None = None
        """The overlay's keys at the last scan."""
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
        self._history_stop = 2 * self.history_limit
        self.changes: list[Change] = []
        self.emptied: tuple[tuple[bytes, bytes], ...] = ()
        """Ranges of raw keys, once of many rows, in which there is nothing but what ``overlay`` holds."""
        self.event_fired = 0
        """Index of the last event of this batch; 0: there was none."""
        self.instances: dict[bytes, bytes] = {}
        """For names of services a row that shows an instance, while it is there."""
        self.touched_nodes: dict[bytes, int] = {}
        """By folded node name, the index to which this batch has moved the indexes of all its services."""
        self.prepared: CarryOut | None = None
        """Carries out a command by what was computed before, see ``prepared``; None: nothing was."""
        self.prepared_rows: Prepared | None = None
        """What the engine holds ready and takes in together with this batch, see ``rest_on``."""

    def fork(self) -> Batch:
        """Start a part of this batch, which sees it, and of which nothing remains unless it is merged."""
        return Batch(self, self.meta(0))

    def merge(self, part: Batch) -> None:
        """Take over everything that a part changed."""
        if self.overlay:
            self.overlay.update(part.overlay)
        else:
            self.overlay = part.overlay  # however much it is
        for name in _COUNTED:
            setattr(self, name, getattr(part, name))
        self.changes += part.changes
        self.emptied += part.emptied
        if part.prepared_rows is not None:
            self.prepared_rows = part.prepared_rows
            self.engine_get, self._engine_scan = part.engine_get, part._engine_scan

    def read_from(self, below: Source) -> None:
        """Read from elsewhere what was not written here."""
        self.engine_get = below.get
        self._engine_scan = below.scan

    def rest_on(self, written: Batch, before: Meta, rows: Prepared) -> None:
        """Go on above what another batch wrote on the state ``before``, which the engine holds ready as
        ``rows``. None of these was written here: they come below all of ``overlay``.
        """
        self.prepared_rows = rows
        self.digest = (self.digest + written.digest - before.digest) & DIGEST_MASK
        for name in _SUMS:
            change = getattr(written, name) - getattr(before, name)
            setattr(self, name, getattr(self, name) + change)
        for name in _INDEXES:
            if getattr(written, name) != getattr(before, name):
                setattr(self, name, getattr(written, name))
        self.changes += written.changes

    def as_prepared(self, index: int, command: object) -> Steps[Result | None]:
        """Carry a command out by what was computed before; None: that was not done, or is of no use."""
        done: Result | None = None
        if self.prepared is not None:
            done = yield from self.prepared(self, index, command)
        return done

    def get(self, raw: bytes) -> bytes | None:
        """Return a record as this batch sees it, or None."""
        overlay = self.overlay
        if raw in overlay:
            return overlay[raw]
        return self.engine_get(raw)

    def pair(self, key: bytes) -> tuple[bytes | None, KVPair | None]:
        """Return a key's record, and what it says."""
        raw = KV + key
        record = self.get(raw)
        return record, None if record is None else decode_key(raw, record)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield this batch's view of ``[start, stop)``: first what the batch itself wrote, then what
        the engine holds unchanged, each in byte order.

        The batch may change rows that it was given while the iterator is open; rows that it adds
        meanwhile may or may not be seen. The iterator must be exhausted or closed before the batch ends.
        """
        overlay = self.overlay
        written = self._written(start, stop) if overlay else ()
        for raw in written:
            record = overlay[raw]
            if record is not None:
                yield raw, record
        with closing(self._engine_scan(start, stop)) as rows:
            if not written:
                yield from rows
                return
            for pair in rows:
                if pair[0] not in overlay:
                    yield pair

    def has_written(self, start: bytes, stop: bytes) -> bool:
        """Whether this batch has written or deleted anything in ``[start, stop)``."""
        return bool(self._written(start, stop))

    def _written(self, start: bytes, stop: bytes) -> list[bytes]:
        """Return the raw keys of the overlay in ``[start, stop)``, in order.

        Sorts only what came since the last call: some commands scan a thousand times and write each time.
        """
        overlay, known = self.overlay, self._sorted
        if known is None or len(overlay) > 2 * known.count:
            known = self._sorted = _Order(overlay)
        # A dictionary keeps the order in which its keys came.
        for raw in islice(reversed(overlay), len(overlay) - known.count):
            known.add(raw)
        return known.between(start, stop)

    def empty_ranges(self) -> Steps[list[tuple[bytes, bytes]]]:
        """Return what is left of ``emptied`` between the rows that were written there afterwards."""
        ranges: list[tuple[bytes, bytes]] = []
        for start, stop in self.emptied:
            alive: list[bytes] = []
            rows = iter(self.overlay.items())
            while len(alive) <= _ALIVE_MAX and (some := list(islice(rows, _LOOKED_AT))):
                alive += [raw for raw, row in some if row is not None and start <= raw < stop]
                yield
            if len(alive) <= _ALIVE_MAX:
                alive.sort()
                starts = [start] + [raw + b"\0" for raw in alive]
                ranges += [
                    each for each in zip(starts, [*alive, stop], strict=True) if each[0] < each[1]
                ]
        return ranges

    def put(self, raw: bytes, record: bytes, old: bytes | None) -> None:
        """Write a marked record in the place of ``old``, which ``get`` gave."""
        digest = self.digest + _from_bytes(record[:MARK_BYTES], "big")
        if old is not None:
            digest -= _from_bytes(old[:MARK_BYTES], "big")
        self.digest = digest & DIGEST_MASK
        self.overlay[raw] = record

    def remove(self, raw: bytes, old: bytes) -> None:
        """Delete a marked record, which ``get`` or ``scan`` gave as ``old``."""
        self.digest = (self.digest - _from_bytes(old[:MARK_BYTES], "big")) & DIGEST_MASK
        self.overlay[raw] = None

    def changed(self, index: int, key: bytes, old: bytes | None, cause: int) -> None:
        """Note that the entry ``index`` changes a key: for the history, the index, and who waits.

        Whoever writes or removes a key's record says so here, or by ``record`` for one of many keys.

        Args:
            index: Of the entry.
            key: The key.
            old: Its record before the change; None: there was none.
            cause: See ``records.Cause``.
        """
        if self.recording and not self.record(index, key, old, cause):
            finish(self.begin_anew(index))
        self.kv_index = index
        self.changes.append(named(KeyChange, (index, key, False)))

    def record(self, index: int, key: bytes, old: bytes | None, cause: int) -> bool:
        """Keep a key's former record as history, only while ``recording``.

        False: there is no room; the caller lets the window ``begin_anew``.

        What one entry does to a key is one change: the record before the first step counts, and the
        last cause.
        """
        overlay = self.overlay
        # Every write comes here: the functions of ``change_records``, without calls.
        at = _order(index)
        raw = b"r" + _width(len(key)) + key + at
        if overlay.get(raw) is not None:
            self._record_again(raw, cause)
            return True
        if old is None:
            old = b""
        size = len(old)
        if self.history_bytes + size > self._history_stop or index <= self.history_floor:
            return False
        checksum = crc32(raw, (size << 8 | cause) & 0xFFFFFFFF)
        overlay[raw] = _revision_head(REVISION_VERSION, cause, checksum) + old
        size += REVISION_HEAD.size
        overlay[b"c" + at + key] = _size(size)
        self.history_rows += 1
        self.history_bytes += 2 * (9 + len(key)) + size + CHANGE_OVERHEAD
        return True

    def _record_again(self, raw: bytes, cause: int) -> None:
        known = self.overlay[raw]
        assert known is not None, "nothing is forgotten in the entry that did it"
        self.overlay[raw] = encode_revision(raw, cause, known[REVISION_HEAD.size :])

    def make_room(self, index: int, start: bytes, stop: bytes) -> Steps[None]:
        """Begin the window anew at once if there is no room for the history of keys in ``[start, stop)``,
        which this entry deletes: else much would be recorded first, and then dropped.
        """
        at = _order(index)
        size = self.history_bytes
        with closing(self.scan(start, stop)) as rows:
            for raw, old in rows:
                if self.overlay and b"r" + _width(len(raw) - 1) + raw[1:] + at in self.overlay:
                    continue
                if size + len(old) > self._history_stop:
                    yield from self.begin_anew(index)
                    return
                size += 2 * (8 + len(raw)) + len(old) + REVISION_HEAD.size + CHANGE_OVERHEAD
                yield

    def begin_anew(self, index: int) -> Steps[None]:
        """There is no room for what this entry does: let the window begin behind it.

        What it has recorded is dropped; what is older is trimmed by entries, a little at a time.
        """
        if self.history_floor >= index:
            return
        start = b"c" + _order(index)
        recorded: list[bytes] = []
        rows = iter(self.overlay)
        while some := list(islice(rows, _LOOKED_AT)):
            recorded += [raw for raw in some if raw.startswith(start)]
            yield
        self._sorted = None
        for raw in recorded:
            row = self.overlay.pop(raw)
            if row is None:  # see ``PreparedEntry.is_spoilt``
                assert self.prepared_rows is not None, "only what was prepared is taken back"
                continue
            del self.overlay[b"r" + _width(len(raw) - 9) + raw[9:] + raw[1:9]]
            self.history_rows -= 1
            self.history_bytes -= change_bytes(raw, decode_change(raw, row))
            yield
        self.history_floor = index

    def limit_history(self, recording: bool, limit: int) -> None:
        """From now on keep changes, or not, and this many bytes of them."""
        self.recording = recording
        self.history_limit = limit
        self._history_stop = 2 * limit

    def forget(self, rows: Iterable[tuple[bytes, bytes]]) -> Steps[int]:
        """Drop changes, given as ``scan`` gives them; return their number."""
        overlay = self.overlay
        forgotten = size = 0
        for raw, row in rows:
            overlay[raw] = None
            overlay[b"r" + _width(len(raw) - 9) + raw[9:] + raw[1:9]] = None
            size += change_bytes(raw, decode_change(raw, row))
            forgotten += 1
            yield
        self.history_rows -= forgotten
        self.history_bytes -= size
        return forgotten

    def add_tombstone(self, table: bytes, key: bytes, index: int) -> None:
        """Leave a tombstone, in the place of an older one."""
        raw = table + key
        old = self.get(raw)
        if old is not None:
            self.overlay[order_key(decode_tombstone(raw, old), raw)] = None
        elif table == TREE_TOMBSTONES:
            self.tree_tombstones += 1
        self.put(raw, encode_tombstone(raw, index), old)
        self.overlay[order_key(index, raw)] = b""
        self.tombstones_index = index

    def remove_tombstone(self, raw: bytes, index: int) -> bool:
        """Forget the tombstone with this raw key and index. False: it is not there."""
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
        """Begin a lock-delay, in the place of an older one."""
        raw = DELAYS + key
        old = self.get(raw)
        if old is not None:
            self.overlay[order_key(decode_delay(raw, old)[0], raw, DELAY_ORDER)] = None
        self.put(raw, encode_delay(raw, index, delay_ns), old)
        self.overlay[order_key(index, raw, DELAY_ORDER)] = b""

    def end_delay(self, raw: bytes, old: bytes) -> None:
        """Forget a lock-delay; ``old`` is its record."""
        self.remove(raw, old)
        self.overlay[order_key(decode_delay(raw, old)[0], raw, DELAY_ORDER)] = None

    def begin_ttl(self, key: bytes, index: int, ttl_ns: int) -> None:
        """Note that a key expires; its record says the same."""
        self.overlay[TTLS + key] = KEY_TTL.pack(index, ttl_ns)
        self.changes.append(TtlChange(key, index, ttl_ns))

    def end_ttl(self, key: bytes) -> None:
        """Note that a key does not expire any more, or is gone."""
        self.overlay[TTLS + key] = None
        self.changes.append(TtlChange(key, 0, 0))

    def scan_in_order(self, start: bytes, stop: bytes) -> Rows:
        """``scan``, in byte order throughout. Not on a part of a batch."""
        overlay = self.overlay
        mine = [
            (raw, record)
            for raw in self._written(start, stop)
            if (record := overlay[raw]) is not None
        ]
        with closing(self._engine_scan(start, stop)) as rows:
            yield from merge(mine, filter(lambda pair: pair[0] not in overlay, rows))

    def meta(self, applied_index: int) -> Meta:
        """The meta record's content after this batch."""
        return named(Meta, (applied_index, *_counters(self)))

    def writes(self, meta: Meta) -> Collection[Write]:
        """Everything to hand to the engine, the meta record last."""
        self.overlay[META_KEY] = encode_meta(meta)
        return self.overlay.items()
