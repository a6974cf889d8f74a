"""Sorts the rows of a table, in steps, and in little memory however many they are.

As objects a row takes 150 bytes besides its own: the deletion of a million keys with their history took 650
MiB. So rows are sorted in runs, which are put aside as bytes, and merged in the end.
"""

from __future__ import annotations

import marshal
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice, pairwise, repeat
from typing import IO, Final

from kvnode.disk.rocks.batches import PART_ROWS, WRITE_OVERHEAD
from kvnode.scheduling.steps import STEPS, Steps
from kvnode.store.engine import Write

RUN_BYTES: Final = 256 * 1024
"""Sorted and put aside in one step: 1 to 2 ms."""
_BLOCKS: Final = 16
"""Of a run. While runs are merged, one block of each is in memory."""


class _Run:
    """Some rows, whose keys begin with the same byte."""

    __slots__ = ("blocks", "first", "last", "rows", "size")

    def __init__(self) -> None:
        self.rows: list[Write] = []
        self.size = 0
        self.first = self.last = b""
        self.blocks: list[tuple[int, int]] = []
        """Place and length in the file, once the rows are put aside."""

    def put_aside(self, file: IO[bytes]) -> Steps[None]:
        rows, self.rows = sorted(self.rows), []
        self.first, self.last = rows[0][0], rows[-1][0]
        # zlib's checksum guards all of it. Deletions are compressed: they have to fit on a full volume.
        level = 1 if rows[0][1] is None else 0
        length = len(rows) // _BLOCKS + 1
        for at in range(0, len(rows), length):
            block = zlib.compress(marshal.dumps(rows[at : at + length]), level)
            self.blocks.append((file.tell(), file.write(block)))
        yield from repeat(None, STEPS)  # it took as long as so many: time to look at the clock

    def read(self, file: IO[bytes]) -> Iterator[Write]:
        for place, length in self.blocks:
            file.seek(place)
            yield from marshal.loads(zlib.decompress(file.read(length)))


def in_order(batch: Iterable[Write], file: IO[bytes]) -> Steps[Iterator[Write]]:
    """Take all rows, no key twice, and return them in byte order; they wait in an empty ``file``."""
    # Apart by the first byte of their keys: there most rows come in order, and need no merging.
    kinds: defaultdict[int, list[_Run]] = defaultdict(list)
    rows = iter(batch)
    while some := list(islice(rows, PART_ROWS)):
        for row in some:
            runs = kinds[row[0][0]]
            if not runs or runs[-1].blocks:
                runs.append(_Run())
            run = runs[-1]
            run.rows.append(row)
            run.size += len(row[0]) + len(row[1] or b"") + WRITE_OVERHEAD
            if run.size >= RUN_BYTES:
                yield from run.put_aside(file)
        yield
    for runs in kinds.values():
        if runs[-1].rows:
            yield from runs[-1].put_aside(file)
    parts: list[Iterable[Write]] = []
    for first in sorted(kinds):
        parts.append((yield from _merged(kinds[first], file)))  # noqa: PERF401
    return chain.from_iterable(parts)


def _merged(runs: list[_Run], file: IO[bytes]) -> Steps[Iterable[Write]]:
    each = [run.read(file) for run in runs]
    if all(one.last < other.first for one, other in pairwise(runs)):
        return chain.from_iterable(each)
    begun: list[Iterable[Write]] = []
    for rows in each:  # else the first row of all would read a block of each
        begun.append(chain([next(rows)], rows))
        yield
    return merge(*begun)
