"""Consul's basic KV commands: set, delete and recursive delete. Also the reaping of tombstones."""

from contextlib import closing
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import CorruptLog
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.changes import KeyChange
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.kv_delete import delete_rows, drop_key
from kvnode.server.core.store.commands.kv_put import put
from kvnode.server.core.store.commands.permissions import (
    write,
    write_key,
)
from kvnode.server.core.store.encoding.records import (
    KV,
    TOMBSTONE_ORDER,
    TREE_TOMBSTONES,
    Cause,
    decode_key,
    decode_order_key,
    key_range,
    order_stop,
)
from kvnode.server.core.store.results import Result

HISTORY_PRECHECK_KEYS: Final = 300_000
"""In a store with this many keys, a tree delete first checks whether its history fits."""
EMPTIED_KEYS_MIN: Final = 1000
"""After deleting this many keys, notify the engine that their range is empty."""


class KvSet(NamedTuple):
    """Set a key (Consul kv API, PUT). Result: True, or False when ``cas`` did not match."""

    key: bytes
    value: bytes
    flags: int = 0
    """An unsigned 64-bit integer."""
    cas: int | None = None
    """Compare-and-set condition: the required ModifyIndex, 0 if the key must not exist, or None."""


set_key = applies(KvSet, 1, write_key, adds_data=True, sets_keys=True, idempotent=True)(put)


class KvDelete(NamedTuple):
    """Delete a key (Consul kv API, DELETE).

    Result: True, even if the key is missing. False if it exists and ``cas`` differs from its
    ModifyIndex, which is always the case for 0.
    """

    key: bytes
    cas: int | None = None


@applies(KvDelete, 2, write_key, idempotent=True)
def delete_key(batch: Batch, index: int, command: KvDelete) -> Result:
    """Delete a key and write a tombstone. Deleting a missing key succeeds and changes nothing."""
    key, cas = command
    raw = KV + key
    old = batch.get(raw)
    if old is None:
        return Result(True, index)
    if cas is not None and cas != decode_key(raw, old).modify_index:
        return Result(False, index)
    drop_key(batch, index, key, old, Cause.DELETE)
    return Result(True, index)


class KvDeleteTree(NamedTuple):
    """Delete every key that starts with ``prefix``; an empty prefix deletes all. Result: True."""

    prefix: bytes


@applies(
    KvDeleteTree,
    3,
    lambda tree, _: write("key", tree.prefix, below=True),
    extents=lambda tree: [(tree, key_range(KV, tree.prefix), 1)],
    idempotent=True,
)
def delete_tree(batch: Batch, index: int, command: KvDeleteTree) -> Steps[Result]:
    """Delete all keys under a prefix and write one tombstone for the tree.

    As in Consul, nothing changes if there are no such keys. Otherwise the KV index advances.
    """
    prefix = command.prefix
    deleted = None
    if batch.precomputed is not None:
        deleted = yield from batch.precomputed(batch, index, command)
    if deleted is None:
        if batch.recording and batch.count >= HISTORY_PRECHECK_KEYS:
            yield from batch.restart_history_if_full(index, *key_range(KV, prefix))
        with closing(batch.scan(*key_range(KV, prefix))) as rows:
            deleted = yield from delete_rows(batch, index, rows)
    if deleted:
        batch.count -= deleted
        if deleted >= EMPTIED_KEYS_MIN:
            batch.emptied += (key_range(KV, prefix),)
        if prefix or read_level(batch.get) >= Feature.ROOT_TOMBSTONE.level:
            batch.add_tombstone(TREE_TOMBSTONES, prefix, index)
        batch.kv_index = index
        batch.changes.append(KeyChange(index, prefix, True))
    return Result(True, index)


class ReapTombstones(NamedTuple):
    """Remove the tombstones with an index up to ``upto``. Result: the number removed.

    The leader proposes this command according to its own clock.
    """

    upto: int


@applies(ReapTombstones, 4, INTERNAL)
def reap_tombstones(batch: Batch, index: int, command: ReapTombstones) -> Steps[Result]:
    """Remove old tombstones without advancing any table index."""
    reaped = 0
    with closing(batch.scan(TOMBSTONE_ORDER, order_stop(command.upto))) as rows:
        for row, _ in rows:
            tombstone_index, raw = decode_order_key(row)
            if not batch.remove_tombstone(raw, tombstone_index):
                raise CorruptLog(
                    f"the age table refers to the missing tombstone {raw!r} at {tombstone_index}"
                )
            reaped += 1
            yield
    return Result(reaped, index)
