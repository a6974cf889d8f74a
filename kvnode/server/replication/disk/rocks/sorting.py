"""An external merge sort for the rows of an SST file, which runs in steps and in little memory.

As Python objects, rows have 150 bytes of overhead each: deleting a million keys with their history
would take 650 MiB. So rows are sorted in runs, spilled to a file, and merged at the end.
"""

import marshal
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice, pairwise, repeat
from typing import IO, Final

from kvnode.common.scheduling.steps import DEFAULT_STRIDE, Steps
from kvnode.server.core.store.engine import Write
from kvnode.server.replication.disk.rocks.batches import PART_ROWS, WRITE_OVERHEAD

RUN_BYTES: Final = 256 * 1024
"""The size of a run. It is sorted and spilled in one step of 1 to 2 ms."""
_BLOCKS: Final = 16
"""The number of blocks per run. During the merge, one block of each run is in memory."""


class _SortedRun:
    """A run of rows whose keys start with the same byte."""

    __slots__ = ("blocks", "first", "last", "rows", "size")

    def __init__(self) -> None:
        self.rows: list[Write] = []
        self.size = 0
        self.first = self.last = b""
        self.blocks: list[tuple[int, int]] = []
        """The offset and length of each block in the file, once the run has been spilled."""

    def spill(self, file: IO[bytes]) -> Steps[None]:
        rows, self.rows = sorted(self.rows), []
        self.first, self.last = rows[0][0], rows[-1][0]
        # zlib also provides a checksum. Deletions are compressed because they must fit on a full
        # volume.
        level = 1 if rows[0][1] is None else 0
        length = len(rows) // _BLOCKS + 1
        for at in range(0, len(rows), length):
            block = zlib.compress(marshal.dumps(rows[at : at + length]), level)
            self.blocks.append((file.tell(), file.write(block)))
        # count as a whole stride, so that the time budget is checked
        yield from repeat(None, DEFAULT_STRIDE)

    def read(self, file: IO[bytes]) -> Iterator[Write]:
        for offset, length in self.blocks:
            file.seek(offset)
            yield from marshal.loads(zlib.decompress(file.read(length)))


def in_order(batch: Iterable[Write], file: IO[bytes]) -> Steps[Iterator[Write]]:
    """Sort rows with unique keys, and return an iterator over them. Runs are spilled to the empty
    ``file``.
    """
    # Group by the first key byte. Within a group, most rows arrive in order and need no merging.
    kinds: defaultdict[int, list[_SortedRun]] = defaultdict(list)
    rows = iter(batch)
    while chunk := list(islice(rows, PART_ROWS)):
        for row in chunk:
            runs = kinds[row[0][0]]
            if not runs or runs[-1].blocks:
                runs.append(_SortedRun())
            run = runs[-1]
            run.rows.append(row)
            run.size += len(row[0]) + len(row[1] or b"") + WRITE_OVERHEAD
            if run.size >= RUN_BYTES:
                yield from run.spill(file)
        yield
    for runs in kinds.values():
        if runs[-1].rows:
            yield from runs[-1].spill(file)
    parts: list[Iterable[Write]] = []
    for first in sorted(kinds):
        parts.append((yield from _merged(kinds[first], file)))  # noqa: PERF401
    return chain.from_iterable(parts)


def _merged(runs: list[_SortedRun], file: IO[bytes]) -> Steps[Iterable[Write]]:
    readers = [run.read(file) for run in runs]
    if all(one.last < other.first for one, other in pairwise(runs)):
        return chain.from_iterable(readers)
    started: list[Iterable[Write]] = []
    for (
        rows
    ) in readers:  # start each run in its own step, or the first merged row would read them all
        started.append(chain([next(rows)], rows))
        yield
    return merge(*started)
