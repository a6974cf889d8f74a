"""The record of administrative changes: who changed a policy, a quota or the membership, and how.

Each kind has a ring of its own, so a flood of logins cannot push out the edit of a policy. A ring consists of
one row for its bounds and one row for each change, by number, so neither writing nor reading it scans.
"""

import heapq
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from struct import Struct
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.records import (
    ADMIN_LOG,
    MARK_BYTES,
    NumbersRecord,
    find,
    marked,
)

ACL_KINDS: Final = ("token", "login", "policy", "role", "template", "auth-method", "binding-rule")
OPERATOR_KINDS: Final = ("quota", "limit", "sensitive", "restore", "member")
MAINTENANCE_KIND: Final = "maintenance"
KINDS: Final = (*ACL_KINDS, *OPERATOR_KINDS, MAINTENANCE_KIND)
CHANGES_MAX: Final = 1000
BYTES_MAX: Final = 2 << 20
"""The limits of one ring, which always keeps its newest change. Changing them would make replicas diverge."""

_VERSION: Final = 1
_HEAD: Final = Struct("<BQQ7I")
"""The version, the index, the time, and the lengths of the fields that follow."""
_BOUNDS: Final = NumbersRecord("QQQ", _VERSION, "the bounds of the record of changes")
_NUMBER: Final = Struct(">Q")

Get = Callable[[bytes], bytes | None]


@since(Feature.ADMIN_LOG)
class Author(NamedTuple):
    """The token that has requested a change. Empty without ACLs, and for the cluster's own changes."""

    accessor: str = ""
    name: str = ""
    """The person who signed in to get that token."""


NOBODY: Final = Author()


@since(Feature.ADMIN_LOG)
class AdminChange(NamedTuple):
    """What happened to one object. No field may hold a secret."""

    kind: Annotated[str, KINDS.__contains__]
    action: str
    name: str
    object_id: str = ""
    old: bytes = b""
    new: bytes = b""
    """The object in JSON, before and after. Empty if it did not exist."""
    author: Author = NOBODY


class RecordedChange(NamedTuple):
    """A change, with the data index and the time of its entry."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    time_us: int
    change: AdminChange


class Bounds(NamedTuple):
    """The numbers of a ring's changes, and their size."""

    first: int = 0
    stop: int = 0
    size: int = 0


def as_document(fields: Mapping[str, object] | None) -> bytes:
    """Encode an object for ``AdminChange``. Escaping non-ASCII text would triple its size in the ring."""
    if fields is None:
        return b""
    text = json.dumps(fields, separators=(",", ":"), ensure_ascii=False)
    return text.encode(errors="backslashreplace")  # that is JSON's escape for a lone surrogate


def difference(kind: str, name: str, old: bytes, new: bytes, object_id: str = "") -> AdminChange:
    """Return the creation, update or deletion of an object."""
    action = "update" if old and new else "create" if new else "delete"
    return AdminChange(kind, action, name, object_id, old, new)


def read_bounds(get: Get, kind: str) -> Bounds:
    """Return the bounds of a kind's ring."""
    return Bounds(*(find(get, ADMIN_LOG + kind.encode(), _BOUNDS.decode) or ()))


def read_change(get: Get, kind: str, number: int) -> RecordedChange | None:
    """Return a change of a ring, or None if ``get`` hides it."""
    return find(get, _change_key(kind, number), decode_change)


def newest_first(get: Get, kinds: Sequence[str]) -> Iterator[RecordedChange | None]:
    """Yield the changes of some kinds, or None for each hidden one."""

    def of_kind(kind: str) -> Iterator[RecordedChange | None]:
        bounds = read_bounds(get, kind)
        for number in reversed(range(bounds.first, bounds.stop)):
            yield read_change(get, kind, number)

    return heapq.merge(
        *map(of_kind, kinds), key=lambda each: (0,) if each is None else (1, -each.index)
    )


def appended(
    get: Get, index: int, time_us: int, changes: Sequence[AdminChange]
) -> dict[bytes, bytes | None]:
    """Return the rows to write and to delete in order to record the changes of one entry."""
    rows: dict[bytes, bytes | None] = {}
    rings: dict[str, Bounds] = {}
    for change in changes:
        kind = change.kind
        first, stop, size = rings.get(kind) or read_bounds(get, kind)
        raw = _change_key(kind, stop)
        record = rows[raw] = _encode(raw, RecordedChange(index, time_us, change))
        size += len(record)
        while first < stop and (stop - first >= CHANGES_MAX or size > BYTES_MAX):
            raw = _change_key(kind, first)
            size -= len(rows.get(raw) or get(raw) or b"")
            rows[raw] = None
            first += 1
        rings[kind] = Bounds(first, stop + 1, size)
    for kind, bounds in rings.items():
        raw = ADMIN_LOG + kind.encode()
        rows[raw] = _BOUNDS.encode(raw, *bounds)
    return rows


def is_change(raw: bytes) -> bool:
    """Whether a row of ``ADMIN_LOG`` is a change, and not the bounds of a ring."""
    return b"\0" in raw


def kind_of(raw: bytes) -> str:
    """Return the kind of a row of ``ADMIN_LOG``."""
    return raw[1:].partition(b"\0")[0].decode()


def decode_change(raw: bytes, record: bytes) -> RecordedChange:
    """Decode a change.

    Raises:
        CorruptLog: The record has an unknown format.
    """
    at = MARK_BYTES + _HEAD.size
    if len(record) < at or record[MARK_BYTES] != _VERSION:
        raise CorruptLog(f"the recorded change {raw!r} has an unknown format")
    _, index, time_us, *sizes = _HEAD.unpack_from(record, MARK_BYTES)
    *texts, old, new = [record[at : (at := at + size)] for size in sizes]
    action, name, object_id, accessor, person = [text.decode(errors="replace") for text in texts]
    change = AdminChange(kind_of(raw), action, name, object_id, old, new, Author(accessor, person))
    return RecordedChange(index, time_us, change)


def _encode(raw: bytes, recorded: RecordedChange) -> bytes:
    index, time_us, change = recorded
    texts = (change.action, change.name, change.object_id, *change.author)
    parts = [*(text.encode(errors="replace") for text in texts), change.old, change.new]
    return marked(raw, _HEAD.pack(_VERSION, index, time_us, *map(len, parts)) + b"".join(parts))


def _change_key(kind: str, number: int) -> bytes:
    return ADMIN_LOG + kind.encode() + b"\0" + _NUMBER.pack(number)
