"""The part of a batch that was moved from memory to a temporary file.

An entry can write any amount of data, for example by releasing the locks of a session. Between two steps of
a handler, the store spills a large batch. The handler does not notice, because its reads include the spill.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.changes import Change
from kvnode.server.core.store.encoding.records import CHANGES, REVISIONS
from kvnode.server.core.store.engine import Rows, Scratch, Write

_PART_ROWS: Final = 64
_PART_BYTES: Final = 256 * 1024
"""A step moves at most this many rows, and about this many bytes."""


class Spill:
    """Writes and notifications in a ``Scratch``, as a layer between a batch's overlay and its source."""

    def __init__(
        self,
        scratch: Scratch,
        get: Callable[[bytes], bytes | None],
        scan: Callable[[bytes, bytes], Rows],
    ) -> None:
        """``get`` and ``scan`` read the source. ``scan`` must return rows in byte order."""
        self.scratch = scratch
        self.get_below = get
        self.scan_below = scan
        self.earlier_changes: list[Change] = []
        """The notifications that precede the spilled ones, after a fork was merged."""
        self.unrecorded = b""
        """The encoded index of the entry if it has overflowed the history. Its changes are then dropped."""

    def take(self, overlay: dict[bytes, bytes | None], changes: list[Change]) -> Steps[None]:
        """Empty both collections into the file."""
        while overlay:
            part: list[Write] = []
            size = 0
            while overlay and len(part) < _PART_ROWS and size < _PART_BYTES:
                part.append(overlay.popitem())
                size += len(part[-1][1] or b"")
            self.scratch.put(part)
            yield
        changes.reverse()
        while changes:
            self.scratch.enqueue([changes.pop() for _ in range(min(_PART_ROWS, len(changes)))])
            yield

    def get(self, raw: bytes) -> bytes | None:
        """Return a record of the spill or else of the source, or None."""
        write = self.scratch.find(raw)
        return self.get_below(raw) if write is None else write[1]

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield the rows of the spill and the source in ``[start, stop)``, in byte order."""
        with closing(self.scan_below(start, stop)) as rows:
            below = next(rows, None)
            for raw, record in self.scratch.scan(start, stop):
                while below is not None and below[0] <= raw:
                    if below[0] != raw:
                        yield below
                    below = next(rows, None)
                if record is not None:
                    yield raw, record
            if below is not None:
                yield below
                yield from rows

    def writes(self) -> Iterator[Write]:
        """Yield all writes in byte order. Dropped ones become deletions, because skipping cannot pause."""
        index = self.unrecorded
        for raw, record in self.scratch.scan(b"", b"\xff"):
            is_dropped = index and (
                raw.startswith(CHANGES + index) or (raw[:1] == REVISIONS and raw.endswith(index))
            )
            yield raw, None if is_dropped else record

    def changes(self) -> Iterator[list[Change]]:
        """Yield the notifications in order, a few at a time."""
        yield self.earlier_changes
        yield from self.scratch.queued()
