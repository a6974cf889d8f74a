"""Idempotency keys, which make it safe to retry a write (RC-58).

A client that receives no response cannot know whether its write was executed. The first entry with a
given key is executed and its result is stored; later entries with that key return the stored result.
The table is replicated, so it survives leader changes and restarts. Each entry carries the limit on the
number of keys, and the leader expires old keys with ``ReapIdempotencyKeys``.
"""

from contextlib import closing
from itertools import islice
from struct import Struct
from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import (
    DECLARATIONS,
    INTERNAL,
    Command,
    applies,
    execute,
)
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import (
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
from kvnode.server.core.store.encoding.results import pack, unpack
from kvnode.server.core.store.encoding.validation import (
    UINT64_MAX,
    between,
    builder,
    bytes_between,
    checker,
)
from kvnode.server.core.store.results import (
    RefusalReason,
    Refused,
    Result,
    TxnError,
    TxnOutcome,
    TxnRecord,
    Value,
)

TRIM: Final = 256
"""Number of keys evicted together, to amortize the scan. Changing it would make replicas diverge."""

IDEMPOTENCY_VERSION: Final = 1
_PAIR_BYTES_MIN: Final = len(pack(KVPair(b"", b"", 0, 0, 0, 0, "")))
_BODY: Final = Struct("<BQQ16s")
"""Version, index, modify index and fingerprint. The packed type tag and value follow."""
_COUNT_VERSION: Final = 1
_COUNT: Final = NumbersRecord("QQ", _COUNT_VERSION, "the count of idempotency keys")
"""The number of keys, and the index below which all keys have been removed."""

# Type tags of stored results. They are needed because named tuples are packed as plain tuples.
_PLAIN: Final = 0
_OUTCOME: Final = 1
_REFUSED: Final = 2


_RECORD = builder(TxnRecord)


class StoredResult(NamedTuple):
    """The stored result of the first execution of a write."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    modify_index: int
    fingerprint: bytes
    value: Value


def encode_stored_result(raw: bytes, kept: StoredResult, bytes_max: int) -> bytes:
    """Encode a result. A value larger than ``bytes_max`` is replaced by a ``NOT_KEPT`` error."""
    index, modify_index, fingerprint, value = kept
    kind = _PLAIN
    if isinstance(value, TxnOutcome):
        kind = _OUTCOME
    elif isinstance(value, Refused):
        kind = _REFUSED
    packed = None
    if not isinstance(value, TxnOutcome):
        packed = pack((kind, value))
    elif len(value.pairs) * _PAIR_BYTES_MIN <= bytes_max:  # avoids packing a huge result
        packed = pack((kind, value.as_plain()))
    if packed is None or len(packed) > bytes_max:
        packed = pack((_REFUSED, Refused(RefusalReason.NOT_KEPT, index)))
    body = _BODY.pack(IDEMPOTENCY_VERSION, index, modify_index, fingerprint) + packed
    return marked(raw, body)


def decode_stored_result(raw: bytes, record: bytes) -> StoredResult:
    """Decode the record that ``encode_stored_result`` returns.

    Raises:
        CorruptLog: The record is corrupt or has an unknown version.
    """
    body_end = MARK_BYTES + _BODY.size
    if len(record) <= body_end or record[MARK_BYTES] != IDEMPOTENCY_VERSION:
        raise CorruptLog(f"the record of the idempotency key {raw[1:]!r} has an unknown format")
    _, index, modify_index, fingerprint = _BODY.unpack_from(record, MARK_BYTES)
    try:
        kind, value = unpack(record[body_end:])
        if kind == _OUTCOME:
            pairs, errors, *more = value
            value = TxnOutcome(
                tuple([KVPair(*pair) for pair in pairs]),
                tuple([TxnError(*item) for item in errors]),
                tuple([_RECORD.build(item) for records in more for item in records]),
            )
        elif kind == _REFUSED:
            value = Refused(*value)
    except (TypeError, ValueError) as error:
        raise CorruptLog(f"the stored result of {raw[1:]!r} is corrupt") from error
    return StoredResult(index, modify_index, fingerprint, value)


def decode_count(record: bytes | None) -> tuple[int, int]:
    """Return the number of keys, and the index below which all keys have been removed.

    Raises:
        CorruptLog: The record has an unknown version.
    """
    if record is None:
        return 0, 0
    count, floor = _COUNT.decode(IDEMPOTENCY_COUNT, record)
    return count, floor


FINGERPRINT_BYTES: Final = 16
IDEMPOTENCY_KEY_BYTES_MAX: Final = 255
SCOPE_BYTES: Final = 16


def is_repeatable(command: Command) -> bool:
    """Whether a command is valid and supports an idempotency key."""
    kind = type(command)
    return kind in DECLARATIONS and DECLARATIONS[kind].idempotent and checker(kind)(command)


@since(scope=Feature.SCOPED_IDEMPOTENCY)
class Idempotent(NamedTuple):
    """Wraps a command so that it is executed only once, however often it is sent (RC-58).

    Result: that of the first execution, or ``Refused`` if the key was used for a different request. For
    ``SessionCreate`` the result is the session ID instead of True, because a retry carries a newly
    generated ID.
    """

    key: Annotated[bytes, bytes_between(1, IDEMPOTENCY_KEY_BYTES_MAX)]
    """The key that the client chose, 1 to 255 bytes."""
    fingerprint: Annotated[bytes, bytes_between(FINGERPRINT_BYTES, FINGERPRINT_BYTES)]
    """A 16-byte hash of the request."""
    keys_max: Annotated[int, between(1, UINT64_MAX)]
    """Maximum number of stored keys. The oldest are evicted first."""
    result_bytes_max: int
    """Larger results are not stored. A retry of such a write is not executed and returns ``NOT_KEPT``."""
    command: Annotated[Command, is_repeatable]
    scope: Annotated[bytes, bytes_between(0, SCOPE_BYTES)] = b""
    """The caller's namespace of keys. Empty without ACLs or ``Feature.SCOPED_IDEMPOTENCY``."""


@applies(Idempotent, 34, INTERNAL)
def run_idempotent(batch: Batch, index: int, command: Idempotent) -> Steps[Result]:
    """Execute a write, or return the stored result if it was already executed."""
    raw = unscoped = IDEMPOTENCY_KEYS + command.key
    stored = find(batch.get, unscoped, decode_stored_result)
    if command.scope:
        raw = IDEMPOTENCY_KEYS + b"\0" + command.scope + command.key  # clients cannot send a NUL
        # The first attempt has no scope if it preceded an upgrade, or the enabling of ACLs.
        if stored is None or stored.fingerprint != command.fingerprint:
            stored = find(batch.get, raw, decode_stored_result)
    if stored is not None:
        if stored.fingerprint != command.fingerprint:
            return Result(Refused(RefusalReason.OTHER_REQUEST, stored.index), index)
        return Result(stored.value, stored.index, stored.modify_index)
    inner = command.command
    outcome = execute(batch, index, inner)
    result = outcome if isinstance(outcome, Result) else (yield from outcome)
    if isinstance(inner, SessionCreate) and result.value is True:
        result = result._replace(value=inner.session_id)
    stored = StoredResult(index, result.modify_index, command.fingerprint, result.value)
    batch.put(raw, encode_stored_result(raw, stored, command.result_bytes_max), None)
    batch.overlay[order_key(index, raw, IDEMPOTENCY_ORDER)] = b""
    count, floor = decode_count(batch.get(IDEMPOTENCY_COUNT))
    count += 1
    if count > command.keys_max:
        start = order_key(floor, b"", IDEMPOTENCY_ORDER)
        with closing(batch.scan_in_order(start, order_stop(index - 1, IDEMPOTENCY_ORDER))) as rows:
            oldest = [raw for raw, _ in islice(rows, TRIM)]
        floor = _remove_keys(batch, oldest, floor)
        count -= len(oldest)
    _put_count(batch, count, floor)
    return result


class ReapIdempotencyKeys(NamedTuple):
    """Remove the idempotency keys with an index up to ``upto``. Result: the number removed.

    The leader proposes this command according to its own clock.
    """

    upto: int


@applies(ReapIdempotencyKeys, 35, INTERNAL)
def reap_idempotency_keys(batch: Batch, index: int, command: ReapIdempotencyKeys) -> Result:
    """Remove expired idempotency keys without advancing any table index."""
    stop = order_stop(command.upto, IDEMPOTENCY_ORDER)
    oldest = sorted(raw for raw, _ in batch.scan(IDEMPOTENCY_ORDER, stop))
    if oldest:
        count, floor = decode_count(batch.get(IDEMPOTENCY_COUNT))
        _put_count(batch, count - len(oldest), _remove_keys(batch, oldest, floor))
    return Result(len(oldest), index)


def _remove_keys(batch: Batch, rows: list[bytes], floor: int) -> int:
    """Remove the given rows of the age table and their keys. Return the index below which none remain."""
    for row in rows:
        index, raw = decode_order_key(row)
        old = batch.get(raw)
        if old is None:
            raise CorruptLog(f"the age table refers to the missing idempotency key {raw[1:]!r}")
        batch.remove(raw, old)
        batch.overlay[row] = None
        floor = max(floor, index + 1)
    return floor


def _put_count(batch: Batch, count: int, floor: int) -> None:
    record = _COUNT.encode(IDEMPOTENCY_COUNT, count, floor)
    batch.put(IDEMPOTENCY_COUNT, record, batch.get(IDEMPOTENCY_COUNT))
