"""Chooses the writes that are retained when they leave the window.

A write is retained unless one of these applies:

- It exceeds the whole share, so it would displace all other writes and then itself.
- It is *superseded*: each value that it replaced lived for less than an hour, and the window has ten later
  changes of each key. That drops heartbeats and locks, but not the first write of a runaway script.
- Writes of its worth arrive faster than their allowance. Retaining a change costs about as much as making
  it, so a flood must not be retained only to be evicted seconds later.

When a flood has used up an allowance, its subtree is the largest in the trim and gives way, and its keys
merge into a gap. Its further writes are *churn*, which is cheap to drop and leaves the other allowances to
the other subtrees. A gap outlasts its flood, so it does not show that a write belongs to one. Each *stream*
of churn therefore has its own allowance: the creations, the updates or the deletions in one gap. An edit
after an import competes neither with that import nor with a queue elsewhere.
"""

import math
from bisect import bisect_left
from contextlib import closing
from itertools import islice
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.commands.history import TRIM_ROWS_MAX
from kvnode.server.core.store.encoding.gaps import Gap, GapTree
from kvnode.server.core.store.encoding.history import (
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
from kvnode.server.core.store.encoding.records import CHANGES, KV, Cause, key_range, modify_index_of
from kvnode.server.core.store.encoding.retention import Worth
from kvnode.server.core.store.engine import Engine, Row, scan_in_chunks
from kvnode.server.core.store.retention.samples import Samples
from kvnode.server.core.store.retention.share import Share
from kvnode.server.core.store.retention.subtrees import EntryChanges, first_to_give_way
from kvnode.server.core.store.revisions import RevisionReader, trim_bound
from kvnode.server.core.store.store import read_meta

_DROPPED: Final = -1
CHURN: Final = int(Worth.INCIDENTAL)
BRIEF: Final = int(Worth.BRIEF)
LASTING: Final = int(Worth.HOUR)
"""The worth of a write that replaces a value that lived for an hour."""
LARGE_DELETE: Final = int(Worth.DAY)
"""The worth of a large tree delete, move or prune. It needs no allowance."""

REVISIONS_KEPT: Final = 10
_ALLOWANCES: Final = {BRIEF: 1 / 4, LASTING: 1.0}
"""The part of the share that the changes of each worth may fill at once, and again every ``_REFILL_US``."""
_CHURN_ALLOWANCE: Final = 1 / 16
"""The corresponding part for churn. The active streams divide it equally."""
_REFILL_US: Final = 600_000_000
_ROWS_PER_TRIM_MIN: Final = 128
"""A trim retains this many changes beyond an allowance, for the subtrees that did not use it up."""
_LARGE_DIVISOR: Final = 500
"""A delete is large if it exceeds this fraction of the share. By default that is 150 keys, which is more than
the transactions of a queue's consumer can delete.
"""
_DELETING: Final = frozenset({int(Cause.DELETE), int(Cause.DELETE_TREE), int(Cause.MOVE)})
_SAMPLE_PAUSE_US: Final = 10_000_000
_HOUR_US: Final = 3_600_000_000
_CACHED_KEYS_MAX: Final = 50_000
_ROWS_PER_STEP: Final = 32
_BYTES_PER_SCANNED_ROW: Final = 512
"""Scanning one row of the window costs less than following a key's changes from a value of this size."""

_Stream = tuple[bytes, int, int]
"""The prefix and the lengths of a gap, and one of the following kinds of change."""
_CREATION: Final = 0
_UPDATE: Final = 1
_DELETION: Final = 2


class Allowances:
    """Limits the rate at which changes are retained.

    It counts the time at which they were made. A flood can push a week of edits out of the window in seconds,
    and those are no flood themselves.
    """

    def __init__(self) -> None:
        self._left = [math.inf] * len(Worth)
        """The rows that are left of each allowance."""
        self._churn_limit = 0
        self._churn_used: dict[_Stream, float] = {}
        """The rows that each stream has used. A stream is active until they are refilled."""
        self._time_us = 0

    def refill(self, share: Share, time_us: int) -> None:
        """Advance to the time of a change."""
        refilled = max(0, time_us - self._time_us) / _REFILL_US
        self._time_us = time_us
        for worth, part in _ALLOWANCES.items():
            limit = share.rows * part
            self._left[worth] = min(limit, self._left[worth] + limit * refilled)
        self._churn_limit = int(share.rows * _CHURN_ALLOWANCE)
        limit = self._churn_limit / max(1, len(self._churn_used))
        for stream, used in list(self._churn_used.items()):
            self._churn_used[stream] = min(used, limit) - limit * refilled
            if self._churn_used[stream] <= 0:
                del self._churn_used[stream]

    def take_churn(self, stream: _Stream, rows: int) -> bool:
        """Use a number of rows of a stream's allowance if it has all of them, and return whether it had."""
        used = self._churn_used.get(stream, 0.0) + rows
        if used * max(1, len(self._churn_used)) > self._churn_limit:
            return False
        self._churn_used[stream] = used
        return True

    def take(self, worth: int, rows: int) -> int:
        """Use up to a number of rows, and return how many were available."""
        if self._left[worth] < 1:
            return 0
        granted = min(rows, int(self._left[worth]))
        self._left[worth] -= granted
        return granted


class TrimmedChanges:
    """Reads the changes that one trim removes from the window, and samples their times."""

    def __init__(
        self,
        engine: Engine,
        share: Share,
        gaps: GapTree,
        samples: Samples,
        allowances: Allowances,
        superseded_below: dict[bytes, int],
    ) -> None:
        """``superseded_below`` caches, across trims, the index of the tenth-latest change of each key."""
        self._engine = engine
        self._reader = RevisionReader(engine)
        self._window_rows = read_meta(engine).history_rows
        self._share = share
        self._gaps = gaps
        self._samples = samples
        self._allowances = allowances
        self._superseded_below = superseded_below
        self._hour_index = 0
        """The index of an hour before the change that is being read."""
        self._deletes: set[int] = set()
        """The indexes of the entries that delete a key and change several."""
        self._streams: dict[int, _Stream] = {}
        """The stream of each entry that is rated as churn, by index."""
        self._has_scanned_window = False
        """Whether ``_superseded_below`` has every key with enough changes."""

    def choose(self, oldest: list[Row], decided: int) -> Steps[list[EntryChanges]]:
        """Return the writes to retain among ``oldest_changes``, except the entry at the index ``decided``."""
        if not oldest:
            return []
        start = oldest[-1][0] + b"\0"
        with closing(self._engine.scan(start, change_stop(trim_bound(oldest)))) as rest:
            rows = (oldest + list(islice(rest, TRIM_ROWS_MAX)))[:TRIM_ROWS_MAX]
        self._allowances.refill(self._share, self._summary(*rows[-1])[2])
        yield from self._scan_window_if_cheaper(rows)
        worths = yield from self._rate(rows, decided)
        writes = [_write_at(rows, index, worth) for index, worth in worths.items()]
        if len(rows) == TRIM_ROWS_MAX and writes and writes[-1].index == trim_bound(rows):
            yield from self._count_rest(writes[-1], rows[-1][0])
        by_worth: list[list[EntryChanges]] = [[] for _ in Worth]
        for write in writes:
            if write.index in self._deletes and self._exceeds(write, _LARGE_DIVISOR):
                write.worth = LARGE_DELETE
            if write.worth != _DROPPED and not self._exceeds(write, 1):
                by_worth[write.worth].append(write)
        chosen = by_worth[LARGE_DELETE]
        for write in by_worth[CHURN]:  # one row of each is already counted
            if write.rows == 1 or self._allowances.take_churn(
                self._streams[write.index], write.rows - 1
            ):
                chosen.append(write)
        for worth in (BRIEF, LASTING):
            allowed = yield from self._within_allowance(worth, by_worth[worth])
            chosen += allowed
        return chosen

    def _exceeds(self, write: EntryChanges, divisor: int) -> bool:
        return write.rows * divisor > self._share.rows or write.size * divisor > self._share.size

    def _within_allowance(
        self, worth: int, writes: list[EntryChanges]
    ) -> Steps[list[EntryChanges]]:
        rows = sum([write.rows for write in writes])
        excess = rows - self._allowances.take(worth, rows) - _ROWS_PER_TRIM_MIN
        surplus = yield from first_to_give_way(writes, excess, by_size=False)
        dropped = set(surplus)
        return [write for write in writes if write not in dropped]

    def _rate(self, rows: list[Row], decided: int) -> Steps[dict[int, int]]:
        """Return the worth of each entry that may be retained, which is the highest among its changes."""
        worths: dict[int, int] = {}
        sampled_us = last_us = last_index = 0
        worth = _DROPPED
        for number, (raw, row) in enumerate(rows):
            index, key = decode_change_key(raw)
            if index == decided:
                continue
            cause, written_at, time_us = inline_summary(row) or self._summary(raw, row)
            if index != last_index:
                if time_us - sampled_us >= _SAMPLE_PAUSE_US:
                    self._samples.add(last_index, last_us)
                    self._samples.add(index - 1, time_us - 2)  # keeps the bit that confirms it
                    self._hour_index = self._samples.index_at(time_us - _HOUR_US)
                    sampled_us = time_us
                last_index = index
                last_us = time_us
                worth = _DROPPED
            elif cause in _DELETING:
                self._deletes.add(index)
                worths[index] = worth  # its size may still make it a large delete
            if 0 < written_at <= self._hour_index:
                worth = worths[index] = LASTING
            elif worth < BRIEF and index >= self._superseded_below.get(key, 0):
                gap = self._gaps.find(key)
                rating = BRIEF
                if gap is not None and gap.widened_at:
                    is_allowed = worth < CHURN and self._take_churn(index, gap, cause, written_at)
                    rating = CHURN if is_allowed else _DROPPED
                if rating != _DROPPED:
                    if not self._is_superseded(key, index):
                        worth = worths[index] = rating
                    yield
            if not number % _ROWS_PER_STEP:
                yield
        self._samples.add(last_index, last_us)
        return worths

    def _take_churn(self, index: int, gap: Gap, cause: int, written_at: int) -> bool:
        """Charge a change to its stream, and return whether it is within the allowance."""
        kind = _DELETION if cause in _DELETING else _UPDATE if written_at else _CREATION
        stream = gap.prefix, gap.lengths, kind
        if not self._allowances.take_churn(stream, 1):
            return False
        self._streams[index] = stream
        return True

    def _summary(self, raw: bytes, row: bytes) -> tuple[int, int, int]:
        """Return a change's cause, the index at which the replaced value was written or 0, and its time."""
        summary = inline_summary(row)
        if summary is not None:
            return summary
        index, key = decode_change_key(raw)
        by_key = revision_key(key, index)
        stored = self._engine.get(by_key)
        if stored is None:  # an earlier leader's trim was applied meanwhile
            return 0, 0, 0
        revision = decode_revision(by_key, stored)
        stamp = self._reader.stamp(index, revision)
        written_at = modify_index_of(revision.record) if revision.record else 0
        return revision.cause, written_at, 0 if stamp is None else stamp.time_us

    def _scan_window_if_cheaper(self, rows: list[Row]) -> Steps[None]:
        """Count the changes of all keys if the window consists of a few large values.

        ``_is_superseded`` would read up to ten whole values for each change, and this scan reads none.
        """
        size = sum([decode_change(raw, row) for raw, row in rows])
        if self._window_rows * _BYTES_PER_SCANNED_ROW > size:
            return
        indexes: dict[bytes, list[int]] = {}
        window = scan_in_chunks(self._engine.scan, rows[0][0], key_range(CHANGES, b"")[1])
        # New changes arrive between the steps, possibly faster than they are scanned.
        for number, (raw, _) in enumerate(islice(window, self._window_rows)):
            index, key = decode_change_key(raw)
            indexes.setdefault(key, []).append(index)
            if not number % _ROWS_PER_STEP:
                yield
        self._superseded_below.clear()
        for key, changed_at in indexes.items():
            if len(changed_at) > REVISIONS_KEPT:
                self._superseded_below[key] = changed_at[-REVISIONS_KEPT]
        self._has_scanned_window = True

    def _is_superseded(self, key: bytes, index: int) -> bool:
        """Whether a key has ``REVISIONS_KEPT`` changes after an index. It follows them from the latest."""
        if self._has_scanned_window:
            return False
        record = self._engine.get(KV + key) or b""
        at = INDEX_MAX
        for _ in range(REVISIONS_KEPT):
            at = modify_index_of(record) if record else self._last_indexed(key, index, at)
            change = self._engine.get(change_key(at, key)) if at > index else None
            if change is None:  # there is no further change, or its entry was too large to record
                return False
            record = self._reader.read(key, at, change).record
        if len(self._superseded_below) >= _CACHED_KEYS_MAX:
            self._superseded_below.clear()
        self._superseded_below[key] = at
        return True

    def _last_indexed(self, key: bytes, first: int, stop: int) -> int:
        """Return the index of a key's last indexed change in a range, or 0. Every deletion is indexed."""
        scan = self._engine.scan(revision_key(key, first), revision_key(key, stop), reverse=True)
        with closing(scan) as rows:
            row = next(rows, None)
        return 0 if row is None else decode_revision_key(row[0])[1]

    def _count_rest(self, write: EntryChanges, after: bytes) -> Steps[None]:
        """Count the rest of a write that takes several trims, until it exceeds the share."""
        for raw, row in scan_in_chunks(self._engine.scan, after + b"\0", change_stop(write.index)):
            _count(write, raw, row)
            if self._exceeds(write, 1):
                return
            if not write.rows % _ROWS_PER_STEP:
                yield


def _write_at(rows: list[Row], index: int, worth: int) -> EntryChanges:
    """Return the write that consists of the rows with an index."""
    first = bisect_left(rows, (change_key(index, b""), b""))
    stop = bisect_left(rows, (change_stop(index), b""), first)
    write = EntryChanges(index, decode_change_key(rows[first][0])[1], worth)
    for raw, row in rows[first:stop]:
        _count(write, raw, row)
    return write


def _count(write: EntryChanges, raw: bytes, row: bytes) -> None:
    write.add(decode_change_key(raw)[1], change_bytes(raw, decode_change(raw, row)))
