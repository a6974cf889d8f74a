"""Finds ACL rows by a name or a link, without scanning them for each request.

An index lives in memory and is not replicated state. Its first use scans the rows of its kind, and later uses
reread only those that were written since.
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.commands.acl import AclRow, read_acl_row, read_acl_rows
from kvnode.server.core.store.engine import Rows, RowSource

ENTRIES_MAX: Final = 200_000
"""An index with more rows and labels is built again for each use, which limits its memory."""
_STALE_ROWS_MIN: Final = 1024
"""An index is dropped once more rows are stale than this, and than it has."""


class Summary(NamedTuple):
    """The part of a row that an index holds."""

    labels: Collection[str]
    """The distinct values by which the row is found."""
    size: int = 0


class Indexing(NamedTuple):
    """Declares an index. The store does not interpret documents, so their owner provides ``summarize``."""

    kind: str
    summarize: Callable[[AclRow], Summary]


class AclIndex:
    """The IDs of one kind's rows, by label.

    Attributes:
        size: The sum of the rows' sizes.
        entries: The number of rows and of their labels.
        stale: The IDs of the rows that must be read again.
    """

    def __init__(self) -> None:
        self._summaries: dict[str, Summary] = {}
        self._ids: dict[str, dict[str, None]] = {}
        self.size = 0
        self.entries = 0
        self.stale: set[str] = set()

    def ids(self, label: str) -> list[str]:
        """Return the IDs of the rows with a label, in no particular order."""
        return list(self._ids.get(label, ()))

    def add(self, row_id: str, summary: Summary) -> None:
        """Add a row that the index lacks."""
        self._summaries[row_id] = summary
        self.size += summary.size
        self.entries += 1 + len(summary.labels)
        for label in summary.labels:
            self._ids.setdefault(label, {})[row_id] = None

    def discard(self, row_id: str) -> None:
        """Remove a row if the index has it."""
        summary = self._summaries.pop(row_id, None)
        if summary is None:
            return
        self.size -= summary.size
        self.entries -= 1 + len(summary.labels)
        for label in summary.labels:
            del self._ids[label][row_id]
            if not self._ids[label]:
                del self._ids[label]


class IndexedRows:
    """A ``RowSource`` with indexes of its ACL rows. Its writer must report each change to ``note``."""

    def __init__(self, source: RowSource) -> None:
        self._source = source
        self._indexes: dict[Indexing, AclIndex] = {}
        self._changes = 0

    @property
    def get(self) -> Callable[[bytes], bytes | None]:
        """Return the value of a key, or None."""
        return self._source.get

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield pairs with ``start <= key < stop``."""
        return self._source.scan(start, stop)

    def note(self, written: Collection[tuple[str, str]]) -> None:
        """Record the kinds and IDs of rows that were just written or removed."""
        self._changes += 1
        for indexing, index in list(self._indexes.items()):
            index.stale.update([row_id for kind, row_id in written if kind == indexing.kind])
            if len(index.stale) > max(_STALE_ROWS_MIN, index.entries):
                del self._indexes[indexing]

    def indexing(self, indexing: Indexing) -> Steps[AclIndex]:
        """Return an index, one step per row read. It is valid until a row changes after the first step."""
        index, changes = self._indexes.get(indexing), self._changes
        if index is None:
            index = AclIndex()
            for row in read_acl_rows(self, indexing.kind):
                index.add(row.row_id, indexing.summarize(row))
                yield
            if changes == self._changes:
                self._indexes[indexing] = index
        while index.stale:
            row_id = index.stale.pop()
            try:
                found = read_acl_row(self.get, indexing.kind, row_id)
                summary = None if found is None else indexing.summarize(found)
            except BaseException:
                index.stale.add(row_id)  # the next use must fail too, and not find the former row
                raise
            index.discard(row_id)
            if summary is not None:
                index.add(row_id, summary)
            yield
        if index.entries > ENTRIES_MAX:
            self._indexes.pop(indexing, None)
        return index
