"""The handlers that write a single key. They are the hottest path, and are compiled in a release."""

from enum import IntEnum
from typing import Final

from kvnode.errors import CorruptLog
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.encoding.history import STAMP_TIME
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    DIGEST_MASK,
    HELD,
    KEY_BODY,
    KEY_HEAD,
    KEY_TIMED,
    KEY_VERSION,
    KV,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    Cause,
    KVPair,
    decode_delay,
    encode_key,
    mark_of,
    named,
    ttl_of,
)
from kvnode.server.core.store.encoding.ttls import Countdown, KeyTtl
from kvnode.server.core.store.results import Result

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
        head: tuple[bytes, int, int, int, int, int, int] = _unpack(old)
        mark, version, size, create, modify, lock, old_flags = head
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
    body = _pack(KEY_VERSION, len(session), create, index, 0, flags) + session
    mark = mark_of(raw, body, value)
    batch.digest = (digest + _from_bytes(mark, "big")) & DIGEST_MASK
    overlay[raw] = b"".join((mark, body, value))
    batch.changed(index, key, old, _PUT)
    return named(Result, (True, index, index))


def matches(cas: int | None, pair: KVPair | None) -> bool:
    """Whether a key satisfies a compare-and-set condition (see ``KvSet.cas``)."""
    return cas is None or cas == (0 if pair is None else pair.modify_index)


class PutMode(IntEnum):
    """The effect of a ``KvPut`` on the key's lock. The numbers are stored on disk."""

    SET = 0
    LOCK = 1
    UNLOCK = 2


PutFields = tuple[bytes, bytes, int, int | None, str, int, bool, int, int]
"""The fields of a ``sessions.KvPut``."""
_LOCK: Final = int(PutMode.LOCK)
_UNLOCK: Final = int(PutMode.UNLOCK)
_CAUSES: Final = (_PUT, int(Cause.ACQUIRE), int(Cause.RELEASE))
"""The cause of a change, by ``PutMode``."""


def put_key(batch: Batch, index: int, command: PutFields) -> Result:
    """Apply a ``sessions.KvPut``: set, lock or release a key."""
    key, value, flags, cas, session, mode, keep, ttl_ns, as_of = command
    old, pair = batch.pair(key)
    if not matches(cas, pair):
        return Result(False, index)
    lock_index = 0
    holder = pair.session if pair is not None else ""
    if mode == _LOCK:
        if not _session_exists(batch, session.encode()):
            return Result(None, index)
        acquired = _take_lock(batch, key, pair, session, as_of)
        if acquired is None:
            return Result(False, index)
        lock_index, holder = acquired, session
    elif mode == _UNLOCK:
        if pair is None or not session or pair.session != session:
            return Result(False, index)
        batch.overlay[HELD + session.encode() + key] = None
        lock_index, holder = pair.lock_index, ""
    create = index
    if pair is not None:
        create = pair.create_index
        if keep:
            value, flags = pair.value, pair.flags
    new_pair = named(KVPair, (key, value, flags, create, index, lock_index, holder))
    return named(Result, (True, index, put_pair(batch, new_pair, pair, old, _CAUSES[mode], ttl_ns)))


def lock_key(batch: Batch, index: int, command: tuple[bytes, bytes, str, int, int]) -> Result:
    """Apply a ``sessions.KvLock``. If the session holds the lock already, only the value and flags change."""
    key, value, session, flags, as_of = command
    return put_key(batch, index, (key, value, flags, None, session, _LOCK, False, 0, as_of))


def unlock_key(batch: Batch, index: int, command: tuple[bytes, bytes, str, int]) -> Result:
    """Apply a ``sessions.KvUnlock``. LockIndex is preserved, and no lock-delay starts."""
    key, value, session, flags = command
    return put_key(batch, index, (key, value, flags, None, session, _UNLOCK, False, 0, 0))


def _take_lock(
    batch: Batch, key: bytes, pair: KVPair | None, session: str, as_of: int
) -> int | None:
    """Acquire the lock on a key whose current state is ``pair``. The caller must then write the key.

    Returns:
        The key's new LockIndex. None if another session holds the key or a lock-delay is in effect.
    """
    if pair is not None and pair.session == session:
        return pair.lock_index
    if pair is not None and pair.session:
        return None
    delay = batch.get(DELAYS + key)
    if delay is not None:
        if decode_delay(DELAYS + key, delay)[0] > as_of:
            return None
        batch.end_delay(DELAYS + key, delay)
    batch.overlay[HELD + session.encode() + key] = b""
    return pair.lock_index + 1 if pair is not None else 1


def _session_exists(batch: Batch, session_id: bytes) -> bool:
    return len(session_id) == SESSION_ID_CHARACTERS and batch.get(SESSIONS + session_id) is not None


KEEP_TTL: Final = -1
"""The ``ttl_ns`` for ``put_pair`` that leaves a key's TTL unchanged."""


def put_pair(
    batch: Batch,
    pair: KVPair,
    former: KVPair | None,
    old: bytes | None,
    cause: int,
    ttl_ns: int = 0,
) -> int:
    """Write a key unless only its modify index would change. Return the resulting modify index.

    Args:
        batch: Receives the write.
        pair: The new state of the key. Its modify index is the entry's index.
        former: The previous state, or None for a new key.
        old: The encoded record of ``former``.
        cause: The operation to record in the history.
        ttl_ns: The TTL, which starts now; 0 for none, or ``KEEP_TTL``. A write that only restarts the
            TTL is a renewal and does not count as a change.
    """
    key, value, flags, create, index, lock_index, session = pair
    before = None if old is None else ttl_of(old)
    ttl = before if ttl_ns == KEEP_TTL else (index, ttl_ns) if ttl_ns else None
    same = (
        former is not None
        and (former.flags, former.create_index, former.lock_index) == (flags, create, lock_index)
        and former.session == session
        and former.value == value
    )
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
        batch.begin_ttl(key, KeyTtl(ttl[0], ttl[1], _countdown(batch, cause, ttl[1])))
    if index != pair.modify_index:
        return index
    batch.count += old is None
    batch.changed(index, key, old, cause)
    return index


def _countdown(batch: Batch, cause: int, ttl_ns: int) -> Countdown | None:
    """At level 8, start a countdown at the entry's time. A copy gets none, because it may be precomputed."""
    if cause in (Cause.COPY, Cause.MOVE) or not batch.stamp:
        return None
    if read_level(batch.get) != Feature.KEY_DEADLINES.level:
        return None
    return Countdown(STAMP_TIME.unpack_from(batch.stamp)[0], ttl_ns)
