"""The handler of ``KvSet``. It is the store's hottest path, so helper functions are inlined."""

from __future__ import annotations

from typing import Final

from kvnode.errors import CorruptLog
from kvnode.store.batch import Batch
from kvnode.store.encoding.records import (
    DIGEST_MASK,
    KEY_BODY,
    KEY_HEAD,
    KEY_TIMED,
    KEY_VERSION,
    KV,
    Cause,
    mark_of,
    named,
)
from kvnode.store.results import Result

_unpack: Final = KEY_HEAD.unpack_from
_pack: Final = KEY_BODY.pack
_from_bytes: Final = int.from_bytes
_PUT: Final = int(Cause.PUT)


def put(batch: Batch, index: int, command: tuple[bytes, bytes, int, int | None]) -> Result:
    """Apply a ``kv.KvSet``. An identical write changes nothing and preserves ModifyIndex.

    A plain set resets LockIndex but preserves the session. This is surprising, but it matches Consul.
    """
    key, value, flags, cas = command
    raw = KV + key
    overlay = batch.overlay
    old = overlay[raw] if raw in overlay else batch.engine_get(raw)
    if old is None:
        if cas:
            return Result(False, index)
        create = index
        session = b""
        batch.count += 1
        digest = batch.digest
    else:
        mark, version, size, create, modify, lock, old_flags = _unpack(old)
        if cas is not None and cas != modify:
            return Result(False, index)
        value_at = 50 + size
        if version != KEY_VERSION:
            if version != KEY_TIMED:
                raise CorruptLog(f"the record of key {key!r} has an unknown format ({version})")
            batch.end_ttl(key)  # removing the TTL is always a change
        elif (
            lock == 0
            and flags == old_flags
            and len(old) == value_at + len(value)
            and old.endswith(value)
        ):
            return Result(True, index, modify)
        session = old[50:value_at]
        digest = batch.digest - _from_bytes(mark, "big")
    body = _pack(KEY_VERSION, len(session), create, index, 0, flags) + session + value
    mark = mark_of(raw, body)
    batch.digest = (digest + _from_bytes(mark, "big")) & DIGEST_MASK
    overlay[raw] = mark + body
    batch.changed(index, key, old, _PUT)
    return named(Result, (True, index, index))
