"""Reads keys as they were, from the window and from the changes that are retained beyond it.

Every result is exact. A value that was dropped or purged is reported as missing, never as absent.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import cached_property
from heapq import heappop, heappush
from itertools import islice
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import Compacted, CorruptLog, HistoryIncomplete, ValuePurged
from kvnode.server.core.store.commands.history import floor
from kvnode.server.core.store.encoding.gaps import Gap, read_gaps
from kvnode.server.core.store.encoding.history import (
    INDEX_MAX,
    REVISION_HEAD,
    Revision,
    Stamp,
    change_key,
    decode_revision,
    decode_revision_key,
    parse_stamp,
    revision_key,
    revisions_of_length,
)
from kvnode.server.core.store.encoding.records import (
    KV,
    REVISIONS,
    Cause,
    KVPair,
    Meta,
    create_index_of,
    decode_key,
    key_range,
    modify_index_of,
)
from kvnode.server.core.store.encoding.retention import (
    DELETION_GAPS_KEY,
    Coverage,
    Retention,
    Worth,
    decode_retained,
    read_coverage,
    read_prefix_gaps,
    read_retention,
    retained_key,
)
from kvnode.server.core.store.engine import EngineSnapshot, ReadableEngine, Row
from kvnode.server.core.store.revisions import RevisionReader

_ABSENT: Final = Revision(0, b"", False, b"")
_DELETING: Final = frozenset({Cause.DELETE, Cause.DELETE_TREE, Cause.EXPIRE})
_MAYBE_DELETING: Final = frozenset({Cause.SESSION_END, Cause.MOVE})
_KEYS_PER_SCAN: Final = 32
_KEYS_PER_SEEK: Final = 8
_BYTES_PER_SCAN: Final = 256 * 1024


class Instant(NamedTuple):
    """A point in the past. A time below the window may be known only to lie between two indexes."""

    first: int
    last: int
    """No change after ``first`` and up to this index is in the history."""


class KeyRevision(NamedTuple):
    """The state of a key from one index onwards."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    cause: int
    """A ``records.Cause``, or 0 if the history no longer has the change."""
    pair: KVPair | None
    """None if the key was deleted."""
    stamp: Stamp | None = None
    """None if the history no longer has the change, or if it is older than feature level 2."""
    is_purged: bool = False
    """Whether the value was erased from ``pair``."""


class Revisions(NamedTuple):
    """The newest revisions of a key."""

    found: tuple[KeyRevision, ...]
    """Newest first."""
    complete: bool
    """Whether the history holds no further revisions of the key."""


class Past:
    """Reads one state of an engine. No scan stays open between two calls.

    All methods raise ``CorruptLog`` for a corrupt row.

    Attributes:
        floor: The index above which every change is recorded.
    """

    def __init__(self, engine: ReadableEngine | EngineSnapshot, meta: Meta) -> None:
        self.engine = engine
        self.meta = meta
        self.floor = floor(meta)
        self._reader = RevisionReader(engine)
        self._known_lengths: tuple[bytes, bytes, list[int]] = b"", b"", []

    @cached_property
    def retention(self) -> Retention:
        """The counters of the retained changes. Without any, the past ends with the window."""
        state = read_retention(self.engine.get) if self.meta.recording else None
        return state or Retention(self.floor, self.floor)

    @cached_property
    def coverage(self) -> Coverage:
        """The extent to which gaps account for the dropped changes."""
        return read_coverage(self.engine.get, self.floor)

    @cached_property
    def _gaps(self) -> list[Gap]:
        gaps = read_gaps(self.engine.get, DELETION_GAPS_KEY)
        gaps += [Gap(prefix, index) for prefix, index in read_prefix_gaps(self.engine.get)]
        if self.retention.floor != self.floor:
            gaps.append(Gap(b"", self.floor))
        return gaps

    def first_row(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Row | None:
        """Return the first or the last row in ``[start, stop)``, or None."""
        if start >= stop:
            return None
        with closing(self.engine.scan(start, stop, reverse=reverse)) as rows:
            return next(rows, None)

    def last_rows(self, start: bytes, stop: bytes) -> list[Row]:
        """Return a few rows from the end of ``[start, stop)``, in descending order."""
        if start >= stop:
            return []
        with closing(self.engine.scan(start, stop, reverse=True)) as rows:
            return list(islice(rows, _KEYS_PER_SCAN))

    # -- one key ------------------------------------------------------------------------------------

    def at_index(self, index: int) -> Instant:
        """Return the instant after an index. Raises ``Compacted`` if it is out of reach or in the future."""
        if index > self.meta.data_index or (index < self.floor and index < self.retention.reach):
            raise Compacted(index, self.floor, self.meta.data_index)
        return Instant(index, index)

    def gaps_after(self, instant: Instant) -> list[Gap]:
        """Return the gaps in which a key may have existed at an instant without leaving a trace."""
        if instant.first >= self.floor:
            return []
        return [gap for gap in self._gaps if gap.index > instant.first]

    def traced(self, key: bytes, instant: Instant) -> Revision | None:
        """Return a revision whose record is the key's state, or None if its value was dropped.

        The record is empty if no trace of the key is left, which ``gaps_after`` qualifies.
        """
        index = instant.last
        found = Revision(0, self.engine.get(KV + key) or b"", False, b"")
        if not found.record or modify_index_of(found.record) > index:
            indexed = self.first_row(revision_key(key, index + 1), revision_key(key, INDEX_MAX))
            if indexed is not None:
                found = decode_revision(*indexed)
        while found.record and (written_at := modify_index_of(found.record)) > index:
            if create_index_of(found.record) > index:  # a deletion before that would be indexed
                return _ABSENT
            earlier = self.change(key, written_at)
            if earlier is None:
                return None
            if earlier.record and modify_index_of(earlier.record) >= written_at:
                raise CorruptLog(f"the change of {key!r} at index {written_at} has a newer record")
            found = earlier
        return None if found.record and modify_index_of(found.record) > instant.first else found

    def state(self, key: bytes, instant: Instant) -> Revision | None:
        """Like ``traced``, but return an empty record only if the key certainly did not exist."""
        found = self.traced(key, instant)
        if (
            found is not None
            and not found.record
            and any(gap.covers(key) for gap in self.gaps_after(instant))
        ):
            return None
        return found

    def record(self, key: bytes, instant: Instant) -> bytes:
        """Return a key's record, which is empty if it did not exist.

        Raises:
            Compacted: The value was dropped or purged.
        """
        found = self.state(key, instant)
        if found is None:
            raise self.incomplete(instant, [key])
        if found.is_purged:
            raise ValuePurged(instant.first, self.floor, self.meta.data_index)
        return found.record

    def incomplete(self, instant: Instant, names: list[bytes]) -> HistoryIncomplete:
        """Return the error for keys or prefixes whose state is unknown."""
        return HistoryIncomplete(
            instant.first, self.floor, self.meta.data_index, names, instant.last
        )

    def change(self, key: bytes, index: int) -> Revision | None:
        """Return the change of a key at an index, or None if it was dropped or never recorded."""
        row = self.engine.get(change_key(index, key)) if index > self.meta.history_base else None
        if row is not None or index > self.floor:
            return self._reader.read(key, index, row)
        raw = revision_key(key, index)
        stored = self.engine.get(raw) if index > self.retention.reach else None
        return None if stored is None else decode_revision(raw, stored)

    def stamp(self, key: bytes, index: int, revision: Revision) -> Stamp | None:
        """Return the time and author of a change, or None if its entry had no stamp."""
        if index > self.meta.history_base:
            found = self._reader.stamp(index, revision)
            if found is not None or index > self.floor:
                return found
        for worth in Worth:
            raw = retained_key(worth, index, key)
            if (row := self.engine.get(raw)) is not None:
                return parse_stamp(decode_retained(raw, row)[1])
        return None

    def has_indexed_after(self, key: bytes, index: int) -> bool:
        """Whether a key has a later indexed change. Every deletion is one."""
        return (
            self.first_row(revision_key(key, index + 1), revision_key(key, INDEX_MAX)) is not None
        )

    def is_deletion(self, key: bytes, index: int, cause: int) -> bool:
        """Whether a change is known to have deleted its key."""
        if cause not in _MAYBE_DELETING:
            return cause in _DELETING
        found = self.state(key, Instant(index, index))
        return found is not None and not found.record

    def revisions(self, key: bytes, limit: int, bytes_max: int) -> Revisions:
        """Return a key's newest revisions, up to ``limit`` and about ``bytes_max`` bytes of values."""
        found: list[KeyRevision] = []
        size = 0
        for revision in self._each_revision(key):
            if len(found) >= limit or (revision.cause and size > bytes_max):
                return Revisions(tuple(found), False)
            found.append(revision)
            size += len(revision.pair.value) if revision.pair is not None else 0
        return Revisions(tuple(found), True)

    def _each_revision(self, key: bytes) -> Iterator[KeyRevision]:
        """Follow the key's chain, and continue at the previous indexed change wherever it ends."""
        state, before = Revision(0, self.engine.get(KV + key) or b"", False, b""), INDEX_MAX
        while True:
            if state.record:
                pair = decode_key(KV + key, state.record)
                before = pair.modify_index
                change = self.change(key, before) if before > self.retention.reach else None
                stamp = None if change is None else self.stamp(key, before, change)
                yield KeyRevision(
                    before, change.cause if change else 0, pair, stamp, state.is_purged
                )
                if change is not None:
                    state = change
                    continue
            row = self._indexed_before(key, before)
            if row is None:
                return
            state, before = decode_revision(*row), decode_revision_key(row[0])[1]
            if self.is_deletion(key, before, state.cause):
                yield KeyRevision(before, state.cause, None, self.stamp(key, before, state))

    def _indexed_before(self, key: bytes, index: int) -> Row | None:
        """Return the key's last indexed change below an index that has a previous record."""
        start, stop = revision_key(key, self.retention.reach + 1), revision_key(key, index)
        with closing(self.engine.scan(start, max(start, stop), reverse=True)) as rows:
            return next((row for row in rows if len(row[1]) != REVISION_HEAD.size), None)

    # -- ranges -------------------------------------------------------------------------------------

    def candidates(self, start: bytes, stop: bytes, *, reverse: bool) -> Iterator[bytes | None]:
        """Yield in order each raw key of ``KV`` in a range that exists or has an indexed change.

        None marks a point at which the caller may pause. ``REVISIONS`` is ordered by the length of the key
        first, so there is one cursor for each length that occurs in the range.
        """
        cursors = [self._current_keys(start, stop, reverse=reverse)]
        lengths = yield from self._changed_lengths(start, stop)
        cursors += [self._changed_keys(length, start, stop, reverse=reverse) for length in lengths]
        heads: list[tuple[bytes, int, bytes]] = []

        def advance(number: int) -> None:
            if (raw := next(cursors[number], None)) is not None:
                heappush(heads, (_descending(raw) if reverse else raw, number, raw))

        for number in range(len(cursors)):
            advance(number)
            yield None
        last = None
        while heads:
            _, number, raw = heappop(heads)
            yield None if raw == last else raw
            last = raw
            advance(number)

    def _changed_lengths(self, start: bytes, stop: bytes) -> Steps[list[int]]:
        """Return the lengths of the keys in a range that have an indexed change, and possibly others.

        Other keys cost about one seek for each of their lengths, and several sparse lengths share one.
        A list with a separator scans ever smaller ranges, which reuse the first result.
        """
        known_start, known_stop, lengths = self._known_lengths
        if known_start <= start and stop <= known_stop:
            return lengths
        lengths = []
        position = REVISIONS
        while found := self._first_keys(position, key_range(REVISIONS, b"")[1], _KEYS_PER_SEEK):
            for raw in found:
                if raw < position:
                    continue
                key = decode_revision_key(raw)[0]
                if start <= KV + key < stop:
                    lengths.append(len(key))
                length = len(key) if KV + key < start else len(key) + 1
                position = _first_revision_from(start, length)
            yield
        self._known_lengths = start, stop, lengths
        return lengths

    def _first_keys(self, start: bytes, stop: bytes, limit: int) -> list[bytes]:
        """Return the first raw keys of a range. A large value ends the scan early."""
        found: list[bytes] = []
        with closing(self.engine.scan(start, stop)) as rows:
            for raw, row in islice(rows, limit):
                found.append(raw)
                if len(row) * _KEYS_PER_SCAN > _BYTES_PER_SCAN:
                    break
        return found

    def _current_keys(self, start: bytes, stop: bytes, *, reverse: bool) -> Iterator[bytes]:
        while start < stop:
            found: list[bytes] = []
            size = 0
            with closing(self.engine.scan(start, stop, reverse=reverse)) as rows:
                for raw, record in islice(rows, _KEYS_PER_SCAN):
                    found.append(raw)
                    size += len(record)
                    if size >= _BYTES_PER_SCAN:
                        break
            yield from found
            if len(found) < _KEYS_PER_SCAN and size < _BYTES_PER_SCAN:
                return
            start, stop = (start, found[-1]) if reverse else (found[-1] + b"\0", stop)

    def _changed_keys(
        self, length: int, start: bytes, stop: bytes, *, reverse: bool
    ) -> Iterator[bytes]:
        low = _first_revision_from(start, length)
        high = revisions_of_length(length + 1)
        if stop.startswith(KV):
            high = _first_revision_from(stop, length)
        while (row := self.first_row(low, high, reverse=reverse)) is not None:
            key = decode_revision_key(row[0])[0]
            if start <= KV + key < stop:
                yield KV + key
            low, high = (
                (low, revision_key(key, 0)) if reverse else (revision_key(key, INDEX_MAX), high)
            )


def _first_revision_from(raw: bytes, length: int) -> bytes:
    """Return the position in ``REVISIONS`` at which keys of one length reach a raw key of ``KV``."""
    key = raw[1:]
    if len(key) <= length:
        return revisions_of_length(length) + key
    return revision_key(key[:length], INDEX_MAX)


def _descending(raw: bytes) -> bytes:
    """Return a sort key that reverses the order of raw keys. A key follows those that it is a prefix of."""
    return raw.translate(_INVERTED).hex().encode() + b"~"


_INVERTED: Final = bytes(range(255, -1, -1))
