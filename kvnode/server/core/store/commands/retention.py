"""The part of a trim that retains changes beyond the window, and evicts retained ones (decision 0019).

The leader chooses what to retain (``store.retention``). This module trusts it with nothing else:
whatever the plan says, each dropped deletion becomes a gap, so a read of the past is exact or fails.
"""

from contextlib import closing
from itertools import islice

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.retention_plan import RetentionPlan
from kvnode.server.core.store.encoding.gaps import GapTree
from kvnode.server.core.store.encoding.history import (
    REVISION_HEAD,
    change_bytes,
    change_key,
    decode_change,
    decode_change_key,
    decode_inline,
    decode_stamp_row,
    encode_revision,
    is_inline,
    revision_key,
    stamp_key,
)
from kvnode.server.core.store.encoding.records import KV, create_index_of
from kvnode.server.core.store.encoding.retention import (
    CHANGE_GAPS_KEY,
    COVERAGE_KEY,
    DELETION_GAPS_KEY,
    GAPS_KEY,
    NOT_RETAINED,
    SAMPLE,
    SAMPLES_KEY,
    STATE_KEY,
    Coverage,
    PrefixGap,
    Retention,
    Worth,
    decode_retained,
    decode_retained_key,
    encode_retained,
    encode_summary,
    gaps_row,
    read_coverage,
    read_prefix_gaps,
    retained_key,
)
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.engine import Row

EVICTED_ROWS_MAX = 2000
"""Maximum number of retained rows that one trim evicts. Later trims remove the rest.

It is not ``Final``, because tests could not change it in the compiled build.
"""


class Retainer:
    """Carries out the plan of one trim."""

    def __init__(
        self, batch: Batch, plan: RetentionPlan | None, state: Retention, level: int
    ) -> None:
        """Without a plan, nothing is retained and the past ends with the window."""
        self._batch = batch
        self._plan = plan or RetentionPlan(reach=INT64_MAX)
        self._state = state
        self._rows, self._sizes = list(state.rows), list(state.sizes)
        self._evicted, self._oldest = list(state.evicted), list(state.oldest)
        self._split = state.split
        self._level = level
        self._coverage = read_coverage(batch.get, batch.history_floor)
        self._dropped: dict[bytes, int] = {}
        """The index of the latest dropped change of each key."""
        self._dropped_deletions: dict[bytes, int] = {}
        self._prefix_gaps: list[PrefixGap] = []
        if state.floor != batch.history_floor:  # something has dropped changes without naming them
            self._prefix_gaps.append((b"", batch.history_floor))

    def retain_or_drop(self, rows: list[Row]) -> Steps[set[bytes]]:
        """Retain or drop rows of ``CHANGES``, and return the raw keys of those whose revision must stay."""
        if not rows:
            return set()
        worths = dict(self._plan.retain) | dict([self._split])
        worths = {
            index: worth
            for index, worth in worths.items()
            if worth != NOT_RETAINED and index > max(self._state.reach, self._evicted[worth])
        }
        last = decode_change_key(rows[-1][0])[0]
        self._split = last, worths.get(last, NOT_RETAINED)
        spared: set[bytes] = set()
        for raw, row in rows:
            index, key = decode_change_key(raw)
            if index in worths:
                self._retain(worths[index], raw, row)
                spared.add(raw)
            elif is_inline(row):  # it cannot be a deletion
                self._dropped[key] = index
                continue
            else:
                self._note_dropped(index, key, decode_change(raw, row))
            yield
        return spared

    def _retain(self, worth: int, raw: bytes, row: bytes) -> None:
        batch, (index, key) = self._batch, decode_change_key(raw)
        if is_inline(row):
            revision, by_key = decode_inline(raw, row), revision_key(key, index)
            batch.overlay[by_key] = encode_revision(by_key, revision.stored_cause, revision.record)
            stamp = revision.stamp
        else:
            stored = batch.get(stamp_key(index))
            stamp = b"" if stored is None else decode_stamp_row(stamp_key(index), stored)
        size, retained = decode_change(raw, row), retained_key(worth, index, key)
        batch.overlay[retained] = encode_retained(retained, size, stamp)
        if not self._rows[worth]:
            self._oldest[worth] = index
        self._rows[worth] += 1
        self._sizes[worth] += change_bytes(raw, size)

    def _note_dropped(self, index: int, key: bytes, size: int) -> None:
        """Note a change, and also a deletion unless the key's current record shows that it survived."""
        self._dropped[key] = max(index, self._dropped.get(key, 0))
        if size > REVISION_HEAD.size:
            current = self._batch.get(KV + key)
            if current is None or create_index_of(current) >= index:
                self._dropped_deletions[key] = max(index, self._dropped_deletions.get(key, 0))

    def finish(self, *, is_interrupted: bool) -> Steps[None]:
        """Evict, and store the summary. ``is_interrupted``: changes up to the new floor were not recorded."""
        batch, plan, left = self._batch, self._plan, EVICTED_ROWS_MAX
        for worth, upto in plan.evict:
            upto = min(upto, self._split[0])
            rows = self._retained(worth, self._oldest[worth], upto, left + 1)
            is_unfinished = len(rows) > left
            oldest = decode_retained_key(rows.pop()[0])[1] if is_unfinished else upto + 1
            self._oldest[worth] = max(self._oldest[worth], oldest)
            self._evicted[worth] = max(self._evicted[worth], upto)
            left -= len(rows)
            yield from self._evict(rows)
        reach = max(self._state.reach, min(plan.reach, batch.history_floor))
        if self._level >= Feature.SUBTREE_RETENTION.level:
            evicting = yield from self._evict_surplus(left)
            yield from self._add_gaps(DELETION_GAPS_KEY, self._dropped_deletions, reach)
            yield from self._add_gaps(CHANGE_GAPS_KEY, self._dropped, reach)
            unknown_upto = batch.history_floor if is_interrupted else self._coverage.unknown_upto
            coverage = Coverage(batch.history_floor, unknown_upto, evicting)
            batch.overlay[COVERAGE_KEY] = encode_summary(COVERAGE_KEY, coverage)
        else:
            yield from self._evict_surplus_of_one_key()
            self._prefix_gaps += self._dropped_deletions.items()
        if is_interrupted:
            self._prefix_gaps.append((b"", batch.history_floor))
        if self._prefix_gaps:
            gaps = [*read_prefix_gaps(batch.get), *self._prefix_gaps]
            batch.overlay[GAPS_KEY] = gaps_row(gaps, reach)
        if plan.samples and not len(plan.samples) % SAMPLE.size:
            batch.overlay[SAMPLES_KEY] = encode_summary(SAMPLES_KEY, plan.samples)
        counters = tuple(self._rows), tuple(self._sizes), tuple(self._evicted), tuple(self._oldest)
        state = Retention(reach, batch.history_floor, *counters, self._split)
        batch.overlay[STATE_KEY] = encode_summary(STATE_KEY, state)

    def _evict_surplus(self, rows_max: int) -> Steps[int]:
        """Evict whole entries, up to a number of rows. Return the index of an unfinished one, or 0."""
        rows: list[Row] = []
        unfinished = 0
        worths = [worth for worth, count in enumerate(self._rows) if count]
        for index in dict.fromkeys(filter(None, (self._coverage.evicting, *self._plan.surplus))):
            if index == self._split[0]:  # its changes that are still in the window are dropped too
                self._split = index, NOT_RETAINED
            for worth in worths:
                if found := self._retained(worth, index, index, rows_max + 1):
                    rows += found
                    break
            if len(rows) > rows_max:
                unfinished = index
                break
            yield
        yield from self._evict(rows[:rows_max])
        return unfinished

    def _evict_surplus_of_one_key(self) -> Steps[None]:
        """Apply ``RetentionPlan.surplus`` as feature level 4 defines it."""
        for index in self._plan.surplus:
            for worth in Worth:
                rows = self._retained(worth, index, index, 2)
                if len(rows) == 1 and index <= self._batch.history_base:
                    yield from self._evict(rows)
            yield

    def _add_gaps(self, raw: bytes, dropped: dict[bytes, int], reach: int) -> Steps[None]:
        if dropped:
            row = yield from GapTree(self._batch.get, raw, reach, self._level).row_with(dropped)
            self._batch.overlay[raw] = row

    def _retained(self, worth: int, first: int, last: int, limit: int) -> list[Row]:
        start, stop = retained_key(worth, first), retained_key(worth, last + 1)
        with closing(self._batch.scan_in_order(start, max(start, stop))) as rows:
            return list(islice(rows, limit))

    def _evict(self, rows: list[Row]) -> Steps[None]:
        overlay = self._batch.overlay
        for raw, row in rows:
            (worth, index, key), (size, _) = decode_retained_key(raw), decode_retained(raw, row)
            overlay[raw] = overlay[revision_key(key, index)] = None
            self._rows[worth] -= 1
            self._sizes[worth] -= change_bytes(change_key(index, key), size)
            self._note_dropped(index, key, size)
            yield
