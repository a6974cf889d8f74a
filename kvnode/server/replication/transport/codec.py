"""Encodes Raft messages and errors as plain arrays, and decodes them with full validation. No I/O.

A message is ``(tag, *fields)``, with the fields in the order of ``raft.messages``. Entries and
log ids are named tuples, which msgpack packs as arrays without a copy. Decoding checks the types,
ranges and contiguity that the core relies on, and raises ``RemoteProtocolError`` otherwise. To add a
field to a message, append it and assign a new tag.

``AppendEntries`` is the hot path. Decoding takes about 0.25 µs per entry, in addition to 0.06 µs in
msgpack.
"""

from collections.abc import Callable
from typing import Any, Final, get_type_hints

from kvnode import errors
from kvnode.common.net.error_texts import reason_of_message
from kvnode.errors import (
    KvnodeError,
    NotLeader,
    NotNow,
    PeerUnreachable,
    RemoteProtocolError,
    TookEffect,
)
from kvnode.server.core.raft.core import new_tuple
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Lease,
    LeaseReply,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.types import (
    Entry,
    EntryKind,
    Index,
    LogId,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)
from kvnode.server.core.wire_limits import MEMBERSHIP_BYTES_MAX

INT_LIMIT: Final = 2**63
NODE_ID_LEN_MAX: Final = 64
TEXT_LEN_MAX: Final = 1024

TAGS: Final[dict[type, int]] = {
    PreVote: 1,
    PreVoteReply: 2,
    Vote: 3,
    VoteReply: 4,
    AppendEntries: 5,
    AppendEntriesReply: 6,
    Heartbeat: 7,
    HeartbeatReply: 8,
    InstallSnapshot: 9,
    TimeoutNow: 10,
    Lease: 11,
    LeaseReply: 12,
}
"""The tags are part of the wire format, so never reuse one."""

_KINDS: Final = {int(kind): kind for kind in EntryKind}


def encode_message(message: Message) -> tuple[Any, ...]:
    """Return the message as a tuple for msgpack. Entries are not copied."""
    if type(message) is InstallSnapshot:
        return (TAGS[InstallSnapshot], *message[:3], *encode_meta(message.meta))
    return (TAGS[type(message)], *message)


def decode_message(raw: Any) -> Message:
    """Decode the output of ``encode_message``, as unpacked by msgpack with arrays as tuples.

    Raises:
        RemoteProtocolError: The tag is unknown, the fields have the wrong count or types, a number is
            outside ``[0, 2**63)``, or the entries do not follow ``prev``.
    """
    try:
        tag = raw[0]
        if type(tag) is not int:
            raise RemoteProtocolError("a message must start with its tag")
        return _DECODERS[tag](raw)
    except (KeyError, IndexError, TypeError, ValueError) as error:
        raise RemoteProtocolError(f"malformed message: {error!r:.200}") from error


def _append_entries(raw: Any) -> AppendEntries:
    _, sender, to, term, prev, rows, commit_index = raw
    term = _natural(term)
    prev = _log_id(prev)
    if type(rows) is not tuple:
        raise RemoteProtocolError("entries must be an array")
    entries = _entries(rows, prev, term) if rows else ()
    fields = (_node_id(sender), _node_id(to), term, prev, entries, _natural(commit_index))
    return new_tuple(AppendEntries, fields)


def _entries(rows: tuple[Any, ...], prev: LogId, term_max: int) -> tuple[Entry, ...]:
    """Decode and validate entries. This is the hot loop.

    Each index and term is replaced by a computed or type-checked int, so a value that merely compares
    equal (``True``, ``1.0``) never enters the log.
    """
    entries: list[Entry] = []
    kinds, membership = _KINDS, int(EntryKind.MEMBERSHIP)
    index, term = int(prev.index), int(prev.term)
    if prev.index + len(rows) >= INT_LIMIT:
        raise RemoteProtocolError("entries exceed the maximum index")
    for row in rows:
        got_index, got_term, kind, data = row
        index += 1
        if got_index != index or type(data) is not bytes:
            raise RemoteProtocolError(f"entry {index} is missing, or its data is not bytes")
        if got_term != term:
            # Terms never decrease along a log and never exceed the leader's (Raft §5.4.2, fig. 2).
            if type(got_term) is not int or not term < got_term <= term_max:
                raise RemoteProtocolError(f"entry {index} has an impossible term")
            term = got_term
        entry = new_tuple(Entry, (index, term, kinds[kind], data))
        if kind == membership:
            _membership(data)
        entries.append(entry)
    return tuple(entries)


def _install_snapshot(raw: Any) -> InstallSnapshot:
    _, sender, to, term, *meta = raw
    return InstallSnapshot(
        _node_id(sender), _node_id(to), Term(_natural(term)), decode_meta(tuple(meta))
    )


def encode_meta(meta: SnapshotMeta) -> tuple[int, int, bytes]:
    """Encode a snapshot's position and membership as plain data."""
    return (meta.last.index, meta.last.term, meta.membership.encode())


def decode_meta(raw: tuple[Any, ...]) -> SnapshotMeta:
    """Decode the output of ``encode_meta``.

    Raises:
        RemoteProtocolError: The data is malformed.
    """
    try:
        index, term, membership = raw
    except ValueError as error:
        raise RemoteProtocolError(f"malformed snapshot meta: {error}") from error
    return SnapshotMeta(
        LogId(Index(_natural(index)), Term(_natural(term))), _membership(membership)
    )


def _membership(data: Any) -> Membership:
    if type(data) is not bytes or len(data) > MEMBERSHIP_BYTES_MAX:
        raise RemoteProtocolError("the membership is not bytes or is too large")
    try:
        return Membership.decode(data)
    except (ValueError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed membership: {error}") from error


def _natural(value: Any) -> int:
    if type(value) is not int or not 0 <= value < INT_LIMIT:
        raise RemoteProtocolError(f"not an integer in [0, 2**63): {value!r:.50}")
    return value


def _flag(value: Any) -> bool:
    if type(value) is not bool:
        raise RemoteProtocolError(f"not a boolean: {value!r:.50}")
    return value


def _log_id(value: Any) -> LogId:
    index, term = value
    return new_tuple(LogId, (_natural(index), _natural(term)))


def _node_id(value: Any) -> Any:
    if type(value) is not str or not 0 < len(value) <= NODE_ID_LEN_MAX:
        raise RemoteProtocolError(f"invalid node id: {value!r:.50}")
    return value


_CHECKS: Final[dict[Any, Callable[[Any], Any]]] = {
    NodeId: _node_id,
    Term: _natural,
    Index: _natural,
    int: _natural,
    bool: _flag,
    LogId: _log_id,
}
"""The validator for each field type."""


def _decoder(kind: Any) -> Callable[[Any], Message]:
    """Build the decoder for a message type whose fields can be validated independently."""
    checks = [_CHECKS[hint] for hint in get_type_hints(kind).values()]
    size = 1 + len(checks)
    numbered = list(enumerate(checks, 1))

    def decode(raw: Any) -> Message:
        if len(raw) != size:
            raise RemoteProtocolError(f"a message with {len(raw)} fields instead of {size}")
        message: Message = new_tuple(kind, [check(raw[at]) for at, check in numbered])
        return message

    return decode


_DECODERS: Final[dict[int, Callable[[Any], Message]]] = {
    tag: _decoder(kind)
    for kind, tag in TAGS.items()
    if kind not in (AppendEntries, InstallSnapshot)
} | {TAGS[AppendEntries]: _append_entries, TAGS[InstallSnapshot]: _install_snapshot}


# --- errors -----------------------------------------------------------------------------------------

_NOT_NOW: Final[dict[str, type[NotNow]]] = {
    cls.__name__: cls
    for cls in (
        errors.NotNow,
        errors.NoLeader,
        errors.Overloaded,
        errors.LimitExceeded,
        errors.DiskNearlyFull,
        errors.LeadershipLost,
        errors.Timeout,
        errors.PeerUnreachable,
        errors.ForeignResponse,
    )
}
_PERMANENT_ERRORS: Final[dict[str, type[KvnodeError]]] = {
    cls.__name__: cls
    for cls in (
        errors.BadRequest,
        errors.LevelTooLow,
        errors.KeyTooLong,
        errors.ValueTooLarge,
        errors.MembershipRefused,
        errors.ConnectionRefused,
    )
}


def encode_error(error: KvnodeError) -> tuple[str, str, str, NodeId | str]:
    """Encode an error as ``(class name, message, took_effect or "", leader_id or "")``."""
    took_effect = error.took_effect if isinstance(error, NotNow) else ""
    leader_id = error.leader_id or "" if isinstance(error, NotLeader) else ""
    return (type(error).__name__, str(error)[:TEXT_LEN_MAX], took_effect, leader_id)


def decode_error(raw: tuple[Any, ...]) -> KvnodeError:
    """Rebuild an error from a peer's response.

    An unknown class, or one that means that *the peer* must stop, becomes ``PeerUnreachable``, so that
    a peer's disk failure is never mistaken for a local one. The outcome is unknown unless the peer
    reported "no". The reason is not transmitted, so it is derived from the message.

    Raises:
        RemoteProtocolError: The fields have the wrong types.
    """
    if len(raw) != 4 or any(type(value) is not str or len(value) > TEXT_LEN_MAX for value in raw):
        raise RemoteProtocolError("malformed error")
    name, message, took_effect, leader_id = raw
    if name == NotLeader.__name__:
        return NotLeader(leader_id or None)
    effect: TookEffect = "no" if took_effect == "no" else "unknown"
    if name in _PERMANENT_ERRORS:
        error = _PERMANENT_ERRORS[name](message)
    elif name in _NOT_NOW:
        error = _NOT_NOW[name](message, took_effect=effect)
    else:
        return PeerUnreachable(f"the peer failed: {name}: {message}", took_effect=effect)
    error.reason = reason_of_message(message) or error.reason
    return error
