"""One moment of the store, read a row at a time, so that a long read never holds up who is in a hurry.

A list of a hundred thousand keys takes a second to read and encode; done in one go, it would cost a
leader its leadership (RC-11, RC-69). A ``View`` stands still while the store goes on: its reader takes a few
rows, lets others run, and takes a few more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing

from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.catalog_reads import Registry
from kvnode.store.commands.txn import Txn
from kvnode.store.commands.txn_apply import evaluate
from kvnode.store.encoding.records import (
    HELD,
    KEY_MODIFY,
    KEY_MODIFY_AT,
    KV,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    TOMBSTONES,
    TREE_TOMBSTONES,
    Meta,
    Session,
    decode_session,
    decode_tombstone,
    key_range,
)
from kvnode.store.engine import EngineSnapshot, Row, Rows, in_parts
from kvnode.store.paging import Page, PageWalk
from kvnode.store.results import TxnOutcome

Visitor = Callable[[bytes, bytes], None]
"""Called with the raw key (see ``records``) and the record of each row, in byte order."""


class View:
    """A consistent, read-only view. Must be closed; one walk at a time.

    Attributes:
        meta: The store's counters and indexes at this moment.
    """

    __slots__ = ("_restored_index", "_snapshot", "meta")

    def __init__(self, snapshot: EngineSnapshot, meta: Meta, restored_index: int = 0) -> None:
        """Take over a snapshot of the engine whose counters are ``meta``."""
        self._snapshot = snapshot
        self._restored_index = restored_index
        self.meta = meta

    def walk(self, prefix: bytes, visit: Visitor) -> Steps[int]:
        """Visit every key under a prefix, one row per step, and return the index of that read.

        Raises:
            CorruptLog: A record is not readable.
            InvariantBroken: The view was closed, by its owner or with its engine.
        """
        highest = 0
        for raw, record in self._snapshot.scan(*key_range(KV, prefix)):
            visit(raw, record)
            modify = KEY_MODIFY.unpack_from(record, KEY_MODIFY_AT)[0]
            if modify > highest:
                highest = modify
            yield
        found = yield from prefix_index(self._snapshot.scan, self.get, self.meta, prefix, highest)
        return max(found, self._restored_index)

    def get(self, raw: bytes) -> bytes | None:
        """Return one record, or None."""
        return self._snapshot.get(raw)

    def registry(self) -> Registry:
        """Return the reads of nodes, services and checks at this moment."""
        return Registry(self._snapshot, self.each_row)

    def evaluating(self, command: Txn) -> Steps[TxnOutcome]:
        """Run a transaction on this moment, in steps, and keep nothing of it."""
        return evaluate(Batch(self, self.meta), self.meta.data_index + 1, command)

    def page(self, prefix: bytes, separator: bytes, page: Page) -> PageWalk:
        """Walk over one page of the names under a prefix, see ``paging``; its index is ``meta.kv_index``."""
        return PageWalk(self._snapshot, prefix, separator, page)

    def each_row(self, start: bytes, stop: bytes) -> Iterator[Row | None]:
        """Yield raw keys and records with ``start <= key < stop``, and None for each that is hidden. Between
        two of them others may run, and other rows may be read.
        """
        return in_parts(self._snapshot.scan, start, stop)

    def each_session(self) -> Iterator[Session | None]:
        """Yield the sessions in the order of their ids, as ``each_row``."""
        for row in self.each_row(*key_range(SESSIONS, b"")):
            yield None if row is None else decode_session(*row)

    def each_lock(self) -> Iterator[tuple[str, bytes] | None]:
        """Yield the locks that are held, by session: its id, and the key; as ``each_row``."""
        id_end = len(HELD) + SESSION_ID_CHARACTERS
        for row in self.each_row(*key_range(HELD, b"")):
            yield None if row is None else (row[0][1:id_end].decode("ascii"), row[0][id_end:])

    def scan(self, start: bytes, stop: bytes) -> Rows:
        """Yield raw keys and records with ``start <= key < stop``; other rows may be read in between."""
        return in_parts(self._snapshot.scan, start, stop)

    def rows(self, table: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the raw keys and records of one table, in byte order; in any one thread."""
        return self._snapshot.scan(*key_range(table, b""))

    def close(self) -> None:
        """Release the view. Idempotent."""
        self._snapshot.close()


def prefix_index(
    scan: Callable[[bytes, bytes], Rows],
    get: Callable[[bytes], bytes | None],
    meta: Meta,
    prefix: bytes,
    highest: int,
) -> Steps[int]:
    """Find the index of a read of everything under a prefix, a row per step.

    It is the highest ModifyIndex under the prefix, ``highest``, or that of the last tombstone there; where
    nothing is or was there, and for the empty prefix, that of the whole table (0: never written).

    One addition to Consul's rule: where something is or was there, the tombstone of a deleted tree *around*
    the prefix counts too. Consul forgets it: after a key under ``a/b/`` was deleted at 50, another set at 55
    and ``a/`` deleted at 60, its index of ``a/b/`` falls back to 50, and a waiter at 55 is never told. Here
    it is 60, since an index seen by a client does not fall (RC-40, RC-64).
    """
    if prefix:
        for table in (TOMBSTONES, TREE_TOMBSTONES):
            with closing(scan(*key_range(table, prefix))) as rows:
                for raw, record in rows:
                    highest = max(highest, decode_tombstone(raw, record))
                    yield
        if highest and meta.tree_tombstones:
            for size in range(1, len(prefix)):
                raw = TREE_TOMBSTONES + prefix[:size]
                around = get(raw)
                if around is not None:
                    highest = max(highest, decode_tombstone(raw, around))
                yield
    return highest if prefix and highest else meta.kv_index
