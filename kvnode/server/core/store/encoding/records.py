"""The store's tables, raw keys and record formats.

A raw key is one table byte followed by the key within that table. Numbers in records are little-endian.
Numbers in *keys* are big-endian, so that byte order equals numeric order.

Every record that is part of the digest starts with its *mark*, a 16-byte BLAKE2b hash of its raw key
and body. The store's digest is the sum of all marks modulo 2^128. A write therefore hashes only the new
record and subtracts the stored mark of the old one.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from hashlib import blake2b
from itertools import chain
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog

named: Final = tuple.__new__
"""Constructs a named tuple from a tuple of all fields, bypassing the class's slower ``__new__``."""

KV: Final = b"k"
"""Table of keys: ``k`` + key -> key record."""
TOMBSTONES: Final = b"g"
"""Tombstones of single keys: ``g`` + key -> tombstone record."""
TREE_TOMBSTONES: Final = b"t"
"""Tombstones of deleted trees: ``t`` + prefix -> tombstone record. They have their own table because a
tree's tombstone also applies to every longer prefix.
"""
TOMBSTONE_ORDER: Final = b"o"
"""Tombstones by age: ``o`` + index as 8 big-endian bytes + table byte + key -> empty. It lets a reap
read only the tombstones that it removes. It is derived from the two tables above and is not part of the
digest.
"""
META_KEY: Final = b"m"
"""The one meta record, see ``Meta``."""
SESSIONS: Final = b"s"
"""Sessions: ``s`` + id -> session record."""
HELD: Final = b"h"
"""Keys by the session that holds them: ``h`` + id + key -> empty. Derived from the keys."""
DELAYS: Final = b"d"
"""Lock-delays: ``d`` + key -> start index and duration. No wall-clock time is stored; each node starts
its timer when it learns of the delay (RC-62).
"""
DELAY_ORDER: Final = b"e"
"""Lock-delays by age: ``e`` + index as 8 big-endian bytes + ``d`` + key -> empty."""
PARAMETERS: Final = b"p"
"""Cluster parameters: ``p`` + group name -> record (see ``commands.cluster``)."""
EVENTS: Final = b"v"
"""Recent user events: ``v`` + index as 8 big-endian bytes -> event record (see ``commands.cluster``)."""
CHANGES: Final = b"c"
"""History by index: ``c`` + index as 8 big-endian bytes + key -> the revision, or its size. Several
writes to a key in one entry count as one change.
"""
REVISIONS: Final = b"r"
"""History by key: ``r`` + key length (4 bytes) + key + index (8 bytes) -> cause and previous record.
No history table is part of the digest (see ``commands.history`` and ``encoding.history``).
"""
STAMPS: Final = b"u"
"""Times and authors of the history: ``u`` + index as 8 big-endian bytes -> stamp."""
RETAINED: Final = b"y"
"""History beyond the window: ``y`` + worth + index + key -> size and stamp (see ``encoding.retention``)."""
RETENTION: Final = b"z"
"""The counters, gaps and time samples of the history beyond the window."""
TTLS: Final = b"x"
"""Keys with a TTL: ``x`` + key -> the TTL of the key record, and its deadline (see ``encoding.ttls``). A new
leader starts the timers from it.
"""
IDEMPOTENCY_KEYS: Final = b"i"
"""Idempotency keys: ``i`` + key -> stored result (see ``commands.idempotency``)."""
IDEMPOTENCY_ORDER: Final = b"j"
"""Idempotency keys by age: ``j`` + index as 8 big-endian bytes + ``i`` + key -> empty."""
IDEMPOTENCY_COUNT: Final = b"q"
"""The single record that holds the number of idempotency keys."""

NODES: Final = b"N"
"""``N`` + node -> node record."""
SERVICES: Final = b"V"
"""``V`` + node + NUL + service id -> service record."""
CHECKS: Final = b"C"
"""``C`` + node + NUL + check id -> check record."""
INDEXES: Final = b"I"
"""``I`` + name -> a named index, in the format of a tombstone (see ``catalog_rows.advance_index``)."""
BY_NAME: Final = b"J"
"""``J`` + service name + NUL + node + NUL + service id -> empty. Derived from the services."""
BY_SERVICE: Final = b"Q"
"""``Q`` + node + NUL + service id + NUL + check id -> empty; the id is empty for a check of the node.
Derived from the checks."""
BOUND: Final = b"B"
"""``B`` + node + NUL + check id + NUL + session id -> empty. Finds the sessions that a check
invalidates. Every session also has a row with an empty check id, which binds it to the node. Derived
from the sessions.
"""

ACL: Final = b"A"
"""ACL objects and prepared queries: ``A`` + kind + NUL + id -> document (see ``commands.acl``)."""

QUOTAS: Final = b"l"
"""Quotas: ``l`` + prefix -> limits and usage (see ``store.quotas``)."""

CLIENT_LIMITS: Final = b"L"
"""Rate limits: ``L`` + client -> rate and accessor ID (see ``store.client_limits``)."""

SENSITIVE: Final = b"S"
"""Sensitive marks: ``S`` + key or folder -> version (see ``commands.sensitive``)."""

ADMIN_LOG: Final = b"H"
"""Administrative changes: ``H`` + kind + NUL + number -> change (see ``store.admin_log``)."""

APPLIED: Final = b"a"
"""The last applies: ``a`` + prefix -> the names and indexes of their keys (see ``commands.applied``)."""

RESTORE: Final = b"w"
"""Staged restore data and the last completed restore (see ``commands.restore``). These rows have no
marks.
"""


MARKED: Final = frozenset(
    {
        KV,
        TOMBSTONES,
        TREE_TOMBSTONES,
        SESSIONS,
        DELAYS,
        PARAMETERS,
        EVENTS,
        IDEMPOTENCY_KEYS,
        IDEMPOTENCY_COUNT,
        APPLIED,
    }
    | {NODES, SERVICES, CHECKS, INDEXES, ACL, QUOTAS, CLIENT_LIMITS, SENSITIVE, ADMIN_LOG}
)
"""Tables whose records start with a mark and are part of the digest."""
TABLES: Final = (
    MARKED
    | {TOMBSTONE_ORDER, HELD, DELAY_ORDER, CHANGES, REVISIONS, TTLS, IDEMPOTENCY_ORDER}
    | {BY_NAME, BY_SERVICE, BOUND, RESTORE, STAMPS, RETAINED, RETENTION}
)
"""Every table that this version writes."""

MARK_BYTES: Final = 16
DIGEST_MASK: Final = (1 << 128) - 1

KEY_VERSION: Final = 1
KEY_TIMED: Final = 2
"""Record version of a key with a TTL. ``KEY_TTL`` is inserted between the session and the value."""
KEY_VERSION_AT: Final = MARK_BYTES
KEY_TTL: Final = Struct("<QQ")
"""The index at which a key's TTL started, and the TTL in nanoseconds."""
KEY_BODY: Final = Struct("<BBQQQQ")
"""Version, length of the session id, create, modify and lock index, flags; then session, value."""
KEY_HEAD: Final = Struct("<16sBBQQQQ")
"""Mark and body together, for reading."""
KEY_MODIFY: Final = Struct("<Q")
KEY_MODIFY_AT: Final = MARK_BYTES + 2 + 8
"""Offset of the modify index in a key record."""
KEY_SESSION_SIZE_AT: Final = MARK_BYTES + 1
"""Offset of the session ID's length in a key record."""

TOMBSTONE_VERSION: Final = 1

RELEASE: Final = 0
"""Session behavior: invalidation releases the session's keys."""
DELETE: Final = 1
"""Session behavior: invalidation deletes the session's keys."""
SESSION_ID_CHARACTERS: Final = 36
SESSION_VERSION: Final = 1
SESSION_CREATOR_VERSION: Final = 2
"""Version of a session record that ends with three more strings: ``via``, ``address`` and ``accessor``."""
SESSION_BODY: Final = Struct("<BBQQqQHH")
"""Version, behavior, create and modify index, lock-delay and TTL in nanoseconds, and the numbers of
node checks and service checks. Length-prefixed strings follow: name, node, TTL and checks.
"""

DELAY_VERSION: Final = 1
LOCK_DELAY_MAX_NS: Final = 60_000_000_000
"""Longer lock-delays are capped at this value."""

META_VERSION: Final = 3
_META: Final = Struct("<BQQQQQ16sQQBQQQQQ")
META_OFFSET_VERSION: Final = 4
"""Version of a meta record that ends with a non-zero ``index_offset``."""
_META_WITH_OFFSET: Final = Struct(_META.format + "Q")
_LENGTH: Final = Struct("<I")
_ORDER: Final = Struct(">Q")
_INDEX_MAX: Final = (1 << 64) - 1


class Cause(IntEnum):
    """The operation that changed a key. The numbers are stored on disk."""

    PUT = 1
    ACQUIRE = 2
    RELEASE = 3
    DELETE = 4
    DELETE_TREE = 5
    SESSION_END = 6
    """The key was released or deleted because its session was invalidated."""
    EXPIRE = 7
    """The key's TTL elapsed."""
    COPY = 8
    MOVE = 9
    ADD = 10
    """A counter was incremented or decremented."""


class KVPair(NamedTuple):
    """One stored key."""

    key: bytes
    value: bytes
    flags: int
    """An unsigned 64-bit integer."""
    create_index: int
    """Index of the entry that created the key."""
    modify_index: int
    """Index of the entry that last changed it."""
    lock_index: int
    """The number of times that the key was locked since the last plain set."""
    session: str
    """ID of the session that holds the key, or empty."""


class Session(NamedTuple):
    """A stored session."""

    session_id: str
    name: str
    node: str
    """Name of the node that the session belongs to."""
    lock_delay_ns: int
    behavior: int
    """``RELEASE`` or ``DELETE``."""
    ttl: str
    """The TTL as the client wrote it, or empty."""
    ttl_ns: int
    """0 if the session has no TTL."""
    node_checks: tuple[str, ...]
    service_checks: tuple[tuple[str, str], ...]
    """Pairs of check ID and namespace."""
    create_index: int
    modify_index: int
    via: str = ""
    """Name of the node that received the creator's request. If it is empty, so are the following fields."""
    address: str = ""
    """The creator's IP address."""
    accessor: str = ""
    """The accessor ID of the creator's token. Empty without ACLs, or if the ID is also the secret."""


HISTORY_LIMIT: Final = 64 * 1024 * 1024
"""The history limit in bytes until the leader sets one with ``TrimHistory``."""


class Meta(NamedTuple):
    """The store's indexes, counters and digest. Every engine batch includes this record (RC-6)."""

    applied_index: int = 0
    """Log index of the last applied entry; 0 before the first. All other indexes here are data indexes."""
    kv_index: int = 0
    """Index of the last change to any key, or 0."""
    tombstones_index: int = 0
    """Index of the last tombstone written, at most ``kv_index``. Reaping does not lower it."""
    count: int = 0  # type: ignore[assignment]  # a field, not tuple.count
    """Number of keys."""
    tree_tombstones: int = 0
    """Number of tree tombstones."""
    digest: int = 0
    """Sum of all marks modulo 2^128."""
    session_index: int = 0
    """Index at which a session was last created or destroyed, or 0."""
    sessions: int = 0
    """Number of sessions."""
    recording: bool = True
    """Whether changes are recorded in the history."""
    history_floor: int = 0
    """Every change above this index is recorded. Meaningless unless ``recording``."""
    history_rows: int = 0
    """Number of stored changes, including those that await trimming."""
    history_bytes: int = 0
    """Size of the stored changes in both history tables."""
    history_base: int = 0
    """All history rows up to this index have been removed. At most ``history_floor``."""
    history_limit: int = HISTORY_LIMIT
    """The size in bytes to which the leader trims the history. An entry that would make the history
    twice as large is not recorded, and the window restarts after it.
    """
    index_offset: int = 0
    """Added to the log index of an entry to get its data index. Only a restore changes it, upwards."""

    @property
    def data_index(self) -> int:
        """Index of the last applied entry as clients see it, and as records and results store it."""
        return self.applied_index + self.index_offset


def find[T](
    get: Callable[[bytes], bytes | None], raw: bytes, decode: Callable[[bytes, bytes], T]
) -> T | None:
    """Read and decode the record with this raw key. Return None if it does not exist."""
    record = get(raw)
    return None if record is None else decode(raw, record)


_COPIED_BYTES_MAX: Final = 2048
"""Copying a shorter body costs less than another call of the hash."""
_EMPTY_HASH: Final = blake2b(digest_size=MARK_BYTES)
"""Copying a hash object is faster than creating one."""


def mark_of(raw: bytes, body: bytes, tail: bytes = b"") -> bytes:
    """Return the 16-byte hash of a record. A length prefix separates the raw key from the body.

    ``tail`` continues the body, so that a large value need not be copied into it.
    """
    hasher = _EMPTY_HASH.copy()
    length = len(raw).to_bytes(4, "little")
    if len(body) + len(tail) < _COPIED_BYTES_MAX:
        hasher.update(b"".join((length, raw, body, tail)))
    else:
        hasher.update(length + raw)
        hasher.update(body)
        hasher.update(tail)
    return hasher.digest()


def marked(raw: bytes, body: bytes, tail: bytes = b"") -> bytes:
    """Return a record, which is the body and its ``tail``, prefixed with their mark."""
    return b"".join((mark_of(raw, body, tail), body, tail))


def join_parts(parts: Iterable[bytes]) -> bytes:
    """Concatenate byte strings, each prefixed with its length."""
    return b"".join([_LENGTH.pack(len(part)) + part for part in parts])


def split_parts(record: bytes, at: int, count: int) -> list[bytes]:
    """Read ``count`` byte strings from offset ``at`` to the end. The inverse of ``join_parts``.

    Raises:
        CorruptLog: The strings do not end where the record ends.
        StructError: A length prefix is missing.
    """
    parts = []
    for _ in range(count):
        size: int = _LENGTH.unpack_from(record, at)[0]
        at += _LENGTH.size + size
        parts.append(record[at - size : at])
    if at != len(record):
        raise CorruptLog("a record has the wrong length")
    return parts


class NumbersRecord:
    """A codec for records that consist of a version and a few integers."""

    def __init__(self, numbers: str, version: int, what: str) -> None:
        """``numbers`` is a ``struct`` format, and ``what`` names the record in error messages."""
        self._body = Struct("<B" + numbers)
        self._size: int = MARK_BYTES + self._body.size
        self._version = version
        self._what = what

    def encode(self, raw: bytes, *numbers: int) -> bytes:
        """Encode the numbers as a marked record."""
        return marked(raw, self._body.pack(self._version, *numbers))

    def decode(self, raw: bytes, record: bytes) -> tuple[int, ...]:
        """Decode the numbers of a record.

        Raises:
            CorruptLog: The record has the wrong length or an unknown version.
        """
        if len(record) != self._size or record[MARK_BYTES] != self._version:
            raise CorruptLog(f"{self._what} {raw!r} has an unknown format")
        return self._body.unpack_from(record, MARK_BYTES)[1:]


_unpack_key_head: Final = KEY_HEAD.unpack_from


def decode_key(raw: bytes, record: bytes, *, with_value: bool = True) -> KVPair:
    """Decode a key record. Without ``with_value``, the value is left empty.

    Raises:
        CorruptLog: The record is too short or has an unknown version.
    """
    version: int  # compiled code is faster with these types
    size: int
    try:
        _, version, size, create, modify, lock, flags = _unpack_key_head(record)
    except StructError as error:
        raise CorruptLog(f"the record of key {raw[1:]!r} is too short") from error
    value_at = 50 + size
    if version == KEY_TIMED:
        value_at += KEY_TTL.size
    elif version != KEY_VERSION:
        raise CorruptLog(f"the record of key {raw[1:]!r} has an unknown format ({version})")
    if len(record) < value_at:
        raise CorruptLog(f"the record of key {raw[1:]!r} is too short")
    session = record[50 : 50 + size].decode("ascii", "replace") if size else ""
    value = record[value_at:] if with_value else b""
    return named(KVPair, (raw[1:], value, flags, create, modify, lock, session))


def create_index_of(record: bytes) -> int:
    """Return the create index in a key record."""
    index: int = KEY_MODIFY.unpack_from(record, KEY_MODIFY_AT - KEY_MODIFY.size)[0]
    return index


def modify_index_of(record: bytes, at: int = 0) -> int:
    """Return the modify index in a key record that starts at offset ``at``."""
    index: int = KEY_MODIFY.unpack_from(record, at + KEY_MODIFY_AT)[0]
    return index


def ttl_of(record: bytes) -> tuple[int, int] | None:
    """Return the TTL's start index and nanoseconds from a valid key record, or None if it has no TTL."""
    if record[KEY_VERSION_AT] != KEY_TIMED:
        return None
    since, ttl_ns = KEY_TTL.unpack_from(record, KEY_HEAD.size + record[KEY_SESSION_SIZE_AT])
    return since, ttl_ns


def encode_key(
    raw: bytes,
    value: bytes,
    flags: int,
    create_index: int,
    modify_index: int,
    lock_index: int,
    session: bytes,
    ttl: tuple[int, int] | None = None,
) -> bytes:
    """Build a key record, the inverse of ``decode_key`` and ``ttl_of``. The hot path has this inlined."""
    version = KEY_VERSION if ttl is None else KEY_TIMED
    body = KEY_BODY.pack(version, len(session), create_index, modify_index, lock_index, flags)
    body += session
    if ttl is not None:
        body += KEY_TTL.pack(*ttl)
    return marked(raw, body, value)


def released(raw: bytes, record: bytes, index: int) -> bytes:
    """Return a key's record after the entry at ``index`` has released its lock.

    Raises:
        CorruptLog: The record has an unknown version.
    """
    _, version, size, create, _, lock, flags = KEY_HEAD.unpack_from(record)
    if version not in (KEY_VERSION, KEY_TIMED):
        raise CorruptLog(f"the record of key {raw[1:]!r} has an unknown format ({version})")
    head = KEY_BODY.pack(version, 0, create, index, lock, flags)
    return marked(raw, head + record[KEY_HEAD.size + size :])


def stored_bytes(key: bytes, record: bytes) -> int:
    """Return the length of a key plus that of its value. Its lock and TTL do not count."""
    ttl_bytes: int = KEY_TTL.size if record[KEY_VERSION_AT] == KEY_TIMED else 0
    return len(key) + len(record) - KEY_HEAD.size - record[KEY_SESSION_SIZE_AT] - ttl_bytes


def holder_of(record: bytes) -> bytes:
    """Return the ID of the lock holder from a key record, or empty if the key is not locked."""
    size = record[KEY_SESSION_SIZE_AT]
    return record[KEY_HEAD.size : KEY_HEAD.size + size] if size else b""


def encode_session(raw: bytes, session: Session) -> bytes:
    """Build a session record.

    Raises:
        StructError: A number is out of range.
    """
    checks, services = session.node_checks, session.service_checks
    numbers = SESSION_BODY.pack(
        SESSION_CREATOR_VERSION if session.via else SESSION_VERSION,
        session.behavior,
        session.create_index,
        session.modify_index,
        session.lock_delay_ns,
        session.ttl_ns,
        len(checks),
        len(services),
    )
    texts = [session.name, session.node, session.ttl, *checks, *chain(*services)]
    if session.via:
        texts += [session.via, session.address, session.accessor]
    return marked(raw, numbers + join_parts([text.encode() for text in texts]))


_DECODED_SESSIONS: Final[dict[tuple[bytes, bytes], Session]] = {}
_DECODED_SESSIONS_MAX: Final = 512
_DECODED_SESSION_BYTES_MAX: Final = 384


def decode_session(raw: bytes, record: bytes) -> Session:
    """Decode a session record. Small ones are cached, because a renewal decodes one up to four times.

    Raises:
        CorruptLog: The record is corrupt or has an unknown version.
    """
    session = _DECODED_SESSIONS.get((raw, record))
    if session is None:
        session = _decode_session(raw, record)
        if len(record) <= _DECODED_SESSION_BYTES_MAX:
            if len(_DECODED_SESSIONS) >= _DECODED_SESSIONS_MAX:
                _DECODED_SESSIONS.clear()
            _DECODED_SESSIONS[raw, record] = session
    return session


def _decode_session(raw: bytes, record: bytes) -> Session:
    try:
        version, behavior, create, modify, delay, ttl_ns, checks, services = (
            SESSION_BODY.unpack_from(record, MARK_BYTES)
        )
        if version not in (SESSION_VERSION, SESSION_CREATOR_VERSION):
            raise CorruptLog(f"the record of session {raw[1:]!r} has an unknown format ({version})")
        creator_at = 3 + checks + 2 * services
        count = creator_at if version == SESSION_VERSION else creator_at + 3
        parts = split_parts(record, MARK_BYTES + SESSION_BODY.size, count)
        texts = [part.decode() for part in parts]
        name, node, ttl, *names = texts[:creator_at]
        via, address, accessor = texts[creator_at:] or ["", "", ""]
        session_id = raw[1:].decode("ascii")
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the record of session {raw[1:]!r} is corrupt") from error
    return Session(
        session_id,
        name,
        node,
        delay,
        behavior,
        ttl,
        ttl_ns,
        tuple(names[:checks]),
        tuple(zip(names[checks::2], names[checks + 1 :: 2], strict=True)),
        create,
        modify,
        via,
        address,
        accessor,
    )


_DELAY: Final = NumbersRecord("QQ", DELAY_VERSION, "the lock-delay")
_TOMBSTONE: Final = NumbersRecord("Q", TOMBSTONE_VERSION, "the tombstone")


def encode_delay(raw: bytes, index: int, delay_ns: int) -> bytes:
    """Build the record of a lock-delay that began at an index."""
    return _DELAY.encode(raw, index, delay_ns)


def decode_delay(raw: bytes, record: bytes) -> tuple[int, int]:
    """Return a lock-delay's start index and its duration in nanoseconds."""
    index, delay_ns = _DELAY.decode(raw, record)
    return index, delay_ns


def encode_tombstone(raw: bytes, index: int) -> bytes:
    """Build a tombstone record."""
    return _TOMBSTONE.encode(raw, index)


def decode_tombstone(raw: bytes, record: bytes) -> int:
    """Return a tombstone's index."""
    return _TOMBSTONE.decode(raw, record)[0]


def order_key(index: int, raw: bytes, table: bytes = TOMBSTONE_ORDER) -> bytes:
    """Return the key under which an age table lists the record ``raw``."""
    return table + _ORDER.pack(index) + raw


def order_stop(upto: int, table: bytes = TOMBSTONE_ORDER) -> bytes:
    """Return the exclusive end of the rows in an age table that have an index up to ``upto``."""
    return table + _ORDER.pack(min(max(upto, 0), _INDEX_MAX - 1) + 1)


def decode_order_key(raw: bytes) -> tuple[int, bytes]:
    """Return the index and the record's raw key, the inverse of ``order_key``.

    Raises:
        CorruptLog: The key is too short.
    """
    if len(raw) < 10:
        raise CorruptLog(f"the row {raw!r} of an age table is too short")
    index: int = _ORDER.unpack_from(raw, 1)[0]
    return index, raw[9:]


def encode_meta(meta: Meta) -> bytes:
    """Encode the meta record. Without an index offset, the format is the one that all releases read."""
    digest = meta.digest.to_bytes(MARK_BYTES, "big")
    if meta.index_offset:
        return _META_WITH_OFFSET.pack(META_OFFSET_VERSION, *meta[:5], digest, *meta[6:])
    return _META.pack(META_VERSION, *meta[:5], digest, *meta[6:-1])


def decode_meta(record: bytes) -> Meta:
    """Decode the meta record.

    Raises:
        CorruptLog: The record has an unknown version or is inconsistent.
    """
    has_offset = len(record) == _META_WITH_OFFSET.size
    layout = _META_WITH_OFFSET if has_offset else _META
    version = META_OFFSET_VERSION if has_offset else META_VERSION
    if len(record) != layout.size or record[0] != version:
        raise CorruptLog("the store's meta record has an unknown format")
    fields = list(layout.unpack(record)[1:])
    fields[5] = int.from_bytes(fields[5], "big")
    fields[8] = bool(fields[8])
    meta = Meta(*fields)
    applied = meta.data_index
    if (
        not meta.tombstones_index <= meta.kv_index <= applied
        or max(meta.session_index, meta.history_floor) > applied
        or meta.history_base > meta.history_floor
    ):
        raise CorruptLog(f"the store's meta record contradicts itself: {meta}")
    return meta


def successor(prefix: bytes) -> bytes | None:
    """Return the smallest byte string above all strings with ``prefix``, or None if there is none."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return None
    return stripped[:-1] + bytes((stripped[-1] + 1,))


def key_range(table: bytes, prefix: bytes) -> tuple[bytes, bytes]:
    """Return ``[start, stop)`` of the raw keys of one table under a prefix."""
    stop = successor(table + prefix)
    assert stop is not None, "no table byte is 0xff"
    return table + prefix, stop
