"""How the store's data looks as bytes: raw keys by table, records, and the meta record.

A raw key is one table byte and the table's own key; an engine holds nothing else, except the one meta
record. Numbers inside records are little-endian; numbers inside *keys* are big-endian, so that bytes
order as the numbers do. Every record that counts for the digest starts with its *mark*: 16 bytes of
BLAKE2b over its raw key and body. The store's digest is the sum of all marks modulo 2^128, so a write
needs to hash only the new record: the old mark is read, not computed again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from hashlib import blake2b
from itertools import chain
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple, TypeVar

from kvnode.errors import CorruptLog

T = TypeVar("T")

named: Final = tuple.__new__
"""Makes a named tuple of all its fields, without the interpreted function that its class calls."""

KV: Final = b"k"
"""Table of keys: ``k`` + key -> key record."""
TOMBSTONES: Final = b"g"
"""Tombstones of single keys: ``g`` + key -> tombstone record."""
TREE_TOMBSTONES: Final = b"t"
"""Tombstones of deleted trees: ``t`` + prefix -> tombstone record. A table of its own, because a tree's
tombstone also speaks for every prefix below it."""
TOMBSTONE_ORDER: Final = b"o"
"""Tombstones by age: ``o`` + index as 8 big-endian bytes + table byte + key -> empty. Derived from the two
tables above, so that reaping costs what it reaps; it has no marks and is not in the digest."""
META_KEY: Final = b"m"
"""The one meta record, see ``Meta``."""
SESSIONS: Final = b"s"
"""Sessions: ``s`` + id -> session record."""
HELD: Final = b"h"
"""Keys by the session that holds them: ``h`` + id + key -> empty. Derived from the keys."""
DELAYS: Final = b"d"
"""Lock-delays: ``d`` + key -> delay record. It says at which index the delay began and how
long it is, and never what time it is: each node's clock starts when it learns of it (RC-62)."""
DELAY_ORDER: Final = b"e"
"""Lock-delays by age, as ``TOMBSTONE_ORDER``: ``e`` + index as 8 big-endian bytes + ``d`` + key -> empty."""
PARAMETERS: Final = b"p"
"""Parameters of the cluster: ``p`` + name of the group -> record, see ``control``."""
EVENTS: Final = b"v"
"""The newest events: ``v`` + index as 8 big-endian bytes -> event record, see ``control``."""
CHANGES: Final = b"c"
"""Changes of keys by index: ``c`` + index as 8 big-endian bytes + key -> size of its revision. At most one
per key and index: what an entry does to a key in several steps is one change."""
REVISIONS: Final = b"r"
"""The same by key: ``r`` + length of the key as 4 big-endian bytes + key + index as 8 -> what did it, and the
key's record before. Neither is in the digest, see ``change_records`` and ``history``."""
TTLS: Final = b"x"
"""Keys that expire: ``x`` + key -> index at which their time began, and nanoseconds. Derived from the key
records, so that a leader finds them without reading all keys."""
IDEMPOTENCY_KEYS: Final = b"i"
"""Writes with an idempotency key: ``i`` + that key -> the result kept (see ``idempotency``)."""
IDEMPOTENCY_ORDER: Final = b"j"
"""The same by age, as ``TOMBSTONE_ORDER``: ``j`` + index as 8 big-endian bytes + ``i`` + key -> empty."""
IDEMPOTENCY_COUNT: Final = b"q"
"""The one record that says how many of them there are."""

NODES: Final = b"N"
"""``N`` + node -> node record."""
SERVICES: Final = b"V"
"""``V`` + node + NUL + service id -> service record."""
CHECKS: Final = b"C"
"""``C`` + node + NUL + check id -> check record."""
INDEXES: Final = b"I"
"""``I`` + name -> the index of reads of that name: a tombstone record. See ``registry.touch``."""
BY_NAME: Final = b"J"
"""``J`` + service name + NUL + node + NUL + service id -> empty. Derived from the services."""
BY_SERVICE: Final = b"Q"
"""``Q`` + node + NUL + service id + NUL + check id -> empty; the id is empty for a check of the node.
Derived from the checks."""
BOUND: Final = b"B"
"""``B`` + node + NUL + check id + NUL + session id -> empty: which sessions a check ends; an empty check
id stands for the node itself, and each session has that row. Derived from the sessions."""

ACL: Final = b"A"
"""Who may do what: ``A`` + kind + NUL + id -> row, see ``kvnode.store.commands.acl``."""

RESTORE: Final = b"w"
"""What a restore has staged, and which one was the last: see ``kvnode.store.commands.restore``. Without
marks.
"""

LEVELS: Final = {"ACL": 1, "META_OFFSET_VERSION": 2}
"""See ``kvnode.feature_levels``."""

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
    }
    | {NODES, SERVICES, CHECKS, INDEXES, ACL}
)
"""Tables whose records start with a mark and count for the digest."""
TABLES: Final = (
    MARKED
    | {TOMBSTONE_ORDER, HELD, DELAY_ORDER, CHANGES, REVISIONS, TTLS, IDEMPOTENCY_ORDER}
    | {BY_NAME, BY_SERVICE, BOUND, RESTORE}
)
"""Every table that this version writes."""

MARK_BYTES: Final = 16
DIGEST_MASK: Final = (1 << 128) - 1

KEY_VERSION: Final = 1
KEY_TIMED: Final = 2
"""Version of a key that expires: ``KEY_TTL`` stands between session and value."""
KEY_VERSION_AT: Final = MARK_BYTES
KEY_TTL: Final = Struct("<QQ")
"""Index at which a key's time began, nanoseconds."""
KEY_BODY: Final = Struct("<BBQQQQ")
"""Version, length of the session id, create, modify and lock index, flags; then session, value."""
KEY_HEAD: Final = Struct("<16sBBQQQQ")
"""Mark and body together, for reading."""
KEY_MODIFY: Final = Struct("<Q")
KEY_MODIFY_AT: Final = MARK_BYTES + 2 + 8
"""Where the modify index stands inside a key record."""
KEY_SESSION_SIZE_AT: Final = MARK_BYTES + 1
"""Where the length of the session's id stands inside a key record."""

TOMBSTONE_VERSION: Final = 1

RELEASE: Final = 0
"""Behaviour of a session: its end releases the keys that it holds."""
DELETE: Final = 1
"""Behaviour of a session: its end deletes them."""
SESSION_ID_CHARACTERS: Final = 36
SESSION_VERSION: Final = 1
SESSION_BODY: Final = Struct("<BBQQqQHH")
"""Version, behaviour, create and modify index, lock-delay and TTL in nanoseconds, number of node checks
and of service checks; then texts, each with its length before it: name, node, TTL, checks."""

DELAY_VERSION: Final = 1
LOCK_DELAY_MAX_NS: Final = 60_000_000_000
"""A longer lock-delay acts as this one."""

META_VERSION: Final = 3
_META: Final = Struct("<BQQQQQ16sQQBQQQQQ")
META_OFFSET_VERSION: Final = 4
"""Version of a meta record that ends with a non-zero ``index_offset``."""
_META_WITH_OFFSET: Final = Struct(_META.format + "Q")
_LENGTH: Final = Struct("<I")
_ORDER: Final = Struct(">Q")
_INDEX_MAX: Final = (1 << 64) - 1


class Cause(IntEnum):
    """What changed a key. The numbers are on disk."""

    PUT = 1
    ACQUIRE = 2
    RELEASE = 3
    DELETE = 4
    DELETE_TREE = 5
    SESSION_END = 6
    """The session that held it ended: released, or deleted."""
    EXPIRE = 7
    """Its own time was over."""
    COPY = 8
    MOVE = 9
    ADD = 10
    """A counter was counted up or down."""


class KVPair(NamedTuple):
    """One stored key."""

    key: bytes
    value: bytes
    flags: int
    """0 … 2^64-1."""
    create_index: int
    """Index of the entry that created the key."""
    modify_index: int
    """Index of the entry that last changed it."""
    lock_index: int
    """How often the key was locked since the last plain set."""
    session: str
    """Id of the session that holds the key; empty when none does."""


class Session(NamedTuple):
    """One session."""

    session_id: str
    name: str
    node: str
    """Name of the node that it belongs to."""
    lock_delay_ns: int
    behavior: int
    """``RELEASE`` or ``DELETE``."""
    ttl: str
    """As the client wrote it; empty: none."""
    ttl_ns: int
    """0: it does not expire."""
    node_checks: tuple[str, ...]
    service_checks: tuple[tuple[str, str], ...]
    """Pairs of id and namespace."""
    create_index: int
    modify_index: int


HISTORY_LIMIT: Final = 64 * 1024 * 1024
"""Bytes of history in a store whose leader has not said how many."""


class Meta(NamedTuple):
    """What the store knows about itself; written in every engine batch (RC-6)."""

    applied_index: int = 0
    """Log index of the last applied entry; 0 before the first. All other indexes here are data indexes."""
    kv_index: int = 0
    """Index of the last change to any key; 0 when there never was one."""
    tombstones_index: int = 0
    """Index of the last tombstone made; never above ``kv_index``. Not lowered by reaping."""
    count: int = 0  # type: ignore[assignment]  # a field, not tuple.count
    """Number of keys."""
    tree_tombstones: int = 0
    """Number of tombstones of trees."""
    digest: int = 0
    """Sum of all marks modulo 2^128."""
    session_index: int = 0
    """Index of the last session made or ended; 0 when there never was one."""
    sessions: int = 0
    """Number of sessions."""
    recording: bool = True
    """Whether changes are kept as history."""
    history_floor: int = 0
    """Every change above this index is known; means nothing while nothing is recorded."""
    history_rows: int = 0
    """Number of changes kept, also of those that are to be forgotten."""
    history_bytes: int = 0
    """Bytes of their rows, in both tables."""
    history_base: int = 0
    """Every row up to this index is gone; never above ``history_floor``."""
    history_limit: int = HISTORY_LIMIT
    """Bytes to which the leader trims. Twice as many there are never: what would not fit is not recorded,
    and the window begins anew behind it."""
    index_offset: int = 0
    """Added to the log index of an entry to get its data index. Only a restore changes it, upwards."""

    @property
    def data_index(self) -> int:
        """Index of the last applied entry as clients see it, and as records and results store it."""
        return self.applied_index + self.index_offset


def find(
    get: Callable[[bytes], bytes | None], raw: bytes, decode: Callable[[bytes, bytes], T]
) -> T | None:
    """Return what the record with this raw key says, or None when there is none."""
    record = get(raw)
    return None if record is None else decode(raw, record)


_NO_MARK: Final = blake2b(digest_size=MARK_BYTES)
"""To copy a hash is quicker than to begin one."""


def mark_of(raw: bytes, body: bytes) -> bytes:
    """Return the mark of a record: 16 bytes. The raw key's length keeps key and body apart."""
    made = _NO_MARK.copy()
    made.update(b"".join((_LENGTH.pack(len(raw)), raw, body)))
    return made.digest()


def marked(raw: bytes, body: bytes) -> bytes:
    """Return the record with this body: its mark comes first."""
    return mark_of(raw, body) + body


def join_parts(parts: Iterable[bytes]) -> bytes:
    """Write byte strings one after the other, each with its length before it."""
    return b"".join([_LENGTH.pack(len(part)) + part for part in parts])


def split_parts(record: bytes, at: int, count: int) -> list[bytes]:
    """Read so many byte strings, which reach from ``at`` to the end: the inverse of ``join_parts``.

    Raises:
        CorruptLog: They end elsewhere.
        StructError: A length is missing.
    """
    parts = []
    for _ in range(count):
        size: int = _LENGTH.unpack_from(record, at)[0]
        at += _LENGTH.size + size
        parts.append(record[at - size : at])
    if at != len(record):
        raise CorruptLog("a record is not as long as it says")
    return parts


class NumbersRecord:
    """The form of records that hold a version and a few numbers."""

    def __init__(self, numbers: str, version: int, what: str) -> None:
        """``numbers`` is their layout as ``struct`` has it, and ``what`` what such a record is."""
        self._body = Struct("<B" + numbers)
        self._version = version
        self._what = what

    def encode(self, raw: bytes, *numbers: int) -> bytes:
        """Build a record."""
        return marked(raw, self._body.pack(self._version, *numbers))

    def decode(self, raw: bytes, record: bytes) -> tuple[int, ...]:
        """Return the numbers.

        Raises:
            CorruptLog: It is no such record of a known version.
        """
        if len(record) != MARK_BYTES + self._body.size or record[MARK_BYTES] != self._version:
            raise CorruptLog(f"{self._what} {raw!r} has an unknown form")
        return self._body.unpack_from(record, MARK_BYTES)[1:]


def decode_key(raw: bytes, record: bytes, *, with_value: bool = True) -> KVPair:
    """Read a key record; ``with_value``: else the value is left out.

    Raises:
        CorruptLog: It is no key record of a known version.
    """
    try:
        _, version, size, create, modify, lock, flags = KEY_HEAD.unpack_from(record)
    except StructError as error:
        raise CorruptLog(f"the record of key {raw[1:]!r} is too short") from error
    value_at = 50 + size
    if version == KEY_TIMED:
        value_at += KEY_TTL.size
    elif version != KEY_VERSION:
        raise CorruptLog(f"the record of key {raw[1:]!r} has an unknown form ({version})")
    if len(record) < value_at:
        raise CorruptLog(f"the record of key {raw[1:]!r} is too short")
    session = record[50 : 50 + size].decode("ascii", "replace") if size else ""
    value = record[value_at:] if with_value else b""
    return named(KVPair, (raw[1:], value, flags, create, modify, lock, session))


def ttl_of(record: bytes) -> tuple[int, int] | None:
    """Return at which index a key's time began and how many nanoseconds it has, from its record, which
    ``decode_key`` could read; None: it does not expire.
    """
    if record[KEY_VERSION_AT] != KEY_TIMED:
        return None
    since, ttl_ns = KEY_TTL.unpack_from(record, KEY_HEAD.size + record[KEY_SESSION_SIZE_AT])
    return since, ttl_ns


def decode_ttl(raw: bytes, record: bytes) -> tuple[int, int]:
    """Read a row of ``TTLS``: the same as ``ttl_of`` says.

    Raises:
        CorruptLog: It is no such row.
    """
    if len(record) != KEY_TTL.size:
        raise CorruptLog(f"the time to live of key {raw[1:]!r} has an unknown form")
    since, ttl_ns = KEY_TTL.unpack(record)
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
    return marked(raw, body + value)


def released(raw: bytes, record: bytes, index: int) -> bytes:
    """Return the record of a key as it is once the entry ``index`` has taken its lock away.

    Raises:
        CorruptLog: It is no key record of a known version.
    """
    _, version, size, create, _, lock, flags = KEY_HEAD.unpack_from(record)
    if version not in (KEY_VERSION, KEY_TIMED):
        raise CorruptLog(f"the record of key {raw[1:]!r} has an unknown form ({version})")
    head = KEY_BODY.pack(version, 0, create, index, lock, flags)
    return marked(raw, head + record[KEY_HEAD.size + size :])


def holder_of(record: bytes) -> bytes:
    """Return the id of the session that holds a key, from its record; empty when none does."""
    size = record[KEY_SESSION_SIZE_AT]
    return record[KEY_HEAD.size : KEY_HEAD.size + size] if size else b""


def encode_session(raw: bytes, session: Session) -> bytes:
    """Build a session record.

    Raises:
        StructError: A number is out of range.
    """
    checks, services = session.node_checks, session.service_checks
    numbers = SESSION_BODY.pack(
        SESSION_VERSION,
        session.behavior,
        session.create_index,
        session.modify_index,
        session.lock_delay_ns,
        session.ttl_ns,
        len(checks),
        len(services),
    )
    texts = (session.name, session.node, session.ttl, *checks, *chain(*services))
    return marked(raw, numbers + join_parts([text.encode() for text in texts]))


def decode_session(raw: bytes, record: bytes) -> Session:
    """Read a session record.

    Raises:
        CorruptLog: It is no session record of a known version.
    """
    try:
        version, behavior, create, modify, delay, ttl_ns, checks, services = (
            SESSION_BODY.unpack_from(record, MARK_BYTES)
        )
        if version != SESSION_VERSION:
            raise CorruptLog(f"the record of session {raw[1:]!r} has an unknown form ({version})")
        parts = split_parts(record, MARK_BYTES + SESSION_BODY.size, 3 + checks + 2 * services)
        name, node, ttl, *names = [part.decode() for part in parts]
        session_id = raw[1:].decode("ascii")
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the record of session {raw[1:]!r} is not readable") from error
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
    )


_DELAY: Final = NumbersRecord("QQ", DELAY_VERSION, "the lock-delay")
_TOMBSTONE: Final = NumbersRecord("Q", TOMBSTONE_VERSION, "the tombstone")


def encode_delay(raw: bytes, index: int, delay_ns: int) -> bytes:
    """Build the record of a lock-delay that began at an index."""
    return _DELAY.encode(raw, index, delay_ns)


def decode_delay(raw: bytes, record: bytes) -> tuple[int, int]:
    """Return at which index a lock-delay began, and how many nanoseconds it lasts."""
    index, delay_ns = _DELAY.decode(raw, record)
    return index, delay_ns


def encode_tombstone(raw: bytes, index: int) -> bytes:
    """Build a tombstone record."""
    return _TOMBSTONE.encode(raw, index)


def decode_tombstone(raw: bytes, record: bytes) -> int:
    """Return a tombstone's index."""
    return _TOMBSTONE.decode(raw, record)[0]


def order_key(index: int, raw: bytes, table: bytes = TOMBSTONE_ORDER) -> bytes:
    """Return the raw key in an order table of the record whose raw key is ``raw``."""
    return table + _ORDER.pack(index) + raw


def order_stop(upto: int, table: bytes = TOMBSTONE_ORDER) -> bytes:
    """Return the raw key in an order table above every row with an index up to ``upto``."""
    return table + _ORDER.pack(min(max(upto, 0), _INDEX_MAX - 1) + 1)


def decode_order_key(raw: bytes) -> tuple[int, bytes]:
    """Return the index and the raw key that it orders, the inverse of ``order_key``.

    Raises:
        CorruptLog: The key is too short.
    """
    if len(raw) < 10:
        raise CorruptLog(f"the row {raw!r} of an order table is too short")
    index: int = _ORDER.unpack_from(raw, 1)[0]
    return index, raw[9:]


def encode_meta(meta: Meta) -> bytes:
    """Encode the meta record. Without an index offset, the format is the one that all releases read."""
    digest = meta.digest.to_bytes(MARK_BYTES, "big")
    if meta.index_offset:
        return _META_WITH_OFFSET.pack(META_OFFSET_VERSION, *meta[:5], digest, *meta[6:])
    return _META.pack(META_VERSION, *meta[:5], digest, *meta[6:-1])


def decode_meta(record: bytes) -> Meta:
    """Read the meta record.

    Raises:
        CorruptLog: It is of no known version, or says what cannot be.
    """
    has_offset = len(record) == _META_WITH_OFFSET.size
    layout = _META_WITH_OFFSET if has_offset else _META
    version = META_OFFSET_VERSION if has_offset else META_VERSION
    if len(record) != layout.size or record[0] != version:
        raise CorruptLog("the store's meta record has an unknown form")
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
    """Return the first byte string that is above every one with ``prefix``; None: there is none."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return None
    return stripped[:-1] + bytes((stripped[-1] + 1,))


def key_range(table: bytes, prefix: bytes) -> tuple[bytes, bytes]:
    """Return ``[start, stop)`` of the raw keys of one table under a prefix."""
    stop = successor(table + prefix)
    assert stop is not None, "no table byte is 0xff"
    return table + prefix, stop
