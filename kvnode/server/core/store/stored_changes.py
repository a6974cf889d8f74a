"""Lists every change that is stored, for the code that erases values.

Unlike ``store.past``, it includes the changes that no read reaches because they await a trim.
"""

from collections.abc import Iterator
from heapq import merge

from kvnode.server.core.store.encoding.history import (
    INDEX_MAX,
    Revision,
    change_key,
    decode_change_key,
    decode_inline,
    decode_revision,
    is_inline,
    revision_key,
)
from kvnode.server.core.store.encoding.records import KV, decode_key
from kvnode.server.core.store.encoding.retention import (
    ChangeId,
    Worth,
    decode_retained_key,
    read_retention,
    retained_key,
)
from kvnode.server.core.store.engine import scan_in_chunks
from kvnode.server.core.store.past import Past

StoredChange = tuple[int, bytes, Revision]
"""The index, the key and the revision of a change."""


def stored_changes(past: Past, start: ChangeId = (0, b"")) -> Iterator[StoredChange]:
    """Yield the changes from ``start`` on, by index and key. Other rows may be read in between."""
    runs = [_in_window(past, max(start, (past.meta.history_base + 1, b"")))]
    if (state := read_retention(past.engine.get)) is not None:
        runs += [
            _retained(past, worth, max(start, (state.oldest[worth], b"")))
            for worth in Worth
            if state.rows[worth]
        ]
    return merge(*runs)


def value_in(key: bytes, record: bytes) -> bytes:
    """Return the value in a key's record. It is empty if the key did not exist or the value was erased."""
    return decode_key(KV + key, record).value if record else b""


def _in_window(past: Past, start: ChangeId) -> Iterator[StoredChange]:
    for raw, row in scan_in_chunks(
        past.engine.scan, change_key(*start), change_key(INDEX_MAX, b"")
    ):
        index, key = decode_change_key(raw)
        yield index, key, decode_inline(raw, row) if is_inline(row) else _indexed(past, index, key)


def _retained(past: Past, worth: int, start: ChangeId) -> Iterator[StoredChange]:
    first, stop = retained_key(worth, *start), retained_key(worth, INDEX_MAX)
    for raw, _ in scan_in_chunks(past.engine.scan, first, stop):
        _, index, key = decode_retained_key(raw)
        yield index, key, _indexed(past, index, key)


def _indexed(past: Past, index: int, key: bytes) -> Revision:
    raw = revision_key(key, index)
    return decode_revision(raw, past.engine.get(raw) or b"")
