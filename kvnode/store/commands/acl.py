"""Tokens, policies and everything else that says who may do what, as rows that the store keeps unread.

Whoever proposes a change has checked it against the rows of its own store, and says up to which index it knew
them. If they have changed since, the command is refused and checked again. So the checks need no copy here,
where they would have to be the same in every version for ever (RC-28), and still nothing gets past them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.feature_levels import since
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import HANDLERS, NUMBERS, Command, adds_data, applies
from kvnode.store.commands.catalog import touch
from kvnode.store.commands.cluster import read_level
from kvnode.store.encoding.records import (
    ACL,
    INDEXES,
    MARK_BYTES,
    decode_tombstone,
    find,
    key_range,
    marked,
)
from kvnode.store.encoding.validation import Name, checker
from kvnode.store.engine import Source, in_parts
from kvnode.store.results import Refused, Result

ACL_INDEX: Final = "acl"
"""Name of the index that every ACL change advances (``registry.touch``)."""
_INDEX_KEY: Final = INDEXES + ACL_INDEX.encode()
QUERY_INDEX: Final = "acl.queries"
"""Name of the index of prepared queries. It begins with ``ACL_INDEX``, so one prefix watch covers both."""
_QUERY_INDEX_KEY: Final = INDEXES + QUERY_INDEX.encode()
_QUERY_INDEX_LEVEL: Final = 2
"""Below this feature level a write of a prepared query advances ``ACL_INDEX``."""
QUERY_KIND: Final = "query"
QUERY_NAME_KIND: Final = "query-name"
"""The kinds of rows that hold prepared queries. They grant no permissions."""
RULES_CHANGED: Final = 11
"""``Refused.reason``: the rules have changed since the command was judged; ``number``: at which index. Only
commands of a level above 0 are refused so."""
_VERSION: Final = 1
_HEAD: Final = Struct("<BQQ")
"""Version, create and modify index; then the document."""
LEVELS: Final = {"_VERSION": 1, "_INDEX_KEY": 1, "_QUERY_INDEX_KEY": _QUERY_INDEX_LEVEL}
"""See ``kvnode.feature_levels``."""


class AclRow(NamedTuple):
    """One token, policy or the like."""

    row_id: str
    document: bytes
    create_index: int
    modify_index: int


@since(1)
class AclPut(NamedTuple):
    """A row to be written."""

    kind: Name
    row_id: Name
    document: bytes


@since(1)
class AclWrite(NamedTuple):
    """Write and remove rows in one step. Result: True; ``Refused`` when any has changed after ``as_of``."""

    as_of: int
    puts: tuple[AclPut, ...]
    removals: tuple[tuple[Name, Name], ...] = ()
    """Kind and id of each."""


@applies(AclWrite, 40)
def write_acl(batch: Batch, index: int, command: AclWrite) -> Steps[Result]:
    """Write and remove rows. A row that is overwritten keeps its create index."""
    kinds = {row[0] for row in (*command.puts, *command.removals)}
    is_query = (
        bool(kinds)
        and kinds <= {QUERY_KIND, QUERY_NAME_KIND}
        and read_level(batch.get) >= _QUERY_INDEX_LEVEL
    )
    changed = read_query_index(batch.get) if is_query else read_acl_index(batch.get)
    if changed > command.as_of:
        return Result(Refused(RULES_CHANGED, changed), index)
    for kind, row_id, document in command.puts:
        raw = _raw(kind, row_id)
        old = batch.get(raw)
        created = index if old is None else _decode(raw, old).create_index
        batch.put(raw, marked(raw, _HEAD.pack(_VERSION, created, index) + document), old)
        yield
    for kind, row_id in command.removals:
        raw = _raw(kind, row_id)
        old = batch.get(raw)
        if old is not None:
            batch.remove(raw, old)
        yield
    touch(batch, index, QUERY_INDEX if is_query else ACL_INDEX)
    return Result(True, index, index)


def _is_plain(command: Command) -> bool:
    kind = type(command)
    return kind in NUMBERS and kind not in (AclWrite, Permitted) and checker(kind)(command)


@since(1)
class Permitted(NamedTuple):
    """Another command, which the access rules permitted to whoever asked for it.

    Result: that of the command; ``Refused`` when the rules have changed after ``as_of``.
    """

    as_of: int
    command: Annotated[Command, _is_plain]


@applies(Permitted, 41, adds_data=lambda command: adds_data(command.command))
def run_permitted(batch: Batch, index: int, command: Permitted) -> Result | Steps[Result]:
    """Execute a command under the rules by which it was judged, or not at all."""
    changed = read_acl_index(batch.get)
    if changed > command.as_of:
        return Result(Refused(RULES_CHANGED, changed), index)
    return HANDLERS[type(command.command)](batch, index, command.command)


def without_permit(command: Command) -> Command:
    """Return the command that was permitted, or the command itself."""
    return command.command if isinstance(command, Permitted) else command


def read_acl_index(get: Callable[[bytes], bytes | None]) -> int:
    """Return the index of the last ACL change, or 0 if there was none."""
    return find(get, _INDEX_KEY, decode_tombstone) or 0


def read_query_index(get: Callable[[bytes], bytes | None]) -> int:
    """Return the index of the last change to prepared queries, or to the ACLs that protect them."""
    return max(read_acl_index(get), find(get, _QUERY_INDEX_KEY, decode_tombstone) or 0)


def read_acl_row(get: Callable[[bytes], bytes | None], kind: str, row_id: str) -> AclRow | None:
    """Return one row."""
    return find(get, _raw(kind, row_id), _decode)


def read_acl_rows(source: Source, kind: str, since: str = "") -> Iterator[AclRow]:
    """Yield all rows of a kind, in the order of their ids; ``since``: from this one on."""
    start, stop = key_range(ACL, kind.encode() + b"\0")
    for raw, record in in_parts(source.scan, start + since.encode(), stop):
        yield _decode(raw, record)


def _raw(kind: str, row_id: str) -> bytes:
    return ACL + kind.encode() + b"\0" + row_id.encode()


def _decode(raw: bytes, record: bytes) -> AclRow:
    try:
        version, created, modified = _HEAD.unpack_from(record, MARK_BYTES)
        row_id = raw.partition(b"\0")[2].decode()
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the access rule {raw!r} is not readable") from error
    if version != _VERSION:
        raise CorruptLog(f"the access rule {raw!r} has an unknown form ({version})")
    return AclRow(row_id, record[MARK_BYTES + _HEAD.size :], created, modified)


def encode_acl_row(row: AclPut, create_index: int, modify_index: int) -> tuple[bytes, bytes]:
    """Return the raw key and the record of a row, for a restore."""
    raw = _raw(row.kind, row.row_id)
    return raw, marked(raw, _HEAD.pack(_VERSION, create_index, modify_index) + row.document)
