"""Lookups in the change history (see ``encoding.history``).

A key's changes form a chain: the modify index of a record leads to the change that wrote it, and that change
holds the previous record. A lookup starts at the nearest later change that is indexed by key, or at the
current record, and follows the chain back. Deletions are always indexed, so the chain is never broken.
"""

from contextlib import closing

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.history import (
    INDEX_MAX,
    Revision,
    Stamp,
    change_bytes,
    change_key,
    change_stop,
    decode_change,
    decode_change_key,
    decode_inline,
    decode_revision,
    decode_stamp_row,
    is_inline,
    parse_stamp,
    revision_key,
    stamp_key,
)
from kvnode.server.core.store.encoding.records import CHANGES, KV, Meta, key_range, modify_index_of
from kvnode.server.core.store.engine import EngineSnapshot, ReadableEngine, Row


class RevisionReader:
    """Reads revisions from one state of an engine.

    Attributes:
        links: The number of chain links followed so far, with which callers limit their work.
    """

    def __init__(self, engine: ReadableEngine | EngineSnapshot) -> None:
        self._engine = engine
        self._stamps: dict[int, bytes] = {}
        self.links = 0

    def read(self, key: bytes, index: int, row: bytes | None = None) -> Revision:
        """Return the change of a key at ``index``. ``row`` is its row of ``CHANGES``, if it is known.

        Raises:
            CorruptLog: The change is missing or corrupt.
        """
        raw = change_key(index, key)
        if row is None:
            row = self._engine.get(raw)
        if row is None:
            raise CorruptLog(f"the history lacks the change of {key!r} at index {index}")
        if is_inline(row):
            return decode_inline(raw, row)
        raw = revision_key(key, index)
        return decode_revision(raw, self._engine.get(raw) or b"")

    def stamp(self, index: int, revision: Revision) -> Stamp | None:
        """Return the time and author of the change at ``index``, or None if its entry had no stamp."""
        stamp = revision.stamp or self._stamps.get(index)
        if stamp is None:
            stamp = self._stamps[index] = self._entry_stamp(index)
        return parse_stamp(stamp)

    def stamp_at(self, index: int) -> Stamp | None:
        """Return the time and author of an entry, or None if the history has no stamped change of it."""
        stamp = self._entry_stamp(index)
        if not stamp:
            with closing(self._engine.scan(change_stop(index - 1), change_stop(index))) as rows:
                first = next(rows, None)
            if first is not None and is_inline(first[1]):
                stamp = decode_inline(first[0], first[1]).stamp
        return parse_stamp(stamp)

    def _entry_stamp(self, index: int) -> bytes:
        raw = stamp_key(index)
        row = self._engine.get(raw)
        return b"" if row is None else decode_stamp_row(raw, row)

    def state_after(self, key: bytes, index: int) -> Revision:
        """Return a revision whose record is the key's state after an index within the window."""
        found = Revision(0, self._engine.get(KV + key) or b"", False, b"")
        if found.record and modify_index_of(found.record) <= index:
            return found
        start, stop = revision_key(key, index + 1), revision_key(key, INDEX_MAX)
        with closing(self._engine.scan(start, stop)) as rows:
            indexed = next(rows, None)
        if indexed is not None:
            found = decode_revision(indexed[0], indexed[1])
        while found.record and (written_at := modify_index_of(found.record)) > index:
            found = self.read(key, written_at)
            if found.record and modify_index_of(found.record) >= written_at:
                raise CorruptLog(f"the change of {key!r} at index {written_at} has a newer record")
            self.links += 1
        return found


def oldest_changes(
    engine: ReadableEngine, meta: Meta, rows: int, size: int, at_most: int
) -> list[Row]:
    """Return the oldest rows of ``CHANGES`` that add up to ``rows`` changes and ``size`` bytes.

    There are no more than ``at_most``, so that their trim is applied quickly. That trim also removes the
    remaining changes of the last entry.
    """
    found: list[Row] = []
    if (rows <= 0 and size <= 0) or not meta.history_rows:
        return found
    with closing(engine.scan(change_stop(meta.history_base), key_range(CHANGES, b"")[1])) as scan:
        for raw, row in scan:
            found.append((raw, row))
            if size > 0:
                size -= change_bytes(raw, decode_change(raw, row))
            if (len(found) >= rows and size <= 0) or len(found) >= at_most:
                break
    return found


def trim_bound(changes: list[Row]) -> int:
    """Return the index up to which a trim removes these ``oldest_changes``, or 0 if there are none."""
    return decode_change_key(changes[-1][0])[0] if changes else 0
