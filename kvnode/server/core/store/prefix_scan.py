"""Scans the keys under a prefix, and computes the index of that read. It is compiled in a release."""

from collections.abc import Callable
from contextlib import closing
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.records import (
    KEY_MODIFY,
    KEY_MODIFY_AT,
    KV,
    TOMBSTONES,
    TREE_TOMBSTONES,
    Meta,
    decode_tombstone,
    key_range,
)
from kvnode.server.core.store.engine import EngineSnapshot

Visitor = Callable[[bytes, bytes], None]
"""Called with the raw key (see ``records``) and the record of each row, in byte order."""

_unpack_modify: Final = KEY_MODIFY.unpack_from


def scan_prefix(
    source: EngineSnapshot, meta: Meta, prefix: bytes, visit: Visitor, index_min: int
) -> Steps[int]:
    """Visit every key under a prefix, one row per step. Return the read's index, at least ``index_min``."""
    highest = 0
    for raw, record in source.scan(*key_range(KV, prefix)):
        visit(raw, record)
        modify: int = _unpack_modify(record, KEY_MODIFY_AT)[0]
        if modify > highest:
            highest = modify
        yield
    found = yield from _prefix_index(source, meta, prefix, highest)
    return max(found, index_min)


def _prefix_index(source: EngineSnapshot, meta: Meta, prefix: bytes, highest: int) -> Steps[int]:
    """Compute the index of a prefix read, one row per step.

    The index is the maximum of ``highest``, which is the highest ModifyIndex under the prefix, and the
    tombstones under the prefix. If there are neither keys nor tombstones, or the prefix is empty, it is
    the index of the KV table.

    Unlike in Consul, the tombstone of an *enclosing* tree also counts if the prefix has keys or
    tombstones. Suppose that a key under ``a/b/`` is deleted at index 50, another is set at 55, and
    ``a/`` is deleted at 60. Consul's index of ``a/b/`` falls back to 50, so a query that blocks at 55
    never wakes. Here the index is 60, because an index that a client has seen must not decrease (RC-40,
    RC-64).
    """
    if prefix:
        for table in (TOMBSTONES, TREE_TOMBSTONES) if meta.tree_tombstones else (TOMBSTONES,):
            with closing(source.scan(*key_range(table, prefix))) as rows:
                for raw, record in rows:
                    highest = max(highest, decode_tombstone(raw, record))
                    yield
        if highest and meta.tree_tombstones:
            for size in range(len(prefix)):
                raw = TREE_TOMBSTONES + prefix[:size]
                enclosing = source.get(raw)
                if enclosing is not None:
                    highest = max(highest, decode_tombstone(raw, enclosing))
                yield
    return highest if prefix and highest else meta.kv_index
