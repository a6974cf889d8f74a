"""What our own commands do to keys: conditional locks, counters, expiry, copies. Deterministic: RC-28.

No clock is read: the time to live of a key is a number beside it, and who counts it is the leader.
"""

from __future__ import annotations

import re
from contextlib import closing
from typing import Annotated, Final, NamedTuple

from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import applies
from kvnode.store.commands.kv import KEEP_TTL, drop_key, put_pair
from kvnode.store.commands.sessions import matches
from kvnode.store.encoding.records import KV, Cause, KVPair, decode_key, key_range, ttl_of
from kvnode.store.encoding.validation import INT64_MAX, INT64_MIN, Int63, at_most, between
from kvnode.store.results import RefusalReason, Refused, Result

_NUMBER: Final = re.compile(rb"\s*([-+]?[0-9]{1,40})\s*").fullmatch


class KvAdd(NamedTuple):
    """Add to a key whose value is a decimal number; a missing one counts as 0.

    Result: the new number; False when ``cas`` did not match; ``Refused``. What holds the key goes on
    holding it, flags stay.
    """

    key: bytes
    delta: Annotated[int, between(INT64_MIN, INT64_MAX)]
    """-2^63 … 2^63-1, and so is the result."""
    cas: int | None = None
    ttl_ns: Int63 = 0
    """0: the key's time goes on as it was."""


@applies(KvAdd, 31, adds_data=True, idempotent=True)
def add_to_key(batch: Batch, index: int, command: KvAdd) -> Result:
    """Add to a number. Adding nothing to a number changes nothing."""
    key, delta, cas, ttl_ns = command
    old, pair = batch.pair(key)
    if not matches(cas, pair):
        return Result(False, index)
    before = 0
    if pair is not None:
        found = _NUMBER(pair.value)
        before = int(found[1]) if found is not None else INT64_MAX + 1
        if not INT64_MIN <= before <= INT64_MAX:
            return Result(Refused(RefusalReason.NOT_A_NUMBER), index)
    after = before + delta
    if not INT64_MIN <= after <= INT64_MAX:
        return Result(Refused(RefusalReason.OVERFLOW), index)
    value = b"%d" % after
    if pair is None:
        wanted = KVPair(key, value, 0, index, index, 0, "")
    else:
        if after == before:
            value = pair.value
        wanted = pair._replace(value=value, modify_index=index)
    return Result(after, index, put_pair(batch, wanted, pair, old, Cause.ADD, ttl_ns or KEEP_TTL))


EXPIRE_AT_ONCE_MAX: Final = 1024
"""Keys that one entry may expire; whoever proposes stays far below."""


class KvExpire(NamedTuple):
    """Delete keys whose time is over. Proposed by the leader by its own clock. Result: how many.

    A key that was written since is left alone: its time did not begin at the index given.
    """

    keys: Annotated[tuple[tuple[bytes, int], ...], at_most(EXPIRE_AT_ONCE_MAX)]
    """Keys, each with the index at which its time began."""


@applies(KvExpire, 32)
def expire_keys(batch: Batch, index: int, command: KvExpire) -> Steps[Result]:
    """Delete the keys whose time began when the leader says, and so is over."""
    gone = 0
    for key, since in command.keys:
        old = batch.get(KV + key)
        ttl = None if old is None else ttl_of(old)
        if old is not None and ttl is not None and ttl[0] == since:
            drop_key(batch, index, key, old, Cause.EXPIRE)
            gone += 1
        yield
    return Result(gone, index)


class _Source(NamedTuple):
    """One key to copy."""

    key: bytes
    record: bytes
    pair: KVPair
    target: bytes


class KvCopy(NamedTuple):
    """Copy or move one key, or all under a prefix, in one step. Result: how many; False when ``cas``
    did not match; ``Refused``, and nothing was done.

    Everything is read before anything is written, so the two may overlap. What is copied is value, flags
    and time to live, which begins anew; locks stay where they are.
    """

    source: bytes
    target: bytes
    tree: bool
    """Both are prefixes."""
    move: bool
    """The source is deleted. A key that a session holds is not moved."""
    overwrite: bool
    """Else a key that exists where one is to be written refuses the whole. An overwritten key stays
    locked."""
    cas: int | None
    """The target's, of a single key; it allows to overwrite."""
    keys_max: int
    bytes_max: int
    key_bytes_max: int
    """Bounds, decided before the log (RC-28): number of keys, bytes of keys and values, length of a key."""


@applies(KvCopy, 33, adds_data=True, idempotent=True)
def copy_keys(batch: Batch, index: int, command: KvCopy) -> Steps[Result]:
    """Copy or move: all, or nothing and why."""
    if (done := (yield from batch.as_prepared(index, command))) is not None:
        return done
    sources = yield from _sources(batch, command)
    if isinstance(sources, Refused):
        return Result(sources, index)
    if not sources:
        return Result(Refused(RefusalReason.NO_SOURCE), index)
    refusal = _check_sources(sources, command)
    if refusal is not None:
        return Result(refusal, index)
    leaving = {source.key for source in sources} if command.move else set()
    if command.cas is not None:
        if not matches(command.cas, batch.pair(sources[0].target)[1]):
            return Result(False, index)
    elif not command.overwrite:
        for source in sources:
            if source.target not in leaving and batch.get(KV + source.target) is not None:
                return Result(Refused(RefusalReason.TARGET_EXISTS, 0, source.target), index)
            yield
    cause = Cause.MOVE if command.move else Cause.COPY
    if command.move:
        for source in sources:
            drop_key(batch, index, source.key, source.record, Cause.MOVE)
            yield
    for source in sources:
        _write_copy(batch, index, source, cause)
        yield
    return Result(len(sources), index)


def _sources(batch: Batch, command: KvCopy) -> Steps[list[_Source] | Refused]:
    """Read what is to be copied, in byte order; no more of it than the bounds allow."""
    source, target = command.source, command.target
    found: list[_Source] = []
    if not command.tree:
        old, pair = batch.pair(source)
        if old is not None and pair is not None:
            found.append(_Source(source, old, pair, target))
        return found
    room = command.bytes_max
    with closing(batch.scan(*key_range(KV, source))) as rows:
        for raw, old in rows:
            key = raw[1:]
            room -= len(raw) + len(old)
            # One reason for both: which of the two comes first may differ by node.
            if room < 0 or len(found) >= command.keys_max:
                return Refused(RefusalReason.TOO_MUCH)
            found.append(_Source(key, old, decode_key(raw, old), target + key[len(source) :]))
            yield
    return sorted(found)  # what the batch itself wrote comes first in a scan


def _check_sources(sources: list[_Source], command: KvCopy) -> Refused | None:
    for source in sources:
        if not 0 < len(source.target) <= command.key_bytes_max:
            return Refused(RefusalReason.KEY_LENGTH, 0, source.key)
        if command.move and source.pair.session:
            return Refused(RefusalReason.SOURCE_LOCKED, 0, source.key)
    return None


def _write_copy(batch: Batch, index: int, source: _Source, cause: Cause) -> None:
    old, former = batch.pair(source.target)
    wanted = source.pair._replace(
        key=source.target,
        create_index=index,
        modify_index=index,
        lock_index=0,
        session="",
    )
    if former is not None:
        wanted = wanted._replace(
            create_index=former.create_index,
            lock_index=former.lock_index,
            session=former.session,
        )
    ttl = ttl_of(source.record)
    put_pair(batch, wanted, former, old, cause, 0 if ttl is None else ttl[1])
