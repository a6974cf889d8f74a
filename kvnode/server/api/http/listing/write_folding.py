"""Folds the repetitive writes of applications, so that people's writes stand out in the log.

Writes are *alike* if the same token did the same to the same number of keys, whose names differ
only in IDs. Ten or more alike writes, each within ten minutes of the next, become one row.

The rule compares names instead of folders, because people often share a token and a folder with an
application: the delete of ``shop/banner`` must not vanish among those of ``shop/job-17``.
"""

import re
from collections import OrderedDict
from collections.abc import Hashable
from heapq import heappush, heappushpop
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.kv_serializers import stamp_json
from kvnode.server.api.http.listing.write_summary import WriteSummary
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.store.encoding.history import Stamp
from kvnode.server.core.store.encoding.retention import common_prefix

WRITES_MIN: Final = 10
PAUSE_MAX_US: Final = 600_000_000
OPEN_SERIES_MAX: Final = 2048
"""Limits the memory. Beyond it, series end early, which yields more rows but loses no write."""
_ID: Final = re.compile(rb"(?<![A-Za-z])(?:[A-Za-z]*\d|[A-Fa-f]{8})[^/]*")
"""An ID reaches from a word with a digit, or a long hexadecimal word, to the next slash."""


class FoldedRow(NamedTuple):
    """One write, or a series under its newest write."""

    newest_index: int
    write: WriteSummary
    folded_field: bytes = b""


class _AlikeWrites:
    """Consecutive alike writes, which arrive newest first."""

    def __init__(self, newest: WriteSummary) -> None:
        self.newest = newest
        self.oldest_us = 0
        self._oldest_index = 0
        self._count = 0
        self._prefix = newest.prefix
        self._unfolded: list[WriteSummary] = []

    def add(self, write: WriteSummary, time_us: int) -> None:
        self._count += 1
        self.oldest_us = time_us
        self._oldest_index = write.index
        if not write.prefix.startswith(self._prefix):
            self._prefix = common_prefix(self._prefix, write.prefix)
        if self._count < WRITES_MIN:
            self._unfolded.append(write)
        else:
            self._unfolded.clear()

    def rows(self) -> list[FoldedRow]:
        if self._unfolded:
            return [FoldedRow(write.index, write) for write in self._unfolded]
        field = b',"Folded":{"Writes":%d,"Index":%d%b,"Prefix":%b}' % (
            self._count,
            self._oldest_index,
            stamp_json(Stamp(self.oldest_us, "")),
            json_string(self._prefix),
        )
        return [FoldedRow(self.newest.index, self.newest, field)]


class WriteFolder:
    """Takes writes, newest first, and collects the newest ``limit`` rows below the index ``before``."""

    def __init__(self, before: int, limit: int) -> None:
        self._before = before
        self._limit = limit
        self._open = OrderedDict[Hashable, _AlikeWrites]()
        """The series that an older write may extend. The one extended longest ago comes first."""
        self._rows: list[FoldedRow] = []
        """A heap, with the oldest row on top."""

    def add(self, write: WriteSummary) -> None:
        """Add a write that is older than all previous ones."""
        if write.stamp is None:  # without a time, nothing shows that it is repetitive
            self._collect([FoldedRow(write.index, write)])
            return
        time_us = write.stamp.time_us
        likeness: tuple[object, ...] = (
            write.stamp.author,
            frozenset(write.causes),
            (write.created, write.changed, write.deleted),
            *[_ID.sub(b"0", name) for name in write.names],
        )
        series = self._open.pop(likeness, None)
        if series is not None and series.oldest_us - time_us > PAUSE_MAX_US:
            self._collect(series.rows())
            series = None
        series = series or _AlikeWrites(write)
        series.add(write, time_us)
        self._open[likeness] = series
        if len(self._open) > OPEN_SERIES_MAX:
            self._close_idlest()

    def finish(self) -> Steps[list[FoldedRow]]:
        """End all series, and return the rows, newest first."""
        while self._open:
            self._close_idlest()
            yield
        return sorted(self._rows, reverse=True)

    def _close_idlest(self) -> None:
        _, series = self._open.popitem(last=False)
        self._collect(series.rows())

    def _collect(self, rows: list[FoldedRow]) -> None:
        for row in rows:
            if row.newest_index >= self._before:
                continue
            if len(self._rows) < self._limit:
                heappush(self._rows, row)
            else:
                heappushpop(self._rows, row)
