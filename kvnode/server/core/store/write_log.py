"""Reads the history by index: the writes that it has completely, their changes, and the index of a time."""

from collections.abc import Callable, Iterator
from heapq import merge
from typing import NamedTuple

from kvnode.errors import TimeUnknown
from kvnode.server.core.store.encoding.gaps import Gap, read_gaps
from kvnode.server.core.store.encoding.history import Stamp, decode_change_key
from kvnode.server.core.store.encoding.records import CHANGES, successor
from kvnode.server.core.store.encoding.retention import (
    CHANGE_GAPS_KEY,
    NOT_RETAINED,
    Worth,
    read_samples,
    retained_key,
)
from kvnode.server.core.store.engine import scan_in_chunks
from kvnode.server.core.store.past import Instant, Past

_INDEX_BYTES = 8


class _RowRange(NamedTuple):
    """Rows of the history whose raw keys consist of ``head``, an index and a key."""

    head: bytes
    first: int
    """The lowest index whose rows may remain."""

    def raw(self, index: int, key: bytes = b"") -> bytes:
        return self.head + index.to_bytes(_INDEX_BYTES, "big") + key

    def split(self, raw: bytes) -> tuple[int, bytes]:
        return decode_change_key(raw[len(self.head) - 1 :])


class WriteLog:
    """The entries of one state of the history, in the window and beyond it."""

    def __init__(self, past: Past) -> None:
        self._past = past
        state = past.retention
        self._end = past.meta.data_index + 1
        self._window = _RowRange(CHANGES, max(past.meta.history_base, state.reach) + 1)
        self._retained = {
            worth: _RowRange(
                retained_key(worth, 0)[:-_INDEX_BYTES], max(state.oldest[worth], state.reach + 1)
            )
            for worth in Worth
            if state.rows[worth]
        }
        self._runs = [self._window, *self._retained.values()]

    def changes_before(self, before: int) -> Iterator[tuple[int, bytes]]:
        """Yield the index and key of each change below an index, in descending order. See also ``has``."""
        return merge(*[self._changes_of(run, before) for run in self._runs], reverse=True)

    def _changes_of(self, run: _RowRange, before: int) -> Iterator[tuple[int, bytes]]:
        start, stop = run.raw(run.first), run.raw(min(before, self._end))
        while rows := self._past.last_rows(start, stop):
            yield from [run.split(raw) for raw, _ in rows]
            stop = rows[-1][0]

    def has(self, index: int) -> bool:
        """Whether the history has every change of an entry. In the window, it may have changed nothing."""
        state = self._past.retention
        if index > self._past.floor or index <= state.reach:
            return self._past.floor < index < self._end
        if index == self._past.coverage.evicting:
            return False
        split_index, split_worth = state.split
        if index == split_index and (
            split_worth == NOT_RETAINED or index <= state.evicted[split_worth]
        ):
            return False
        runs = [run for worth, run in self._retained.items() if index > state.evicted[worth]]
        return any(
            index >= run.first and self._past.first_row(run.raw(index), run.raw(index + 1))
            for run in (self._window, *runs)
        )

    def complete_after(self, prefix: bytes, is_relevant: Callable[[Gap], bool]) -> int:
        """Return the index after which ``has`` is true for a prefix's writes, except in irrelevant gaps."""
        past = self._past
        state = past.retention
        gaps = read_gaps(past.engine.get, CHANGE_GAPS_KEY)
        bounds = [state.reach, past.coverage.unknown_upto, *state.evicted]
        bounds += [gap.index for gap in gaps if is_relevant(gap)]
        # An entry that is being dropped is already unusable, but its remaining keys have no gap yet.
        dropping = [past.coverage.evicting]
        if state.split[0] > past.meta.history_base and not self.has(state.split[0]):
            dropping.append(state.split[0])
        for index in filter(None, dropping):
            if is_relevant(Gap(prefix, index)) and any(self.keys_of(index, prefix)):
                bounds.append(index)
        return min(max(bounds), past.floor)

    def keys_of(self, index: int, prefix: bytes, after: bytes | None = None) -> Iterator[bytes]:
        """Yield in order the keys under a prefix that an entry changed, for which ``has`` is true."""
        first = prefix if after is None else max(prefix, after + b"\0")
        runs = [self._window] if index > self._past.floor else self._runs
        return merge(
            *[self._keys_in(run, index, first, prefix) for run in runs if index >= run.first]
        )

    def _keys_in(self, run: _RowRange, index: int, first: bytes, prefix: bytes) -> Iterator[bytes]:
        start, stop = run.raw(index, first), successor(run.raw(index, prefix)) or b""
        for raw, _ in scan_in_chunks(self._past.engine.scan, start, stop) if start < stop else ():
            yield run.split(raw)[1]

    # -- times --------------------------------------------------------------------------------------

    def oldest(self, after: int = 0) -> tuple[int, Stamp | None] | None:
        """Return the index and stamp of the oldest change after an index, or None if it does not exist."""
        found = [
            each for run in self._runs if (each := self._entry_from(run, max(run.first, after + 1)))
        ]
        return min(found, key=lambda entry: entry[0], default=None)

    def at_time(self, time_us: int) -> Instant:
        """Return the instant at which the leader's clock showed a time.

        Raises:
            TimeUnknown: The history begins later, or has changes without a time that may be later.
        """
        reach = self._past.retention.reach
        firsts, lasts = [0] if reach == 0 else [], [self._end - 1]
        unstamped = 0
        for run in self._runs:
            before, is_stamped, after = self._around(run, time_us)
            if is_stamped:
                firsts.append(before)
            else:
                unstamped = max(unstamped, before)
            lasts += [after - 1] if after else []
        for index, sampled_us in read_samples(self._past.engine.get):
            if index >= reach and sampled_us <= time_us:
                firsts.append(index)
            if index >= reach and sampled_us >= time_us:
                lasts.append(index)
        if not firsts or max(firsts) < unstamped:
            raise TimeUnknown(self._past.floor, self._past.meta.data_index)
        first = max(firsts)
        # After a clock has jumped back, the bounds can cross. Within the window no change is unknown.
        return Instant(first, first if first >= self._past.floor else max(first, min(lasts)))

    def _around(self, run: _RowRange, time_us: int) -> tuple[int, bool, int]:
        """Bisect a run, in which the changes without a stamp are the oldest.

        Returns:
            Its last index up to a time, whether that has a stamp, and its first index after the time. An
            index is 0 if there is none.
        """
        low, high, before, is_stamped, after = run.first, self._end, 0, False, 0
        while low < high:
            middle = (low + high) // 2
            index, stamp = self._entry_from(run, middle) or (high, None)
            if index >= high:
                high = middle
            elif stamp is None or stamp.time_us <= time_us:
                low, before, is_stamped = index + 1, index, stamp is not None
            else:
                high, after = middle, index
        return before, is_stamped, after

    def _entry_from(self, run: _RowRange, index: int) -> tuple[int, Stamp | None] | None:
        past = self._past
        row = past.first_row(run.raw(index), run.raw(self._end))
        if row is None:
            return None
        index, key = run.split(row[0])
        change = past.change(key, index)
        return index, None if change is None else past.stamp(key, index, change)
