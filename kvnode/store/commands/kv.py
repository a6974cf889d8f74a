"""What each KV command does. Deterministic: RC-28.

Every function takes the batch's view, the entry's index and its command, and returns the answer.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.changes import KeyChange
from kvnode.store.commands.base import applies
from kvnode.store.commands.kv_put import put
from kvnode.store.encoding.records import (
    HELD,
    KEY_SESSION_SIZE_AT,
    KEY_TIMED,
    KEY_VERSION_AT,
    KV,
    TOMBSTONE_ORDER,
    TOMBSTONES,
    TREE_TOMBSTONES,
    Cause,
    KVPair,
    decode_key,
    decode_order_key,
    encode_key,
    holder_of,
    key_range,
    order_stop,
    ttl_of,
)
from kvnode.store.results import Result

FORESEEN: Final = 300_000
"""With so many keys a deleted tree is looked at before, since its history may not be kept."""
MANY: Final = 1000
"""Of so many deleted keys the engine is told that none is left."""
_DELETE_TREE = int(Cause.DELETE_TREE)


class KvSet(NamedTuple):
    """Set a key (Consul kv API, PUT). Result: True, or False when ``cas`` did not match."""

    key: bytes
    value: bytes
    flags: int = 0
    """0 … 2^64-1."""
    cas: int | None = None
    """None: unconditional. 0: only if missing. N: only if ModifyIndex == N."""


set_key = applies(KvSet, 1, adds_data=True, idempotent=True)(put)


class KvDelete(NamedTuple):
    """Delete a key (Consul kv API, DELETE).

    Result: True, also for a missing key; False when it exists and ``cas`` differs from its
    ModifyIndex (0 never equals one).
    """

    key: bytes
    cas: int | None = None


@applies(KvDelete, 2, idempotent=True)
def delete_key(batch: Batch, index: int, command: KvDelete) -> Result:
    """Delete a key and leave a tombstone. A missing key is True and changes nothing."""
    key, cas = command
    raw = KV + key
    old = batch.get(raw)
    if old is None:
        return Result(True, index)
    if cas is not None and cas != decode_key(raw, old).modify_index:
        return Result(False, index)
    drop_key(batch, index, key, old, Cause.DELETE)
    return Result(True, index)


def drop_key(batch: Batch, index: int, key: bytes, old: bytes, cause: Cause) -> None:
    """Delete a key that exists, and leave a tombstone. A lock goes with it, without lock-delay."""
    batch.remove(KV + key, old)
    holder = holder_of(old)
    if holder:
        batch.overlay[HELD + holder + key] = None
    if old[KEY_VERSION_AT] == KEY_TIMED:
        batch.end_ttl(key)
    batch.count -= 1
    batch.add_tombstone(TOMBSTONES, key, index)
    batch.changed(index, key, old, cause)


class KvDeleteTree(NamedTuple):
    """Delete every key that starts with ``prefix``; an empty prefix deletes all. Result: True."""

    prefix: bytes


@applies(KvDeleteTree, 3, idempotent=True)
def delete_tree(batch: Batch, index: int, command: KvDeleteTree) -> Steps[Result]:
    """Delete everything under a prefix: one tombstone for all, none for the empty prefix.

    Nothing there: nothing changes, as in Consul. The table's index moves in both other cases.
    """
    prefix = command.prefix
    deleted = None
    if batch.prepared is not None:
        deleted = yield from batch.prepared(batch, index, command)
    if deleted is None:
        if batch.recording and batch.count >= FORESEEN:
            yield from batch.make_room(index, *key_range(KV, prefix))
        with closing(batch.scan(*key_range(KV, prefix))) as rows:
            deleted = yield from delete_rows(batch, index, rows)
    if deleted:
        batch.count -= deleted
        if deleted >= MANY:
            batch.emptied += (key_range(KV, prefix),)
        if prefix:
            batch.add_tombstone(TREE_TOMBSTONES, prefix, index)
        batch.kv_index = index
        batch.changes.append(KeyChange(index, prefix, True))
    return Result(True, index)


def delete_rows(batch: Batch, index: int, rows: Iterable[tuple[bytes, bytes]]) -> Steps[int]:
    """Delete the keys with these raw keys and records; return their number. The tombstone, the count and the
    table's index are left to the caller.
    """
    overlay = batch.overlay
    deleted = 0
    recording = batch.recording and index > batch.history_floor
    for raw, old in rows:
        batch.remove(raw, old)
        if old[KEY_SESSION_SIZE_AT]:
            overlay[HELD + holder_of(old) + raw[1:]] = None
        if recording and not batch.record(index, raw[1:], old, _DELETE_TREE):
            yield from batch.begin_anew(index)
            recording = False
        if old[KEY_VERSION_AT] == KEY_TIMED:
            batch.end_ttl(raw[1:])
        deleted += 1
        yield
    return deleted


KEEP_TTL: Final = -1
"""For ``put_pair``: whatever the time of the key is."""


def put_pair(
    batch: Batch,
    pair: KVPair,
    former: KVPair | None,
    old: bytes | None,
    cause: Cause,
    ttl_ns: int = 0,
) -> int:
    """Write a key unless only its modify index would change; return the one it has then.

    Args:
        batch: Where to write it.
        pair: What the key shall be; its modify index is the entry's.
        former: What it was, if it was.
        old: The record of that.
        cause: What does it.
        ttl_ns: 0: it does not expire; ``KEEP_TTL``: as before. Else its time begins now. Where nothing
            else changes, that is no change of the key: it renews its life.
    """
    key, value, flags, create, index, lock_index, session = pair
    before = None if old is None else ttl_of(old)
    ttl = before if ttl_ns == KEEP_TTL else (index, ttl_ns) if ttl_ns else None
    same = former is not None and pair._replace(modify_index=former.modify_index) == former
    if same and (before is None) == (ttl is None):
        assert former is not None
        index = former.modify_index
        if ttl == before:
            return index
    raw = KV + key
    record = encode_key(raw, value, flags, create, index, lock_index, session.encode(), ttl)
    batch.put(raw, record, old)
    if ttl is None and before is not None:
        batch.end_ttl(key)
    elif ttl is not None and ttl != before:
        batch.begin_ttl(key, *ttl)
    if index != pair.modify_index:
        return index
    batch.count += old is None
    batch.changed(index, key, old, cause)
    return index


class ReapTombstones(NamedTuple):
    """Forget tombstones with an index up to ``upto``. Proposed by the leader by its own clock.
    Result: the number reaped.
    """

    upto: int


@applies(ReapTombstones, 4)
def reap_tombstones(batch: Batch, index: int, command: ReapTombstones) -> Steps[Result]:
    """Forget old tombstones, oldest first; no index moves."""
    reaped = 0
    with closing(batch.scan(TOMBSTONE_ORDER, order_stop(command.upto))) as rows:
        for row, _ in rows:
            tombstone_index, raw = decode_order_key(row)
            if not batch.remove_tombstone(raw, tombstone_index):
                raise CorruptLog(
                    f"the tombstones' order names {raw!r} at {tombstone_index}: not there"
                )
            reaped += 1
            yield
    return Result(reaped, index)
