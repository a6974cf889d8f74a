"""Large batches on their way into RocksDB, a few rows at a time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from heapq import merge
from itertools import chain, islice, pairwise
from typing import Any, Final

from kvnode.store.engine import Write
from kvnode.store.steps import Steps, drained

PART_ROWS: Final = 20
"""Rows added to a large batch in one step."""
RUN_ROWS: Final = 2048
"""Rows that are sorted in one step."""
WRITE_OVERHEAD: Final = 64
"""Bytes counted per write besides key and value; more than the buffer needs, so that miles are short."""


def add_rows(writes: Any, batch: Iterable[Write]) -> int:
    """Add to a batch of RocksDB's; return about how many bytes of a write buffer that takes."""
    size = 0
    for key, value in batch:
        if value is None:
            del writes[key]
        else:
            writes[key] = value
            size += len(value)
        size += len(key) + WRITE_OVERHEAD
    return size


def add_in_order(table: Any, batch: Iterable[Write]) -> Steps[None]:
    """Add a batch to a table that is being written, which wants its rows in byte order."""
    for runs in (yield from _sorted_runs(batch)):
        follow = all(one[-1] < other[0] for one, other in pairwise(runs))
        each = [drained(run) for run in runs]
        rows = chain(*each) if follow else merge(*each)
        while part := list(islice(rows, PART_ROWS)):
            add_rows(table, part)
            yield


def _sorted_runs(batch: Iterable[Write]) -> Steps[list[list[list[Write]]]]:
    """Cut a batch into sorted runs, apart by the first byte of their keys: there most rows come in order."""
    parts: defaultdict[int, list[list[Write]]] = defaultdict(lambda: [[]])
    rows = iter(batch)
    while some := list(islice(rows, PART_ROWS)):
        for row in some:
            runs = parts[row[0][0]]
            if len(runs[-1]) == RUN_ROWS:
                runs[-1].sort()
                runs.append([])
            runs[-1].append(row)
        yield
    for runs in parts.values():
        runs[-1].sort()
        yield
    return [parts[first] for first in sorted(parts)]
