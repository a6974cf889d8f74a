"""Patches, which let one atomic batch change many large rows without writing their values again.

Taking or releasing a lock changes only the start of a key's record. A session can hold most of the data on a
volume, so there may be no space for a second copy of those records. A *patch* is an internal row with the new
start of a record, and the length of the value that the record shares with the stored row. Applying it to its
own result changes nothing, so a row may be rewritten at any time while its patch exists.
"""

from collections.abc import Callable
from contextlib import closing
from struct import Struct
from typing import Final

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import KV, key_range, stored_bytes
from kvnode.server.core.store.engine import Rows, Write
from kvnode.server.replication.disk.rocks.errors import Failed
from kvnode.server.replication.disk.rocks.milestones import INTERNAL_PREFIX

PATCHES: Final = INTERNAL_PREFIX + b"h"
"""The prefix of the patches, which sort before the milestones. The key of the patched row follows."""
PATCHES_END: Final = INTERNAL_PREFIX + b"i"
_SHARED: Final = Struct("<I")
_VALUE_BYTES_MIN: Final = 64
"""A patch of a key with a shorter value would save too little."""

Get = Callable[[bytes], bytes | None]


def may_be_patched(start: bytes, stop: bytes) -> bool:
    """Whether ``[start, stop)`` overlaps the table of keys, the only one with patches."""
    first, end = key_range(KV, b"")
    return start < end and stop > first


def patch_for(key: bytes, record: bytes | None, stored: Get) -> bytes | None:
    """Return the patch that turns the stored row into ``record``, or None if it must be written whole."""
    if record is None or len(record) < _VALUE_BYTES_MIN or not key.startswith(KV):
        return None
    shared = stored_bytes(b"", record)
    old = stored(key) if shared >= _VALUE_BYTES_MIN else None
    if old is None or not old.endswith(memoryview(record)[-shared:]):
        return None
    return _SHARED.pack(shared) + record[:-shared]


def patched(key: bytes, row: bytes | None, patch: bytes) -> bytes:
    """Return the record that a patch makes of a stored row.

    Raises:
        CorruptLog: The row is missing or too short.
    """
    shared: int = _SHARED.unpack_from(patch)[0]
    if row is None or len(row) < shared:
        raise CorruptLog(f"the row {key[:60]!r} does not match its patch")
    return patch[_SHARED.size :] + row[-shared:]


def apply_stored_patch(key: bytes, row: bytes | None, patch: bytes, failed: Failed) -> bytes:
    """Apply a patch that the engine holds. A mismatch is corruption, and is reported through ``failed``."""
    try:
        return patched(key, row, patch)
    except CorruptLog as error:
        raise failed(error, "the state engine could not be read") from error


def with_patch(key: bytes, row: bytes | None, stored: Get, failed: Failed) -> bytes | None:
    """Return a stored row as readers must see it."""
    patch = stored(PATCHES + key) if key.startswith(KV) else None
    return row if patch is None else apply_stored_patch(key, row, patch, failed)


def with_patches(rows: Rows, patches: Rows, failed: Failed, *, reverse: bool) -> Rows:
    """Yield the rows of a scan as readers must see them. ``patches`` scans the patches of the same range.

    Raises:
        CorruptLog: The scan has reached a patch whose row is missing or too short.
    """
    with closing(rows), closing(patches):
        current = next(rows, None)
        for patch_key, patch in patches:
            key = patch_key[len(PATCHES) :]
            while current is not None and (current[0] > key if reverse else current[0] < key):
                yield current
                current = next(rows, None)
            row = current[1] if current is not None and current[0] == key else None
            yield key, apply_stored_patch(key, row, patch, failed)
            current = next(rows, None)
        if current is not None:
            yield current
            yield from rows


class Patcher:
    """Replaces the writes of one batch with patches, once it has rewritten a given number of bytes."""

    def __init__(self, stored: Get, direct_bytes: int) -> None:
        self._stored = stored
        self._direct_bytes = direct_bytes
        self.has_patched = False

    def convert(self, write: Write) -> Write:
        """Return the write itself, or the write of its patch."""
        key, record = write
        patch = patch_for(key, record, self._stored)
        if record is None or patch is None:
            return write
        self._direct_bytes -= len(record)
        if self._direct_bytes >= 0:
            return write
        self.has_patched = True
        return PATCHES + key, patch
