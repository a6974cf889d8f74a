"""Encodes commands for log entries, and results for forwarded writes.

A command is a msgpack array of its type number and its fields. New fields are appended with a default,
so that older entries still decode (RC-28), and are omitted while they have that default, so that older
nodes can decode the entry. An unknown type number stops the node (RC-29). New commands and fields are
used only once their feature level is in effect (``kvnode.server.core.feature_levels``).

From feature level 2 on, the leader prefixes each command in the log with its wall-clock time. The history
shows that time.
"""

from typing import Any, Final

import msgpack

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import BadRequest, InvariantBroken, RemoteProtocolError, VersionTooOld
from kvnode.server.core.feature_levels import as_written, may_need_level
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.base import WRAPPERS, Command, check_command, unwrap
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.protections import SetProtections
from kvnode.server.core.store.commands.purge import PurgeHistory, SweepFiles
from kvnode.server.core.store.commands.table import KINDS
from kvnode.server.core.store.encoding.history import STAMP_TIME
from kvnode.server.core.store.encoding.records import KVPair, named
from kvnode.server.core.store.encoding.ttls import stamp_time
from kvnode.server.core.store.encoding.validation import builder, checker, is_session_id
from kvnode.server.core.store.results import Refused, Result, TxnError, TxnOutcome, TxnRecord

PAIRS_PER_STEP = 2000
"""Key-value pairs of a transaction result to process per step. Decoding this many takes 2 ms."""

_STAMPED: Final = 0xC1
"""The first byte of an entry with a time. msgpack never uses this byte."""
_STAMP_END: Final[int] = 1 + STAMP_TIME.size

_packer: Final = msgpack.Packer(use_bin_type=True)
_pack: Final = _packer.pack

_NUMBERS: Final = {kind: number for number, kind in KINDS.items()}
MAY_BE_NEW: Final = frozenset(filter(may_need_level, _NUMBERS))
"""Command types whose instances may require a feature level above 0."""
_SET: Final = _NUMBERS[KvSet]
"""Most entries are of this type, so it has a fast path."""
_SET_HEAD: Final[Any] = (_SET,)
_SET_PARTS: Final = 1 + len(KvSet._fields)
assert KvSet not in MAY_BE_NEW, "the fast path encodes all fields"

_PURGE_START: Final[bytes] = _pack((_NUMBERS[PurgeHistory], b"", False))[:2]
_MOVED_PURGE_START: Final[bytes] = _pack((_NUMBERS[PurgeHistory], b"", False, ()))[:2]
"""The array header and the type number of an encoded purge, without and with ``moved``."""
_SWEEP_START: Final[bytes] = _pack((_NUMBERS[SweepFiles], 0))[:2]
_PROTECTIONS_START: Final = _pack((_NUMBERS[SetProtections], ()))[:2]
_WRAPPER_BYTES_MAX: Final = 1024
"""The stamp and the wrappers before a command are shorter than this."""

_NEVER_INSIDE: Final = {
    Idempotent: ((_NUMBERS[Idempotent],), (_NUMBERS[Permitted],)),
    Permitted: ((_NUMBERS[Permitted],),),
}
_RECORD: Final = builder(TxnRecord)
_is_record: Final = checker(TxnRecord)
_BUILDERS: Final = {number: builder(kind) for number, kind in KINDS.items()}
_MALFORMED: Final = (
    BadRequest, InvariantBroken, LookupError, TypeError, ValueError, msgpack.UnpackException,
)  # fmt: skip
"""The errors that data of the wrong shape causes while it is decoded and checked."""


def encode(command: Command) -> bytes:
    """Encode a command as the data of a log entry."""
    data: bytes = _pack(_SET_HEAD + command if type(command) is KvSet else _parts(command))
    return data


def _parts(command: Any) -> list[Any]:
    kind = type(command)
    at = WRAPPERS.get(kind)
    fields: tuple[Any, ...] = as_written(command) if at is None and kind in MAY_BE_NEW else command
    parts: list[Any] = [_NUMBERS[kind], *fields]
    if at is not None:
        parts[at + 1] = _parts(fields[at])
        while len(parts) > at + 2 and not parts[-1]:  # older nodes cannot decode newer fields
            parts.pop()
    return parts


def stamp_prefix(now: float) -> bytes:
    """Return the prefix for entries that are proposed at this Unix time."""
    return bytes((_STAMPED,)) + STAMP_TIME.pack(stamp_time(now))


def stamp_of(data: bytes) -> bytes:
    """Return the encoded stamp of a command entry, or empty bytes if it has none."""
    return data[1:_STAMP_END] if data[0] == _STAMPED else b""


def decode(data: bytes) -> Command:
    """Decode a command that this cluster wrote, without validating its fields.

    Raises:
        VersionTooOld: The command's type or format is unknown.
    """
    is_stamped = len(data) > 0 and data[0] == _STAMPED
    parts = msgpack.unpackb(memoryview(data)[_STAMP_END:] if is_stamped else data, use_list=False)
    try:
        if type(parts) is tuple and len(parts) == _SET_PARTS and parts[0] == _SET:
            return named(KvSet, parts[1:])
        return _build(parts)
    except TypeError as error:
        raise VersionTooOld(
            f"the log holds a command of type {parts[0]} in a format that this version does not support "
            f"({error}): upgrade this node"
        ) from error


def decode_purge(data: bytes) -> PurgeHistory | SweepFiles | None:
    """Return the purge or sweep in a command entry, or None. Few other entries are decoded."""
    start = data[:_WRAPPER_BYTES_MAX]
    if (
        _PURGE_START not in start
        and _MOVED_PURGE_START not in start
        and not start[_STAMP_END:].startswith(_SWEEP_START)
    ):
        return None
    command = unwrap(decode(data))
    return command if isinstance(command, PurgeHistory | SweepFiles) else None


def decode_protections(data: bytes) -> SetProtections | None:
    """Return the record of protections in a command entry, or None. No other entry is decoded."""
    if not data.startswith(_PROTECTIONS_START, _STAMP_END if stamp_of(data) else 0):
        return None
    command = decode(data)
    return command if isinstance(command, SetProtections) else None


def _build(parts: tuple[Any, ...]) -> Command:
    number, *fields = parts
    of_kind = _BUILDERS.get(number)
    if of_kind is None:
        raise VersionTooOld(
            f"the log holds a command of type {number}, unknown to this version: upgrade this node"
        )
    at = WRAPPERS.get(of_kind.kind)
    if at is not None:
        inner = fields[at] if at < len(fields) else None
        if not isinstance(inner, tuple) or inner[:1] in _NEVER_INSIDE[of_kind.kind]:
            raise InvariantBroken("the log holds a wrapper whose inner command is invalid")
        fields[at] = _build(inner)
    command: Command = of_kind.build(fields)
    return command


def decode_foreign(data: Any, bytes_max: int) -> Command:
    """Decode and validate a command received from a peer.

    An entry that cannot be applied would stop every node, so it must never reach the log.

    Raises:
        RemoteProtocolError: The data is not a valid command.
    """
    if not isinstance(data, bytes) or len(data) > bytes_max:
        raise RemoteProtocolError("a forwarded command is too large or is not a byte string")
    try:
        command = decode(data)
        check_command(command)
        if encode(command) == data:
            return command
    except _MALFORMED as error:
        raise RemoteProtocolError(f"a forwarded command cannot be decoded: {error}") from error
    raise RemoteProtocolError("a forwarded command is not canonically encoded")


def encode_result(result: Result) -> tuple[Any, int, int]:
    """Convert a result to plain data that can be sent to a peer.

    A transaction's outcome is sent as bytes, because it may have more pairs than an array in a frame
    allows.
    """
    value, index, modify_index = result
    if isinstance(value, TxnOutcome):
        return _pack(value.as_plain()), index, modify_index
    if isinstance(value, Refused):
        return tuple(value), index, modify_index
    return value, index, modify_index


def is_long(result: Result) -> bool:
    """Whether a result is too large to encode in one event-loop iteration."""
    return isinstance(result.value, TxnOutcome) and len(result.value.pairs) > PAIRS_PER_STEP


def encoding_result(result: Result) -> Steps[tuple[Any, int, int]]:
    """Encode a result for which ``is_long`` is true, yielding every ``PAIRS_PER_STEP`` pairs."""
    assert isinstance(result.value, TxnOutcome), "only transactions have long results"
    pairs, *rest = result.value.as_plain()
    parts = [_packer.pack_array_header(1 + len(rest)), _packer.pack_array_header(len(pairs))]
    for at in range(0, len(pairs), PAIRS_PER_STEP):
        yield
        parts.append(b"".join(map(_pack, pairs[at : at + PAIRS_PER_STEP])))
    yield
    return b"".join([*parts, *map(_pack, rest)]), result.index, result.modify_index


def decoding_result(value: Any) -> Steps[Result]:
    """Decode a result received from a peer, yielding every ``PAIRS_PER_STEP`` pairs.

    Raises:
        RemoteProtocolError: The value is not a valid result.
    """
    if isinstance(value, (list, tuple)) and len(value) == 3:
        outcome, index, modify_index = value
        if type(index) is int and type(modify_index) is int:
            if outcome is None or isinstance(outcome, int) or is_session_id(outcome):
                return Result(outcome, index, modify_index)
            if _is_encoded_rejection(outcome):
                return Result(Refused(*outcome), index, modify_index)
            if type(outcome) is bytes:
                return Result((yield from _decoding_outcome(outcome)), index, modify_index)
    raise RemoteProtocolError("the result of a forwarded write is malformed")


def _is_encoded_rejection(response: Any) -> bool:
    return isinstance(response, (list, tuple)) and tuple(map(type, response)) == (int, int, bytes)


def _decoding_outcome(data: bytes) -> Steps[TxnOutcome]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=len(data) or 1)
    unpacker.feed(data)
    pairs: list[KVPair] = []
    try:
        field_count, count = unpacker.read_array_header(), unpacker.read_array_header()
        for at in range(count):
            if count > PAIRS_PER_STEP and at % PAIRS_PER_STEP == 0:
                yield
            pairs.append(_pair(unpacker.unpack()))
        errors, *more = [unpacker.unpack() for _ in range(field_count - 1)]
        outcome = TxnOutcome(
            tuple(pairs),
            tuple([TxnError(*item) for item in errors]),
            tuple([_RECORD.build(item) for records in more for item in records]),
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"a transaction result cannot be decoded: {error}") from error
    if (
        unpacker.tell() == len(data)
        and all(map(_is_txn_error, outcome.errors))
        and all(map(_is_record, outcome.records))
    ):
        return outcome
    raise RemoteProtocolError("the result of a forwarded transaction is malformed")


def _pair(fields: Any) -> KVPair:
    if tuple(map(type, fields)) != (bytes, bytes, int, int, int, int, str):
        raise TypeError("a key-value pair has unexpected fields")
    return named(KVPair, fields)


def _is_txn_error(error: tuple[object, ...]) -> bool:
    """Validate a ``TxnError``. With that annotation, compiled code would raise on a field's wrong type."""
    op, reason, detail = error
    return type(op) is int and type(reason) is int and type(detail) in (int, str)
