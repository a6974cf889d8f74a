"""Removes the rows of keys. A recursive delete repeats this for each key, so a release compiles it."""

from collections.abc import Iterable
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.encoding.history import change_bytes, change_key, revision_size
from kvnode.server.core.store.encoding.records import (
    HELD,
    KEY_SESSION_SIZE_AT,
    KEY_TIMED,
    KEY_VERSION_AT,
    KV,
    TOMBSTONES,
    Cause,
    holder_of,
)

_DELETE_TREE: Final = int(Cause.DELETE_TREE)


def drop_key(batch: Batch, index: int, key: bytes, old: bytes, cause: Cause) -> None:
    """Delete an existing key and write a tombstone. Its lock is released without a lock-delay."""
    batch.remove(KV + key, old)
    holder = holder_of(old)
    if holder:
        batch.overlay[HELD + holder + key] = None
    if old[KEY_VERSION_AT] == KEY_TIMED:
        batch.end_ttl(key)
    batch.count -= 1
    batch.add_tombstone(TOMBSTONES, key, index)
    batch.changed(index, key, old, cause)


def delete_rows(batch: Batch, index: int, rows: Iterable[tuple[bytes, bytes]]) -> Steps[int]:
    """Delete the given key rows and return their number.

    The caller must write the tombstone and update the key count and the KV index.
    """
    overlay = batch.overlay
    deleted = 0
    recording = batch.recording and index > batch.history_floor
    for raw, old in rows:
        batch.remove(raw, old)
        if batch.quotas is not None:
            batch.quotas.count(batch.usage, raw[1:], old, -1)
        if old[KEY_SESSION_SIZE_AT]:
            overlay[HELD + holder_of(old) + raw[1:]] = None
        if recording and not batch.record(index, raw[1:], old, _DELETE_TREE):
            yield from batch.restart_history(index)
            recording = False
        if old[KEY_VERSION_AT] == KEY_TIMED:
            batch.end_ttl(raw[1:])
        deleted += 1
        yield
    return deleted


def history_bytes(rows: Iterable[tuple[bytes, bytes | None]]) -> int:
    """Return the size that deleting these key rows adds to the history (see ``Batch.record``)."""
    return sum(change_bytes(change_key(0, raw[1:]), revision_size(old)) for raw, old in rows if old)
