"""A point-in-time view of the store, for long reads that must not block the event loop.

Reading and encoding 100,000 keys takes a second, and a stall that long would cost a leader its
leadership (RC-11, RC-69). A ``View`` is unaffected by later writes, so its reader can yield to the
event loop every few rows.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.cache.read_cache import ReadCache
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.commands.txn_apply import evaluate
from kvnode.server.core.store.encoding.records import (
    HELD,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    Meta,
    Session,
    decode_session,
    key_range,
)
from kvnode.server.core.store.engine import EngineSnapshot, Row, Rows, scan_in_chunks
from kvnode.server.core.store.paging import PageRequest, PageWalk
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.prefix_scan import Visitor, scan_prefix
from kvnode.server.core.store.results import TxnOutcome

_SKIPPED_PER_STEP: Final = 32
"""Skipping this many rows takes about as long as decoding one."""


class View:
    """A consistent, read-only view. It must be closed, and supports one scan at a time.

    Attributes:
        meta: The store's counters and indexes when the view was opened.
        cache: The store's read cache.
        viewer: See ``ReadableStore.viewer``.
    """

    __slots__ = ("_restored_index", "_snapshot", "cache", "meta", "viewer")

    def __init__(
        self,
        snapshot: EngineSnapshot,
        meta: Meta,
        restored_index: int,
        cache: ReadCache,
        viewer: str = "",
    ) -> None:
        """Take ownership of an engine snapshot whose meta record is ``meta``."""
        self._snapshot = snapshot
        self._restored_index = restored_index
        self.meta = meta
        self.cache = cache
        self.viewer = viewer

    def walk(self, prefix: bytes, visit: Visitor) -> Steps[int]:
        """Visit every key under a prefix, one row per step, and return the index of that read.

        Raises:
            CorruptLog: A record is corrupt.
            InvariantBroken: The view or its engine was closed.
        """
        return scan_prefix(self._snapshot, self.meta, prefix, visit, self._restored_index)

    def walk_own(self, prefix: bytes, visit: Visitor) -> Steps[int]:
        """Like ``walk``, but return 0 if the read would report the index of the table (see
        ``list_index``).
        """
        return scan_prefix(self._snapshot, self.meta._replace(kv_index=0), prefix, visit, 0)

    def list_index(self, own_index: int) -> int:
        """Return the index that a list of keys reports, given the result of ``walk_own``."""
        return max(own_index or self.meta.kv_index, self._restored_index)

    def first_record(self, start: bytes, stop: bytes) -> bytes | None:
        """Return the first record in ``[start, stop)``, or None."""
        with closing(self._snapshot.scan(start, stop)) as rows:
            return next((record for _, record in rows), None)

    def get(self, raw: bytes) -> bytes | None:
        """Return one record, or None."""
        return self._snapshot.get(raw)

    def catalog(self) -> CatalogReader:
        """Return the catalog as this view sees it."""
        return CatalogReader(self._snapshot, self.each_row)

    def past(self) -> Past:
        """Return a reader of the past as this view has it."""
        return Past(self._snapshot, self.meta)

    def evaluating(self, command: Txn) -> Steps[TxnOutcome]:
        """Evaluate a transaction on this view in steps, and discard its writes."""
        return evaluate(Batch(self, self.meta), self.meta.data_index + 1, command)

    def page(self, prefix: bytes, separator: bytes, page: PageRequest) -> PageWalk:
        """Return a scan of one page of the names under a prefix. Its index is ``meta.kv_index``."""
        return PageWalk(self._snapshot, prefix, separator, page)

    def each_row(self, start: bytes, stop: bytes) -> Iterator[Row | None]:
        """Yield the rows in ``[start, stop)``, or None for each hidden row.

        Between two rows, the caller may yield to the event loop and read other rows.
        """
        return scan_in_chunks(self._snapshot.scan, start, stop)

    def each_candidate(
        self, start: bytes, stop: bytes, is_candidate: Callable[[bytes], bool]
    ) -> Iterator[Row | None]:
        """Like ``each_row``, but skip the rows whose encoded record fails a quick test.

        The test sees hidden rows too. Several skipped rows yield one None.
        """
        skipped = 0
        for row in self.scan(start, stop):
            if is_candidate(row[1]):
                yield row
            elif not (skipped := skipped + 1) % _SKIPPED_PER_STEP:
                yield None

    def each_session(self) -> Iterator[Session | None]:
        """Yield the sessions in ID order, or None for each hidden one."""
        for row in self.each_row(*key_range(SESSIONS, b"")):
            yield None if row is None else decode_session(*row)

    def each_lock(self) -> Iterator[tuple[str, bytes] | None]:
        """Yield the session ID and key of each held lock, ordered by session, or None for each hidden
        one.
        """
        id_end = len(HELD) + SESSION_ID_CHARACTERS
        for row in self.each_row(*key_range(HELD, b"")):
            yield None if row is None else (row[0][1:id_end].decode("ascii"), row[0][id_end:])

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield raw keys and records with ``start <= key < stop``; other rows may be read in between."""
        return scan_in_chunks(self._snapshot.scan, start, stop)

    def rows(self, table: bytes, prefix: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the raw keys and records of one table, in byte order. Any single thread may call this."""
        return self._snapshot.scan(*key_range(table, prefix))

    def close(self) -> None:
        """Release the view. Idempotent."""
        self._snapshot.close()
