"""The encoding of the changes that are retained after they have left the window (decision 0019).

A retained change keeps its row in ``REVISIONS``. Its row in ``CHANGES`` is replaced by one in ``RETAINED``,
which holds the size of the revision and the stamp. A few rows in ``RETENTION`` describe the whole: the
counters, the *gaps*, and samples of the time.

A record states when its key was created and last written, so a read of the past can tell when it lacks a
value. Only a key that no longer exists can be overlooked. A gap therefore names the keys of which a
deletion may have been dropped, and the highest index of such a deletion.

From feature level 5 on, a trim records those gaps by folder (``encoding.gaps``), and those of all dropped
changes, which show where the log of writes is incomplete. *Prefix gaps*, the format of level 4, then record
only the entries that never were in the history.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from struct import Struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import MARK_BYTES, RETAINED, RETENTION, marked
from kvnode.server.core.store.encoding.results import pack, unpack

GAPS_MAX: Final = 256
"""Further prefix gaps are merged into shorter prefixes. Changing either limit would make replicas differ."""
GAP_BYTES_MAX: Final = 128
SAMPLE: Final = Struct("<QQ")
"""An index and a Unix time in microseconds, at which the keys were as they are after that index."""
STATE_KEY: Final = RETENTION + b"c"
GAPS_KEY: Final = RETENTION + b"g"
SAMPLES_KEY: Final = RETENTION + b"t"
DELETION_GAPS_KEY: Final = RETENTION + b"d"
CHANGE_GAPS_KEY: Final = RETENTION + b"w"
COVERAGE_KEY: Final = RETENTION + b"v"
EXPIRY_KEY: Final = RETENTION + b"e"
SWEEP_KEY: Final = RETENTION + b"s"

_VERSION: Final = 1
_KEY_HEAD: Final = Struct(">BQ")
_ROW_HEAD: Final = Struct("<BII")
"""Version, checksum and the size of the revision. The stamp follows."""

Get = Callable[[bytes], bytes | None]
PrefixGap = tuple[bytes, int]
ChangeId = tuple[int, bytes]
"""The index and the key of a change."""


class Worth(IntEnum):
    """The class under which a retained entry is stored and counted.

    Only the leader gives it a meaning (``store.retention.admission``). The names are those of release 0.5.0,
    which rated the lifetime of the replaced value.
    """

    INCIDENTAL = 0
    BRIEF = 1
    LATEST = 2
    HOUR = 3
    DAY = 4


NOT_RETAINED: Final = -1


class Retention(NamedTuple):
    """The counters of the retained changes. The tuples have one item for each ``Worth``."""

    reach: int
    """The lowest index at which the past can be read."""
    floor: int
    """The ``Meta.history_floor`` up to which the gaps account for every dropped deletion."""
    rows: tuple[int, ...] = (0,) * len(Worth)
    sizes: tuple[int, ...] = (0,) * len(Worth)
    """The bytes that count toward the history's limit."""
    evicted: tuple[int, ...] = (0,) * len(Worth)
    """Entries up to this index are evicted, although some of their rows may remain."""
    oldest: tuple[int, ...] = (0,) * len(Worth)
    """No row has a lower index. Scans start there, so that they do not pass over deleted rows."""
    split: tuple[int, int] = (0, NOT_RETAINED)
    """The index and worth of the last entry that a trim has reached. Later trims treat its rest alike."""


class Coverage(NamedTuple):
    """The extent to which the row ``CHANGE_GAPS_KEY`` accounts for the dropped changes."""

    floor: int
    """The ``Meta.history_floor`` after the last trim."""
    unknown_upto: int
    """Up to this index, changes of any key may be missing without a gap."""
    evicting: int = 0
    """The index of a partly evicted entry, which the next trims finish, or 0."""


class Expiry(NamedTuple):
    """The state of the age limit for values (``retention.expiry``)."""

    finalized_at: int = 0
    """The index at which an upgrade introduced the limit. Earlier changes count from that entry."""
    marked_at: int = 0
    marked_us: int = 0
    """A stamp by which the changes up to ``marked_at`` had been made. Only feature level 8 sets it."""
    next_change: ChangeId = (0, b"")
    """No earlier change has a value."""


def retained_key(worth: int, index: int, key: bytes = b"") -> bytes:
    """Return the raw key of ``RETAINED`` for a change."""
    return RETAINED + _KEY_HEAD.pack(worth, index) + key


def decode_retained_key(raw: bytes) -> tuple[int, int, bytes]:
    """Return the worth, the index and the key. Raises ``CorruptLog`` for a malformed raw key."""
    if len(raw) <= _KEY_HEAD.size or raw[1] >= len(Worth):
        raise CorruptLog(f"the retained change {raw!r} is malformed")
    worth, index = _KEY_HEAD.unpack_from(raw, 1)
    return worth, index, raw[1 + _KEY_HEAD.size :]


def encode_retained(raw: bytes, size: int, stamp: bytes) -> bytes:
    """Build a row of ``RETAINED``, the inverse of ``decode_retained``."""
    return _ROW_HEAD.pack(_VERSION, crc32(raw + stamp, size), size) + stamp


def decode_retained(raw: bytes, row: bytes) -> tuple[int, bytes]:
    """Return the size of the revision and the encoded stamp. Raises ``CorruptLog`` for a corrupt row."""
    size = _ROW_HEAD.unpack_from(row)[2] if len(row) >= _ROW_HEAD.size else 0
    stamp = row[_ROW_HEAD.size :]
    if row != encode_retained(raw, size, stamp):
        raise CorruptLog(f"the retained change {raw!r} is corrupt or has an unknown format")
    return size, stamp


def encode_summary(raw: bytes, value: object) -> bytes:
    """Build a row of ``RETENTION``. Its mark is only a checksum, and is not part of the digest."""
    return marked(raw, bytes((_VERSION,)) + pack(value))


def decode_summary(raw: bytes, row: bytes) -> Any:
    """Decode a row of ``RETENTION``. Raises ``CorruptLog`` if it is corrupt."""
    body = row[MARK_BYTES:]
    if row != marked(raw, body) or body[0] != _VERSION:
        raise CorruptLog(f"the record {raw!r} is corrupt or has an unknown format")
    return unpack(body[1:])


def read_retention(get: Get) -> Retention | None:
    """Return the counters, or None below feature level 4."""
    row = get(STATE_KEY)
    return None if row is None else Retention(*decode_summary(STATE_KEY, row))


def read_coverage(get: Get, floor: int) -> Coverage:
    """Return the coverage of a history whose window starts after ``floor``."""
    row = get(COVERAGE_KEY)
    stored = Coverage(0, 0) if row is None else Coverage(*decode_summary(COVERAGE_KEY, row))
    # An entry that is too large to record moves the floor, and so does a trim below feature level 5.
    return stored if stored.floor == floor else Coverage(floor, floor, stored.evicting)


def read_expiry(get: Get) -> Expiry:
    """Return the state of the age limit."""
    row = get(EXPIRY_KEY)
    return Expiry() if row is None else Expiry(*decode_summary(EXPIRY_KEY, row))


def read_sweep(get: Get) -> tuple[int, ChangeId]:
    """Return the index of the last ``SweepFiles``, and the ``Expiry.next_change`` at that time."""
    row = get(SWEEP_KEY)
    return (0, Expiry().next_change) if row is None else decode_summary(SWEEP_KEY, row)


def first_state(floor: int) -> bytes:
    """Return the row of the counters for a history that begins after ``floor``."""
    return encode_summary(STATE_KEY, Retention(floor, floor))


def read_prefix_gaps(get: Get) -> tuple[PrefixGap, ...]:
    """Return the prefix gaps in order."""
    row = get(GAPS_KEY)
    return () if row is None else tuple(decode_summary(GAPS_KEY, row))


def read_samples(get: Get) -> list[tuple[int, int]]:
    """Return the samples of the time below the window, oldest first."""
    row = get(SAMPLES_KEY)
    return [] if row is None else list(SAMPLE.iter_unpack(decode_summary(SAMPLES_KEY, row)))


def gaps_row(gaps: Iterable[PrefixGap], reach: int) -> bytes:
    """Encode the gaps above ``reach``. If there are too many, merge the neighbors that share the most."""
    highest: dict[bytes, int] = {}
    for key, index in gaps:
        prefix = key[:GAP_BYTES_MAX]
        if index > highest.get(prefix, reach):
            highest[prefix] = index
    ordered = sorted(highest.items())
    shared = [
        len(common_prefix(ordered[at - 1][0], ordered[at][0])) for at in range(1, len(ordered))
    ]
    splits = set(sorted(range(len(shared)), key=shared.__getitem__)[: GAPS_MAX - 1])
    merged = ordered[:1]
    for at, length in enumerate(shared):
        prefix, index = ordered[at + 1]
        if at in splits:
            merged.append((prefix, index))
        else:
            merged[-1] = merged[-1][0][:length], max(merged[-1][1], index)
    return encode_summary(GAPS_KEY, tuple(merged))


def common_prefix(one: bytes, other: bytes) -> bytes:
    """Return the longest prefix of both keys."""
    length = min(len(one), len(other))
    difference = int.from_bytes(one[:length], "big") ^ int.from_bytes(other[:length], "big")
    return one[: length - (difference.bit_length() + 7) // 8]


def unrecorded_rows(get: Get, floor: int, index: int, deleted: bytes | None) -> dict[bytes, bytes]:
    """Return the rows that account for an entry that was too large to record.

    Args:
        get: Reads the state before the entry.
        floor: The start of the window before the entry.
        index: The entry's index.
        deleted: A prefix of every key that the entry deleted, or None if it deleted none.
    """
    state = read_retention(get)
    if state is None or state.floor != floor:
        return {}
    rows = {STATE_KEY: encode_summary(STATE_KEY, state._replace(floor=index))}
    if deleted is not None:
        rows[GAPS_KEY] = gaps_row([*read_prefix_gaps(get), (deleted, index)], state.reach)
    return rows
