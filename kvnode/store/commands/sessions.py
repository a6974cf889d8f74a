"""What locks and sessions do to the data. Deterministic: RC-28.

Time is judged by the leader, before the log: it refuses a lock while its own clock says that a
lock-delay runs, and proposes the end of a session whose TTL has passed. What is left to be decided here
is what the leader could not see yet: a lock that stands in the log *behind* the end of a session was
judged without it, and is refused for its lock-delay's sake (``KvLock.as_of``).
"""

from __future__ import annotations

from contextlib import closing
from enum import IntEnum
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.changes import SessionChange
from kvnode.store.commands.base import applies
from kvnode.store.commands.kv import drop_key, put_pair
from kvnode.store.encoding.catalog import (
    CRITICAL,
    bound_keys,
    check_key,
    decode_check,
    node_key,
)
from kvnode.store.encoding.records import (
    DELAY_ORDER,
    DELAYS,
    DELETE,
    HELD,
    KV,
    LOCK_DELAY_MAX_NS,
    RELEASE,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    Cause,
    KVPair,
    Session,
    decode_delay,
    decode_order_key,
    encode_session,
    holder_of,
    key_range,
    order_stop,
    released,
)
from kvnode.store.encoding.validation import Int63, SessionId, Signed, at_most, is_ascii, one_of
from kvnode.store.results import RefusalReason, Refused, Result


def matches(cas: int | None, pair: KVPair | None) -> bool:
    """Whether a key is as a condition wants it, see ``KvSet.cas``."""
    return cas is None or cas == (0 if pair is None else pair.modify_index)


class PutMode(IntEnum):
    """What a ``KvPut`` does with the lock. The numbers are on disk."""

    SET = 0
    LOCK = 1
    UNLOCK = 2


class KvPut(NamedTuple):
    """Set, lock or release a key, with a time to live, with a condition, or without its value.

    Result: as of ``KvSet``, ``KvLock`` or ``KvUnlock``; False also when ``cas`` did not match.
    """

    key: bytes
    value: bytes
    flags: int = 0
    """0 … 2^64-1."""
    cas: int | None = None
    """As ``KvSet.cas``, in every mode."""
    session: Annotated[str, is_ascii] = ""
    """Of ``LOCK`` and ``UNLOCK``."""
    mode: Annotated[int, one_of(*PutMode)] = PutMode.SET
    keep: bool = False
    """Leave value and flags as they are; a missing key gets those given."""
    ttl_ns: Int63 = 0
    """For so long the key lives, from this entry on; 0: it does not expire. Counted by the leader,
    never here."""
    as_of: int = 0
    """As ``KvLock.as_of``."""


_CAUSES: Final[dict[int, Cause]] = {
    PutMode.SET: Cause.PUT,
    PutMode.LOCK: Cause.ACQUIRE,
    PutMode.UNLOCK: Cause.RELEASE,
}


@applies(KvPut, 30, adds_data=lambda put: put.mode != PutMode.UNLOCK, idempotent=True)
def put_key(batch: Batch, index: int, command: KvPut) -> Result:
    """Set, lock or release a key."""
    key, value, flags, cas, session, mode, keep, ttl_ns, as_of = command
    old, pair = batch.pair(key)
    if not matches(cas, pair):
        return Result(False, index)
    lock_index = 0
    holder = pair.session if pair is not None else ""
    if mode == PutMode.LOCK:
        taken = take_lock(batch, key, pair, session, as_of)
        if taken is None or taken is False:  # which 0 is not
            return Result(taken, index)
        lock_index, holder = taken, session
    elif mode == PutMode.UNLOCK:
        if pair is None or not session or pair.session != session:
            return Result(False, index)
        batch.overlay[HELD + session.encode() + key] = None
        lock_index, holder = pair.lock_index, ""
    create = index
    if pair is not None:
        create = pair.create_index
        if keep:
            value, flags = pair.value, pair.flags
    wanted = KVPair(key, value, flags, create, index, lock_index, holder)
    return Result(True, index, put_pair(batch, wanted, pair, old, _CAUSES[mode], ttl_ns))


class KvLock(NamedTuple):
    """Lock a key for a session and set it (Consul kv API, PUT ``?acquire``).

    Result: True; False when another session holds it, or a lock-delay is on it that the leader had not
    seen when it proposed this; None when there is no such session.
    """

    key: bytes
    value: bytes
    session: str
    flags: int = 0
    """0 … 2^64-1."""
    as_of: int = 0
    """Set by the leader as it proposes: the index up to which it has judged lock-delays by its own
    clock. A lock-delay that began after it refuses the lock, whatever the time (RC-62)."""


@applies(KvLock, 5, adds_data=True, idempotent=True)
def lock_key(batch: Batch, index: int, command: KvLock) -> Result:
    """Lock a key and set it. The holder may do it again: then only value and flags change."""
    key, value, session, flags, as_of = command
    put = KvPut(key, value, flags, None, session, PutMode.LOCK, as_of=as_of)
    return put_key(batch, index, put)


def take_lock(
    batch: Batch, key: bytes, pair: KVPair | None, session: str, as_of: int
) -> int | None:
    """Let a session hold a key, which is ``pair`` now; whoever asks writes the key afterwards.

    Returns:
        The LockIndex that the key has then; or, and nothing is done: False when another session holds
        it or its lock-delay runs, None when there is no such session.
    """
    holder = session.encode()
    if not exists(batch, holder):
        return None
    if pair is not None and pair.session == session:
        return pair.lock_index
    if pair is not None and pair.session:
        return False
    delay = batch.get(DELAYS + key)
    if delay is not None:
        if decode_delay(DELAYS + key, delay)[0] > as_of:
            return False
        batch.end_delay(DELAYS + key, delay)
    batch.overlay[HELD + holder + key] = b""
    return pair.lock_index + 1 if pair is not None else 1


class KvUnlock(NamedTuple):
    """Release a key and set it (Consul kv API, PUT ``?release``).

    Result: True; False when this very session does not hold it.
    """

    key: bytes
    value: bytes
    session: str
    flags: int = 0


@applies(KvUnlock, 6, idempotent=True)
def unlock_key(batch: Batch, index: int, command: KvUnlock) -> Result:
    """Release a key that this session holds, and set it. LockIndex stays, and there is no lock-delay."""
    key, value, session, flags = command
    return put_key(batch, index, KvPut(key, value, flags, None, session, PutMode.UNLOCK))


def exists(batch: Batch, session_id: bytes) -> bool:
    """Whether there is a session with this id."""
    return len(session_id) == SESSION_ID_CHARACTERS and batch.get(SESSIONS + session_id) is not None


CHECKS_MAX: Final = 0xFFFF
"""Of each kind that a session may name: what its record can count."""


class SessionCreate(NamedTuple):
    """Begin a session. Result: True; False when there is one with this id already; ``Refused`` when its
    node or one of its checks is missing, or a check is critical.

    The id is made by whoever proposes, so that all nodes agree (RC-28). What may be asked for (TTL,
    behaviour, checks) is judged before the log.
    """

    session_id: SessionId
    name: str
    node: str
    """Name of the node that it belongs to."""
    lock_delay_ns: Signed
    """For as long the keys that it held cannot be locked after its end; more than 60 s acts as 60 s."""
    behavior: Annotated[int, one_of(RELEASE, DELETE)]
    """What its end does to the keys that it holds, see ``records.RELEASE`` and ``records.DELETE``."""
    ttl: str
    """As the client wrote it; empty: none."""
    ttl_ns: Int63
    """0: it does not expire. Counted by the leader, never here (RC-61)."""
    node_checks: Annotated[tuple[str, ...], at_most(CHECKS_MAX)]
    service_checks: Annotated[tuple[tuple[str, str], ...], at_most(CHECKS_MAX)]
    """Pairs of id and namespace."""
    checked: bool = False
    """Node and checks must be in the registry. Entries from before there was one are not judged by it."""


@applies(SessionCreate, 7, adds_data=True, idempotent=True)
def create_session(batch: Batch, index: int, command: SessionCreate) -> Result:
    """Begin a session, if its node and its checks are there and none is critical."""
    fields = command._asdict()
    refusal = _refusal(batch, command) if fields.pop("checked") else ""
    if refusal:
        return Result(Refused(RefusalReason.REGISTRY, key=refusal.encode()), index)
    session = Session(**fields, create_index=index, modify_index=index)
    raw = SESSIONS + session.session_id.encode("ascii")
    if batch.get(raw) is not None:
        return Result(False, index)
    for row in bound_keys(session):
        batch.overlay[row] = b""
    batch.put(raw, encode_session(raw, session), None)
    batch.sessions += 1
    batch.session_index = index
    batch.changes.append(SessionChange(index, session.session_id, session))
    return Result(True, index)


def _refusal(batch: Batch, command: SessionCreate) -> str:
    if batch.get(node_key(command.node)) is None:
        return "Missing node registration"
    for check in (*command.node_checks, *(name for name, _ in command.service_checks)):
        raw = check_key(command.node, check)
        record = batch.get(raw)
        if record is None:
            return f"Missing check '{check}' registration"
        if decode_check(raw, record).status == CRITICAL:
            return f"Check '{check}' is in critical state"
    return ""


class SessionDestroy(NamedTuple):
    """End a session, because a client says so or its time is over. Result: True, also
    when there is none.

    Every key that it holds is released or deleted in this one entry, and its lock-delay begins.
    """

    session_id: SessionId


@applies(SessionDestroy, 8, idempotent=True)
def destroy_session(batch: Batch, index: int, command: SessionDestroy) -> Steps[Result]:
    """End a session: what it holds is released or deleted, and cannot be locked for a while."""
    if (done := (yield from batch.as_prepared(index, command))) is not None:
        return done
    holder = command.session_id.encode("ascii")
    session = batch.session(holder)
    if session is None:
        return Result(True, index)
    raw = SESSIONS + holder
    old = batch.get(raw)
    assert old is not None, "it was just read"
    batch.remove(raw, old)
    delay_ns = min(session.lock_delay_ns, LOCK_DELAY_MAX_NS)
    held: list[bytes] = []
    with closing(batch.scan(*key_range(HELD, holder))) as rows:
        for row, _ in rows:
            held.append(row[1 + len(holder) :])
            yield
    held.sort()
    for key in held:
        _let_go(batch, index, key, session)
        if delay_ns > 0:
            batch.delay(key, index, delay_ns)
        yield
    for row in bound_keys(session):
        batch.overlay[row] = None
    batch.sessions -= 1
    batch.session_index = index
    batch.changes.append(SessionChange(index, command.session_id, None))
    return Result(True, index)


def _let_go(batch: Batch, index: int, key: bytes, session: Session) -> None:
    raw, holder = KV + key, session.session_id.encode("ascii")
    old = batch.get(raw)
    if old is None or holder_of(old) != holder:
        raise CorruptLog(f"session {session.session_id} should hold {key!r}, and does not")
    if session.behavior == DELETE:
        drop_key(batch, index, key, old, Cause.SESSION_END)
        return
    batch.overlay[HELD + holder + key] = None
    batch.put(raw, released(raw, old, index), old)
    batch.changed(index, key, old, Cause.SESSION_END)


class ReapLockDelays(NamedTuple):
    """Forget the lock-delays that began up to ``upto``. Proposed by the leader once they are over by
    its own clock. Result: the number reaped.
    """

    upto: int


@applies(ReapLockDelays, 9)
def reap_delays(batch: Batch, index: int, command: ReapLockDelays) -> Steps[Result]:
    """Forget lock-delays that are over, oldest first; no index moves."""
    reaped = 0
    with closing(batch.scan(DELAY_ORDER, order_stop(command.upto, DELAY_ORDER))) as rows:
        for row, _ in rows:
            _, raw = decode_order_key(row)
            old = batch.get(raw)
            if old is None:
                raise CorruptLog(f"the lock-delays' order names {raw!r}: not there")
            batch.end_delay(raw, old)
            reaped += 1
            yield
    return Result(reaped, index)
