"""Commands as bytes: what a log entry holds.

A msgpack array of the command's number and its fields. New fields go to the end with a default, so
that older entries still decode (RC-28), and are left out where they are the default, so that older nodes can
read it; an unknown number stops the node (RC-29). What is new waits for its level
(``kvnode.feature_levels``).
"""

from __future__ import annotations

from typing import Any, Final

import msgpack

from kvnode.errors import BadRequest, InvariantBroken, RemoteProtocolError, VersionTooOld
from kvnode.feature_levels import as_written, is_touched
from kvnode.scheduling.steps import Steps, finish
from kvnode.store.commands.acl import Permitted
from kvnode.store.commands.base import Command, check_command
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.kv import KvSet
from kvnode.store.commands.table import IDEMPOTENT_KINDS, KINDS, NUMBERS
from kvnode.store.encoding.records import KVPair, named
from kvnode.store.encoding.validation import checker, constructor, is_session_id
from kvnode.store.results import Refused, Result, TxnError, TxnOutcome, TxnRecord

PAIRS_AT_ONCE: Final = 2000
"""Of a transaction's outcome: to read so many takes 2 ms."""

_packer = msgpack.Packer(use_bin_type=True)
_pack = _packer.pack

_AROUND: Final = (Idempotent, Permitted)
"""Commands that wrap another one in their field ``command``."""
_INNER_AT: Final = {kind: kind._fields.index("command") for kind in _AROUND}
_TOUCHED: Final = frozenset(kind for kind in NUMBERS if kind not in _AROUND and is_touched(kind))
MAY_BE_NEW: Final = (
    _TOUCHED | {Permitted} | ({Idempotent} if _TOUCHED & IDEMPOTENT_KINDS else frozenset())
)
"""Commands of which some need a feature level above 0."""
_SET: Final = NUMBERS[KvSet]
"""Most entries are of this kind, and take the shortest way."""
_SET_PARTS: Final = 1 + len(KvSet._fields)
assert KvSet not in _TOUCHED, "it is written as it is"

_NEVER_INSIDE: Final = {
    Idempotent: ((NUMBERS[Idempotent],), (NUMBERS[Permitted],)),
    Permitted: ((NUMBERS[Permitted],),),
}
_record: Final = constructor(TxnRecord)
_is_record: Final = checker(TxnRecord)
_CONSTRUCTORS: Final = {number: constructor(kind) for number, kind in KINDS.items()}


def encode(command: Command) -> bytes:
    """Return the entry data of a command."""
    data: bytes = _pack((_SET, *command) if type(command) is KvSet else _parts(command))
    return data


def _parts(command: Command) -> tuple[Any, ...]:
    kind = type(command)
    if kind in _AROUND:
        at = _INNER_AT[kind]
        newer = command[at + 1 :]  # omitted while empty, so that older nodes can decode the entry
        return NUMBERS[kind], *command[:at], _parts(command[at]), *(newer if any(newer) else ())
    return (NUMBERS[kind], *(as_written(command) if kind in _TOUCHED else command))


def decode(data: bytes) -> Command:
    """Inverse of ``encode``, for data that this cluster wrote.

    Raises:
        VersionTooOld: An unknown command, or one of another form.
    """
    parts = msgpack.unpackb(data, use_list=False)
    try:
        if type(parts) is tuple and len(parts) == _SET_PARTS and parts[0] == _SET:
            return named(KvSet, parts[1:])
        return _build(parts)
    except TypeError as error:
        raise VersionTooOld(
            f"the log holds a command of kind {parts[0]} in a form that this version does not know "
            f"({error}): upgrade this node"
        ) from error


def _build(parts: tuple[Any, ...]) -> Command:
    number, *fields = parts
    build = _CONSTRUCTORS.get(number)
    if build is None:
        raise VersionTooOld(
            f"the log holds a command of kind {number}, which this version does not know: upgrade this node"
        )
    if build in _AROUND:
        at = _INNER_AT[build]
        inner = fields[at] if at < len(fields) else None
        if not isinstance(inner, tuple) or inner[:1] in _NEVER_INSIDE[build]:
            raise InvariantBroken("the log holds a command around another that is none")
        fields[at] = _build(inner)
    command: Command = build(*fields)
    return command


def decode_foreign(data: Any, bytes_max: int) -> Command:
    """``decode`` for data that a peer sent and nobody has checked.

    An entry that no node can apply would stop them all, so nothing of that kind gets past here.

    Raises:
        RemoteProtocolError: It is no command of ours.
    """
    if not isinstance(data, bytes) or len(data) > bytes_max:
        raise RemoteProtocolError("a forwarded command is not bytes, or too large")
    try:
        command = decode(data)
        check_command(command)
        if encode(command) == data:
            return command
    except (BadRequest, InvariantBroken, ValueError, TypeError, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"a forwarded command cannot be read: {error}") from error
    raise RemoteProtocolError("a forwarded command is not in its one spelling")


def encode_result(result: Result) -> tuple[Any, int, int]:
    """Plain data for the way to another node.

    What a transaction gave travels as bytes: it may hold more pairs than a frame may hold members.
    """
    value, index, modify_index = result
    if isinstance(value, TxnOutcome):
        return _pack(value.as_plain()), index, modify_index
    if isinstance(value, Refused):
        return tuple(value), index, modify_index
    return value, index, modify_index


def is_long(result: Result) -> bool:
    """Whether it is too long to be encoded in one turn."""
    return isinstance(result.value, TxnOutcome) and len(result.value.pairs) > PAIRS_AT_ONCE


def encoding_result(result: Result) -> Steps[tuple[Any, int, int]]:
    """``encode_result`` of one that ``is_long``; yields before each ``PAIRS_AT_ONCE`` pairs."""
    assert isinstance(result.value, TxnOutcome), "nothing else is long"
    pairs, *rest = result.value.as_plain()
    parts = [_packer.pack_array_header(1 + len(rest)), _packer.pack_array_header(len(pairs))]
    for at in range(0, len(pairs), PAIRS_AT_ONCE):
        yield
        parts.append(b"".join(map(_pack, pairs[at : at + PAIRS_AT_ONCE])))
    yield
    return b"".join([*parts, *map(_pack, rest)]), result.index, result.modify_index


def decode_result(value: Any) -> Result:
    """``decoding_result`` in one go."""
    return finish(decoding_result(value))


def decoding_result(value: Any) -> Steps[Result]:
    """A ``Result`` that came over the wire; of a long one, yields before each ``PAIRS_AT_ONCE`` pairs.

    Raises:
        RemoteProtocolError: It is none.
    """
    if isinstance(value, (list, tuple)) and len(value) == 3:
        answer, index, modify_index = value
        if type(index) is int and type(modify_index) is int:
            if answer is None or isinstance(answer, int) or is_session_id(answer):
                return Result(answer, index, modify_index)
            if _is_refusal(answer):
                return Result(Refused(*answer), index, modify_index)
            if type(answer) is bytes:
                return Result((yield from _decoding_outcome(answer)), index, modify_index)
    raise RemoteProtocolError("a forwarded answer is no result")


def _is_refusal(answer: Any) -> bool:
    return isinstance(answer, (list, tuple)) and tuple(map(type, answer)) == (int, int, bytes)


def _decoding_outcome(data: bytes) -> Steps[TxnOutcome]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=len(data) or 1)
    unpacker.feed(data)
    pairs: list[KVPair] = []
    try:
        members, count = unpacker.read_array_header(), unpacker.read_array_header()
        for at in range(count):
            if count > PAIRS_AT_ONCE and at % PAIRS_AT_ONCE == 0:
                yield
            pairs.append(_pair(unpacker.unpack()))
        errors, *more = [unpacker.unpack() for _ in range(members - 1)]
        outcome = TxnOutcome(
            tuple(pairs),
            tuple([TxnError(*item) for item in errors]),
            tuple([_record(*item) for records in more for item in records]),
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"a forwarded answer cannot be read: {error}") from error
    if (
        unpacker.tell() == len(data)
        and all(map(_is_txn_error, outcome.errors))
        and all(map(_is_record, outcome.records))
    ):
        return outcome
    raise RemoteProtocolError("a forwarded answer is no outcome of a transaction")


def _pair(fields: Any) -> KVPair:
    if tuple(map(type, fields)) != (bytes, bytes, int, int, int, int, str):
        raise TypeError("a pair has other fields")
    return named(KVPair, fields)


def _is_txn_error(error: TxnError) -> bool:
    op, reason, detail = error
    return type(op) is int and type(reason) is int and type(detail) in (int, str)
