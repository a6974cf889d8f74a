"""The leader's choice of the changes to retain beyond the window, and of those to evict (decision 0019).

The result is only advice to ``TrimHistory``, so this policy can change without a feature level. It reads the
live store in steps, and a plan that has become outdated meanwhile does no harm.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from contextlib import closing
from itertools import chain, islice
from typing import Final, NamedTuple

from kvnode.scheduling.steps import Steps
from kvnode.store.commands.history import TRIM_ROWS_MAX
from kvnode.store.commands.retention import EVICTED_ROWS_MAX
from kvnode.store.commands.retention_plan import RetentionPlan
from kvnode.store.encoding.history import (
    INDEX_MAX,
    change_bytes,
    change_key,
    change_stop,
    decode_change,
    decode_change_key,
    decode_revision,
    decode_revision_key,
    inline_summary,
    revision_key,
)
from kvnode.store.encoding.records import KV, Cause, Meta, modify_index_of
from kvnode.store.encoding.retention import (
    SAMPLE,
    Retention,
    Worth,
    decode_retained,
    decode_retained_key,
    read_samples,
    retained_key,
)
from kvnode.store.engine import Engine, Row, scan_in_chunks
from kvnode.store.revisions import RevisionReader, trim_bound

REVISIONS_KEPT: Final = 10
BUSY_CHANGES: Final = 3
"""A key is busy if the window has this many later changes of it, and the latest is in the newer half."""
REFILL_S: Final = 600.0
"""Changes of one worth are retained at most as fast as they could fill their share in this time. A flood of
writes to distinct keys would otherwise write each change a second time. Tree deletes are exempt.
"""
SAMPLES_MAX: Final = 256
_SAMPLE_PAUSE_US: Final = 10_000_000
_HOUR_US: Final = 3_600_000_000
_INCIDENTAL_DIVISOR: Final = 6
"""Incidental changes get this fraction of the share, so that they alone do not shorten the window much."""
_BUSY_KEYS_MAX: Final = 50_000
_ROWS_PER_STEP: Final = 32
_DROP: Final = -1
_INCIDENTAL: Final = int(Worth.INCIDENTAL)
_BRIEF: Final = int(Worth.BRIEF)
_LATEST: Final = int(Worth.LATEST)
_HOUR: Final = int(Worth.HOUR)
_DAY: Final = int(Worth.DAY)
_DELETE_TREE: Final = int(Cause.DELETE_TREE)
_AUTOMATIC: Final = frozenset({int(Cause.EXPIRE), int(Cause.SESSION_END)})


class Share(NamedTuple):
    """The part of the history's limits that retained changes may use."""

    rows: int
    size: int

    @classmethod
    def of_limits(cls, rows_max: int, bytes_max: int) -> Share:
        """Return three quarters of the limits. The window gets all that is not in use."""
        return cls(rows_max * 3 // 4, bytes_max * 3 // 4)

    def for_worth(self, worth: int) -> Share:
        """Return the most that changes of one worth may use."""
        divisor = _INCIDENTAL_DIVISOR if worth == _INCIDENTAL else 1
        return Share(self.rows // divisor, self.size // divisor)


def needs_eviction(state: Retention, share: Share) -> bool:
    """Whether retained changes exceed their share, or an eviction is unfinished."""
    incidental = share.for_worth(_INCIDENTAL)
    return (
        sum(state.rows) > share.rows
        or sum(state.sizes) > share.size
        or state.rows[_INCIDENTAL] > incidental.rows
        or state.sizes[_INCIDENTAL] > incidental.size
        or any(
            state.rows[at] > 0 and state.oldest[at] <= state.evicted[at] for at in range(len(Worth))
        )
    )


class RetentionPolicy:
    """Plans the trims of one leader."""

    def __init__(self) -> None:
        self._busy: dict[bytes, int] = {}
        """The keys whose changes are dropped without a lookup, until a value outlives the window. Each has
        the index of its latest dropped change.
        """
        self._spent = [0.0] * len(Worth)
        """The rows of each worth that were retained recently."""
        self._planned_at = 0.0

    def plan(
        self,
        engine: Engine,
        meta: Meta,
        state: Retention,
        oldest: list[Row],
        share: Share,
        now: float,
        is_old: Callable[[int], bool],
        excess_bytes: int = 0,
    ) -> Steps[RetentionPlan]:
        """Plan a trim.

        Args:
            engine: The store's engine.
            meta: The store's meta record.
            state: The counters of the retained changes.
            oldest: The ``oldest_changes`` that leave the window, if any.
            share: The limits for retained changes.
            now: A monotonic time in seconds.
            is_old: Whether changes of a Unix time in microseconds are no longer worth keeping.
            excess_bytes: The size of the retained changes to evict even if they are within their share.
        """
        elapsed_s, self._planned_at = now - self._planned_at, now
        for worth, spent in enumerate(self._spent):
            self._spent[worth] = max(
                0.0, spent - share.for_worth(worth).rows * elapsed_s / REFILL_S
            )
        if len(self._busy) > _BUSY_KEYS_MAX:
            self._busy.clear()
        has_room = [
            spent + 1 <= share.for_worth(worth).rows for worth, spent in enumerate(self._spent)
        ]
        trim = _Trim(engine, meta, self._busy, has_room)
        yield from trim.read(oldest)
        reach = max(state.reach, trim.horizon(is_old))
        retain: list[tuple[int, int]] = []
        surplus: list[int] = []
        for entry in trim.entries:
            if entry.index <= reach or entry.index == state.split[0]:
                continue
            limit = share.for_worth(entry.worth)
            yield from trim.measure(entry, limit)
            # An entry that does not fit would displace the history of other keys, and then itself.
            spent = 0 if entry.is_tree else self._spent[entry.worth]
            if entry.size <= limit.size and spent + entry.rows <= limit.rows:
                self._spent[entry.worth] += 0 if entry.is_tree else entry.rows
                retain.append((entry.index, entry.worth))
                surplus += trim.surplus_of(entry.key) if entry.rows == 1 else []
            yield
        evict = yield from _evictions(engine, state, share, reach, excess_bytes)
        return RetentionPlan(
            tuple(retain), evict, tuple(sorted(set(surplus))), reach, trim.packed_samples(reach)
        )


class _Entry:
    """An entry that leaves the window."""

    def __init__(self, index: int, key: bytes, cause: int) -> None:
        self.index = index
        self.is_tree = cause == _DELETE_TREE
        self.key = key
        """The last key that was counted."""
        self.worth = _DROP
        self.rows = 0
        self.size = 0
        self.is_counted = True


class _Trim:
    """Reads the changes that one trim removes from the window.

    Attributes:
        entries: Those of its entries that are worth retaining.
    """

    def __init__(
        self, engine: Engine, meta: Meta, busy: dict[bytes, int], has_room: list[bool]
    ) -> None:
        """``has_room`` states for each worth whether a change could be retained."""
        self._has_room = has_room
        self._engine = engine
        self._meta = meta
        self._busy = busy
        self._window = meta.data_index - meta.history_base
        self._bursts: dict[bytes, int] = {}
        """For each key that has stopped changing, the index of the first of its last ten changes."""
        self._reader = RevisionReader(engine)
        self._samples = read_samples(engine.get)
        self._hour_index = self._day_index = 0
        self.entries: list[_Entry] = []

    def read(self, oldest: list[Row]) -> Steps[None]:
        """Rate some changes and the rest of their last entry, and sample their times."""
        if not oldest:
            return
        start, stop = oldest[-1][0] + b"\0", change_stop(trim_bound(oldest))
        with closing(self._engine.scan(start, stop)) as found:
            rows = list(islice(chain(oldest, found), TRIM_ROWS_MAX))
        entry = _Entry(0, b"", 0)
        sampled_us = last_us = last_index = 0
        # Only the first and the last row of a brief trim are sampled, so others need not be read.
        is_brief = self._summary(*rows[-1])[2] - self._summary(*rows[0])[2] < _SAMPLE_PAUSE_US
        indexes = [decode_change_key(raw)[0] for raw, _ in rows] if is_brief else []
        for number, (raw, row) in enumerate(rows):
            index, key = decode_change_key(raw)
            if _is_whole_entry(indexes, number) and self._stays_busy(key, index):
                continue
            cause, written_at, time_us = self._summary(raw, row)
            if index != entry.index:
                entry = _Entry(index, key, cause)
                if time_us - sampled_us >= _SAMPLE_PAUSE_US:
                    self._sample(last_index, last_us)
                    self._sample(index - 1, time_us - 1)
                    self._find_lifetimes(time_us)
                    sampled_us = time_us
                last_index, last_us = index, time_us
            entry.key, entry.rows = key, entry.rows + 1
            entry.size += change_bytes(raw, decode_change(raw, row))
            worth = self._worth(key, index, cause, written_at, entry.worth)
            is_kept = worth != _DROP and (self._has_room[worth] or entry.is_tree)
            if is_kept and worth > entry.worth:
                if entry.worth == _DROP:
                    self.entries.append(entry)
                entry.worth = worth
            if is_kept or not number % _ROWS_PER_STEP:
                yield
        entry.is_counted = len(rows) < TRIM_ROWS_MAX
        self._sample(last_index, last_us)

    def _stays_busy(self, key: bytes, index: int) -> bool:
        """Drop a change unread if its key is busy and has changed recently. Return whether that is so."""
        previous = self._busy.get(key, 0)
        if previous <= self._hour_index or index - previous >= self._window:
            return False
        self._busy[key] = index
        return True

    def _summary(self, raw: bytes, row: bytes) -> tuple[int, int, int]:
        return inline_summary(row) or self._indexed_summary(*decode_change_key(raw))

    def _indexed_summary(self, index: int, key: bytes) -> tuple[int, int, int]:
        raw = revision_key(key, index)
        stored = self._engine.get(raw)
        if stored is None:  # an earlier leader's trim was applied meanwhile
            return 0, 0, 0
        revision = decode_revision(raw, stored)
        stamp = self._reader.stamp(index, revision)
        written_at = modify_index_of(revision.record) if revision.record else 0
        return revision.cause, written_at, 0 if stamp is None else stamp.time_us

    def _worth(self, key: bytes, index: int, cause: int, written_at: int, known: int) -> int:
        """Rate a change of a value that was written at ``written_at``. Its entry has the worth ``known``."""
        if not written_at or cause in _AUTOMATIC:
            return _DROP if key in self._busy else _INCIDENTAL
        if written_at <= self._hour_index:
            self._busy.pop(key, 0)
            return _DAY if written_at <= self._day_index else _HOUR
        if key in self._busy and cause != _DELETE_TREE:
            if index - written_at < self._window:
                self._busy[key] = index
                return _DROP
            del self._busy[key]
        if (
            index < self._bursts.get(key, 0)
            or known >= _LATEST
            or not (self._has_room[_LATEST] or cause == _DELETE_TREE)
        ):
            return _DROP
        later = self._later_changes(key, index, 1)
        if not later:
            return _LATEST
        is_recent = 2 * later[0] > index + self._meta.data_index
        needed = BUSY_CHANGES if is_recent else REVISIONS_KEPT
        later = self._later_changes(key, index, needed)
        if len(later) < needed:
            return _BRIEF
        if is_recent:
            self._busy[key] = index
        else:
            self._bursts[key] = later[-1]
        return _DROP

    def _later_changes(self, key: bytes, index: int, limit: int) -> list[int]:
        """Return the indexes of the key's latest changes after an index, newest first."""
        found: list[int] = []
        record = self._engine.get(KV + key) or b""
        while len(found) < limit:
            if record:
                at = modify_index_of(record)
            else:
                stop = revision_key(key, found[-1] if found else INDEX_MAX)
                with closing(
                    self._engine.scan(revision_key(key, index), stop, reverse=True)
                ) as rows:
                    row = next(rows, None)
                at = 0 if row is None else decode_revision_key(row[0])[1]
            if at <= index:
                break
            found.append(at)
            if len(found) < limit:
                change = self._engine.get(change_key(at, key))
                if change is None:  # the entry was too large to record
                    break
                record = self._reader.read(key, at, change).record
        return found

    def measure(self, entry: _Entry, limit: Share) -> Steps[None]:
        """Count the rest of an entry that takes several trims, until it exceeds a limit."""
        if entry.is_counted:
            return
        start = change_key(entry.index, entry.key) + b"\0"
        for raw, row in scan_in_chunks(self._engine.scan, start, change_stop(entry.index)):
            entry.rows += 1
            entry.size += change_bytes(raw, decode_change(raw, row))
            if entry.rows > limit.rows or entry.size > limit.size:
                return
            if not entry.rows % _ROWS_PER_STEP:
                yield

    def surplus_of(self, key: bytes) -> list[int]:
        """Return the indexes of a key's retained changes that one more would push out of the last ten."""
        start, stop = revision_key(key, 0), revision_key(key, self._meta.history_base + 1)
        with closing(self._engine.scan(start, stop, reverse=True)) as rows:
            found = [raw for raw, _ in islice(rows, REVISIONS_KEPT - 1, 2 * REVISIONS_KEPT)]
        indexes = [decode_revision_key(raw)[1] for raw in found]
        return [
            index for index in indexes if self._engine.get(retained_key(_DAY, index, key)) is None
        ]

    # -- time ---------------------------------------------------------------------------------------

    def _sample(self, index: int, time_us: int) -> None:
        """Add a sample, and drop those that a clock has overtaken by jumping back."""
        if time_us <= 0:
            return
        while self._samples and self._samples[-1][1] >= time_us:
            self._samples.pop()
        self._samples.append((index, time_us))

    def _find_lifetimes(self, time_us: int) -> None:
        """Find the indexes of an hour and a day earlier. A value older than all samples is an hour old."""
        times = [sampled_us for _, sampled_us in self._samples]
        hour, day = (
            bisect_right(times, time_us - _HOUR_US),
            bisect_right(times, time_us - 24 * _HOUR_US),
        )
        self._hour_index = self._samples[max(0, hour - 1)][0]
        self._day_index = self._samples[day - 1][0] if day else 0

    def horizon(self, is_old: Callable[[int], bool]) -> int:
        """Return the highest sampled index whose time is old, or 0."""
        found = 0
        for index, time_us in self._samples:
            if not is_old(time_us):
                break
            found = index
        return found

    def packed_samples(self, reach: int) -> bytes:
        """Return the samples from ``reach`` on, thinned so that their distance grows with their age."""
        old = len([index for index, _ in self._samples if index <= reach])
        samples = self._samples[max(0, old - 2) :]
        while len(samples) > SAMPLES_MAX:
            newest = samples[-1][1]
            spans = [
                ((samples[at + 1][1] - samples[at - 1][1]) / (newest - samples[at][1]), at)
                for at in range(1, len(samples) - 1, 2)
            ]
            dropped = {at for _, at in sorted(spans)[: len(samples) - SAMPLES_MAX * 7 // 8]}
            samples = [sample for at, sample in enumerate(samples) if at not in dropped]
        return b"".join([SAMPLE.pack(index, time_us) for index, time_us in samples])


def _is_whole_entry(indexes: list[int], at: int) -> bool:
    """Whether the neighbors of a change show that its entry has no other. A tree delete stays together."""
    return 0 < at < len(indexes) - 1 and indexes[at - 1] < indexes[at] < indexes[at + 1]


def _evictions(
    engine: Engine, state: Retention, share: Share, reach: int, excess_bytes: int
) -> Steps[tuple[tuple[int, int], ...]]:
    """Return the index up to which each worth is evicted: what is old, and then the least worth."""
    rows = sum(state.rows) - share.rows
    size = max(sum(state.sizes) - share.size, excess_bytes)
    found: list[tuple[int, int]] = []
    for worth in range(len(Worth)):
        if not state.rows[worth]:
            continue
        limit, upto = share.for_worth(worth), max(reach, state.evicted[worth])
        own_rows, own_size = state.rows[worth] - limit.rows, state.sizes[worth] - limit.size
        start, stop = retained_key(worth, state.oldest[worth]), retained_key(worth, INDEX_MAX)
        count = 0
        for raw, row in scan_in_chunks(engine.scan, start, stop):
            _, index, key = decode_retained_key(raw)
            if index > upto and max(rows, size, own_rows, own_size) <= 0:
                break
            freed = change_bytes(change_key(index, key), decode_retained(raw, row)[0])
            rows, size, own_rows, own_size = rows - 1, size - freed, own_rows - 1, own_size - freed
            upto, count = max(upto, index), count + 1
            if count >= EVICTED_ROWS_MAX:
                return (*found, (worth, upto))
            if not count % _ROWS_PER_STEP:
                yield
        if state.oldest[worth] <= upto:
            found.append((worth, upto))
    return tuple(found)
