"""Writes that are executed once, however often they are sent (RC-58). Deterministic: RC-28.

The answer of a write may get lost, and whoever sent it cannot know whether it was executed. With a key of
its own a write can be sent again: the first entry with that key is executed and its result kept; any later
one gets that result. The table is replicated, and so survives changes of leader and restarts. It is bounded
in number by the entries themselves, and in time by the leader's clock (``ReapIdempotencyKeys``).
"""

from __future__ import annotations

from contextlib import closing
from itertools import islice
from struct import Struct
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.feature_levels import since
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import HANDLERS, IDEMPOTENT_KINDS, Command, adds_data, applies
from kvnode.store.commands.sessions import SessionCreate
from kvnode.store.encoding.records import (
    IDEMPOTENCY_COUNT,
    IDEMPOTENCY_KEYS,
    IDEMPOTENCY_ORDER,
    MARK_BYTES,
    KVPair,
    NumbersRecord,
    decode_order_key,
    find,
    marked,
    order_key,
    order_stop,
)
from kvnode.store.encoding.results import pack, unpack
from kvnode.store.encoding.validation import (
    UINT64_MAX,
    between,
    bytes_between,
    checker,
    constructor,
)
from kvnode.store.results import (
    RefusalReason,
    Refused,
    Result,
    TxnError,
    TxnOutcome,
    TxnRecord,
    Value,
)

TRIM: Final = 256
"""So many go at once when there are too many: looking for the oldest costs a scan. Never change it."""

IDEMPOTENCY_VERSION: Final = 1
_PAIR_BYTES_MIN: Final = len(pack(KVPair(b"", b"", 0, 0, 0, 0, "")))
_BODY: Final = Struct("<BQQ16s")
"""Version, index, modify index, fingerprint; then the packed kind of value and value."""
_COUNT_VERSION: Final = 1
_COUNT: Final = NumbersRecord("QQ", _COUNT_VERSION, "the count of idempotency keys")
"""Number of keys, index below which none is left."""

# What the value of a result is, since tuples lose their names.
_PLAIN: Final = 0
_OUTCOME: Final = 1
_REFUSED: Final = 2


_record = constructor(TxnRecord)


class Kept(NamedTuple):
    """The first execution of a write."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    modify_index: int
    fingerprint: bytes
    value: Value


def encode_kept(raw: bytes, kept: Kept, bytes_max: int) -> bytes:
    """Build the record of a write; a value of more than ``bytes_max`` bytes is left out."""
    index, modify_index, fingerprint, value = kept
    kind = _PLAIN
    if isinstance(value, TxnOutcome):
        kind = _OUTCOME
    elif isinstance(value, Refused):
        kind = _REFUSED
    packed = None
    if not isinstance(value, TxnOutcome):
        packed = pack((kind, value))
    elif len(value.pairs) * _PAIR_BYTES_MIN <= bytes_max:  # 40,000 would take 0.14 s, for nothing
        packed = pack((kind, value.as_plain()))
    if packed is None or len(packed) > bytes_max:
        packed = pack((_REFUSED, Refused(RefusalReason.NOT_KEPT, index)))
    body = _BODY.pack(IDEMPOTENCY_VERSION, index, modify_index, fingerprint) + packed
    return marked(raw, body)


def decode_kept(raw: bytes, record: bytes) -> Kept:
    """Inverse of ``encode_kept``.

    Raises:
        CorruptLog: It is no such record of a known version.
    """
    body_end = MARK_BYTES + _BODY.size
    if len(record) <= body_end or record[MARK_BYTES] != IDEMPOTENCY_VERSION:
        raise CorruptLog(f"the record of the idempotency key {raw[1:]!r} has an unknown form")
    _, index, modify_index, fingerprint = _BODY.unpack_from(record, MARK_BYTES)
    try:
        kind, value = unpack(record[body_end:])
        if kind == _OUTCOME:
            pairs, problems, *more = value
            value = TxnOutcome(
                tuple([KVPair(*pair) for pair in pairs]),
                tuple([TxnError(*item) for item in problems]),
                tuple([_record(*item) for records in more for item in records]),
            )
        elif kind == _REFUSED:
            value = Refused(*value)
    except (TypeError, ValueError) as error:
        raise CorruptLog(f"the result kept for {raw[1:]!r} is not readable") from error
    return Kept(index, modify_index, fingerprint, value)


def decode_count(record: bytes | None) -> tuple[int, int]:
    """Return how many keys there are, and the index below which there is none.

    Raises:
        CorruptLog: The record is of no known version.
    """
    if record is None:
        return 0, 0
    count, floor = _COUNT.decode(IDEMPOTENCY_COUNT, record)
    return count, floor


FINGERPRINT_BYTES: Final = 16
IDEMPOTENCY_KEY_BYTES_MAX: Final = 255
SCOPE_BYTES: Final = 16
SCOPE_LEVEL: Final = 2
"""The feature level that ``Idempotent.scope`` requires."""


def is_repeatable(command: Command) -> bool:
    """Whether clients may ask for a command to be done once, and every node could apply it."""
    return type(command) in IDEMPOTENT_KINDS and checker(type(command))(command)


@since(scope=SCOPE_LEVEL)
class Idempotent(NamedTuple):
    """Another command, executed once however often it is sent (RC-58). Result: the first one's.

    Where the command is a ``SessionCreate``, the session's id stands in for True: whoever sends it again
    has made up another one. ``Refused`` for another request with the same key.
    """

    key: Annotated[bytes, bytes_between(1, IDEMPOTENCY_KEY_BYTES_MAX)]
    """As the client made it up; 1 … 255 bytes."""
    fingerprint: Annotated[bytes, bytes_between(FINGERPRINT_BYTES, FINGERPRINT_BYTES)]
    """16 bytes of hash of the request."""
    keys_max: Annotated[int, between(1, UINT64_MAX)]
    """Bound on the keys remembered; the oldest go first."""
    result_bytes_max: int
    """A larger result is not kept: sent again, the write is neither repeated nor told."""
    command: Annotated[Command, is_repeatable]
    scope: Annotated[bytes, bytes_between(0, SCOPE_BYTES)] = b""
    """The caller's namespace of keys. Empty if ACLs are disabled, and below ``SCOPE_LEVEL``."""


@applies(Idempotent, 34, adds_data=lambda command: adds_data(command.command))
def run_idempotent(batch: Batch, index: int, command: Idempotent) -> Steps[Result]:
    """Execute a write, or return the stored result if it was already executed."""
    raw = unscoped = IDEMPOTENCY_KEYS + command.key
    kept = find(batch.get, unscoped, decode_kept)
    if command.scope:
        raw = IDEMPOTENCY_KEYS + b"\0" + command.scope + command.key  # clients cannot send a NUL
        # The first attempt has no scope if it preceded an upgrade, or the enabling of ACLs.
        if kept is None or kept.fingerprint != command.fingerprint:
            kept = find(batch.get, raw, decode_kept)
    if kept is not None:
        if kept.fingerprint != command.fingerprint:
            return Result(Refused(RefusalReason.OTHER_REQUEST, kept.index), index)
        return Result(kept.value, kept.index, kept.modify_index)
    inner = command.command
    done = HANDLERS[type(inner)](batch, index, inner)
    result = done if isinstance(done, Result) else (yield from done)
    if isinstance(inner, SessionCreate) and result.value is True:
        result = result._replace(value=inner.session_id)
    kept = Kept(index, result.modify_index, command.fingerprint, result.value)
    batch.put(raw, encode_kept(raw, kept, command.result_bytes_max), None)
    batch.overlay[order_key(index, raw, IDEMPOTENCY_ORDER)] = b""
    count, floor = decode_count(batch.get(IDEMPOTENCY_COUNT))
    count += 1
    if count > command.keys_max:
        start = order_key(floor, b"", IDEMPOTENCY_ORDER)
        with closing(batch.scan_in_order(start, order_stop(index - 1, IDEMPOTENCY_ORDER))) as rows:
            oldest = [raw for raw, _ in islice(rows, TRIM)]
        floor = _forget(batch, oldest, floor)
        count -= len(oldest)
    _put_count(batch, count, floor)
    return result


class ReapIdempotencyKeys(NamedTuple):
    """Forget idempotency keys of entries up to ``upto``. Proposed by the leader by its own clock.
    Result: the number forgotten.
    """

    upto: int


@applies(ReapIdempotencyKeys, 35)
def reap_idempotency_keys(batch: Batch, index: int, command: ReapIdempotencyKeys) -> Result:
    """Forget old writes; no index moves."""
    stop = order_stop(command.upto, IDEMPOTENCY_ORDER)
    oldest = sorted(raw for raw, _ in batch.scan(IDEMPOTENCY_ORDER, stop))
    if oldest:
        count, floor = decode_count(batch.get(IDEMPOTENCY_COUNT))
        _put_count(batch, count - len(oldest), _forget(batch, oldest, floor))
    return Result(len(oldest), index)


def _forget(batch: Batch, rows: list[bytes], floor: int) -> int:
    """Remove rows of the order, and what they order; return below which index nothing is left."""
    for row in rows:
        index, raw = decode_order_key(row)
        old = batch.get(raw)
        if old is None:
            raise CorruptLog(f"the order of idempotency keys names {raw[1:]!r}: not there")
        batch.remove(raw, old)
        batch.overlay[row] = None
        floor = max(floor, index + 1)
    return floor


def _put_count(batch: Batch, count: int, floor: int) -> None:
    record = _COUNT.encode(IDEMPOTENCY_COUNT, count, floor)
    batch.put(IDEMPOTENCY_COUNT, record, batch.get(IDEMPOTENCY_COUNT))
