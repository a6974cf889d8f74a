"""The part of a trim that retains changes beyond the window, and evicts retained ones (decision 0019).

The leader chooses what to retain (``store.retention_policy``). This module trusts it with nothing else:
whatever the plan says, each dropped deletion becomes a gap, so a read of the past is exact or fails.
"""

from __future__ import annotations

from contextlib import closing
from itertools import islice

from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.retention_plan import RetentionPlan
from kvnode.store.encoding.history import (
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
from kvnode.store.encoding.records import KV, create_index_of
from kvnode.store.encoding.retention import (
    GAPS_KEY,
    NOT_RETAINED,
    SAMPLE,
    SAMPLES_KEY,
    STATE_KEY,
    Gap,
    Retention,
    Worth,
    decode_retained,
    decode_retained_key,
    encode_retained,
    encode_summary,
    gaps_row,
    read_gaps,
    retained_key,
)
from kvnode.store.encoding.validation import INT64_MAX
from kvnode.store.engine import Row

EVICTED_ROWS_MAX = 2000
"""Maximum number of retained rows that one trim evicts by age. Later trims remove the rest.

It is not ``Final``, because tests could not change it in the compiled build.
"""


class Retainer:
    """Carries out the plan of one trim."""

    def __init__(self, batch: Batch, plan: RetentionPlan | None, state: Retention) -> None:
        """Without a plan, nothing is retained and the past ends with the window."""
        self._batch = batch
        self._plan = plan or RetentionPlan(reach=INT64_MAX)
        self._state = state
        self._rows, self._sizes = list(state.rows), list(state.sizes)
        self._evicted, self._oldest = list(state.evicted), list(state.oldest)
        self._split = state.split
        self._gaps: list[Gap] = []
        if state.floor != batch.history_floor:  # something has dropped changes without naming them
            self._gaps.append((b"", batch.history_floor))

    def sort(self, rows: list[Row]) -> Steps[set[bytes]]:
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
        starts = {change_key(index, b"") for index in worths}
        width = len(change_key(0, b""))
        spared: set[bytes] = set()
        for raw, row in rows:
            if is_inline(row) and not (starts and raw[:width] in starts):
                continue  # an inline change never deletes its key, so dropping it needs no further work
            index, key = decode_change_key(raw)
            if index in worths:
                self._retain(worths[index], raw, row)
                spared.add(raw)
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
        """Record a gap, unless the key's current record shows that it survived the change."""
        if size > REVISION_HEAD.size:
            current = self._batch.get(KV + key)
            if current is None or create_index_of(current) >= index:
                self._gaps.append((key, index))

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
        for index in plan.surplus:
            for each in Worth:
                rows = self._retained(each, index, index, 2)
                if len(rows) == 1 and index <= batch.history_base:
                    yield from self._evict(rows)
            yield
        reach = max(self._state.reach, min(plan.reach, batch.history_floor))
        if is_interrupted:
            self._gaps.append((b"", batch.history_floor))
        if self._gaps:
            batch.overlay[GAPS_KEY] = gaps_row([*read_gaps(batch.get), *self._gaps], reach)
        if plan.samples and not len(plan.samples) % SAMPLE.size:
            batch.overlay[SAMPLES_KEY] = encode_summary(SAMPLES_KEY, plan.samples)
        counters = tuple(self._rows), tuple(self._sizes), tuple(self._evicted), tuple(self._oldest)
        state = Retention(reach, batch.history_floor, *counters, self._split)
        batch.overlay[STATE_KEY] = encode_summary(STATE_KEY, state)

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
