"""ACL objects and prepared queries, stored as documents that the store does not interpret.

The proposer validates a change against its own store and records the index that it has seen
(``as_of``). If the ACLs have changed by the time the entry is applied, the command is rejected and the
proposer validates it again. Validation therefore cannot be bypassed, yet it stays out of the state
machine, where it would have to be identical in all versions (RC-28).
"""

from collections.abc import Callable, Iterator
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import AdminChange
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import (
    DECLARATIONS,
    AuditRecord,
    Command,
    applies,
)
from kvnode.server.core.store.commands.catalog_rows import ACL_INDEX as ACL_INDEX
from kvnode.server.core.store.commands.catalog_rows import advance_index
from kvnode.server.core.store.commands.catalog_rows import read_acl_index as read_acl_index
from kvnode.server.core.store.commands.check_names import ANY_CHECK
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.held_keys import (
    Bounds,
)
from kvnode.server.core.store.commands.permissions import (
    write,
)
from kvnode.server.core.store.encoding.history import (
    AUTHOR_BYTES_MAX,
    NAME_BYTES_MAX,
)
from kvnode.server.core.store.encoding.records import (
    ACL,
    INDEXES,
    MARK_BYTES,
    decode_tombstone,
    find,
    key_range,
    marked,
)
from kvnode.server.core.store.encoding.validation import Name, bytes_between, checker
from kvnode.server.core.store.engine import RowSource, scan_in_chunks
from kvnode.server.core.store.results import Refused, Result

QUERY_INDEX: Final = "acl.queries"
"""Name of the index of prepared queries. It begins with ``ACL_INDEX``, so one prefix watch covers both."""
_QUERY_INDEX_KEY: Final = INDEXES + QUERY_INDEX.encode()
QUERY_KIND: Final = "query"
QUERY_NAME_KIND: Final = "query-name"
"""The kinds of rows that hold prepared queries. They grant no permissions."""
RULES_CHANGED: Final = 11
"""``Refused.reason`` if the ACLs changed after the command was authorized. ``Refused.number`` is the
index of that change. Only commands above feature level 0 have this result. It is also the result, with
the entry's own index, if a session has gained a key outside ``Permitted.write_bounds``, or an ID an owner
outside ``Permitted.owners``. In each case the proposer catches up and authorizes the command again.
"""
_VERSION: Final = 1
_HEAD: Final = Struct("<BQQ")
"""Version, create index and modify index. The document follows."""


class AclRow(NamedTuple):
    """A stored ACL object, such as a token or a policy."""

    row_id: str
    document: bytes
    create_index: int
    modify_index: int


@since(Feature.ACLS)
class AclPut(NamedTuple):
    """An ACL row to create or replace."""

    kind: Name
    row_id: Name
    document: bytes


@since(Feature.ACLS, changes=Feature.ADMIN_LOG)
class AclWrite(NamedTuple):
    """Write and remove ACL rows atomically. Result: True, or ``Refused`` if any row changed after
    ``as_of``.
    """

    as_of: int
    puts: tuple[AclPut, ...]
    removals: tuple[tuple[Name, Name], ...] = ()
    """The kind and ID of each row to remove."""
    changes: tuple[AdminChange, ...] = ()
    """What to record about these rows, which the store cannot read."""


def _changed_rows(command: AclWrite, source: RowSource) -> Iterator[AuditRecord]:
    for kind, row_id, document in command.puts:
        yield AuditRecord(
            "update" if source.get(raw_acl_key(kind, row_id)) else "create", kind, row_id, document
        )
    for kind, row_id in command.removals:
        if row := read_acl_row(source.get, kind, row_id):
            yield AuditRecord("delete", kind, row_id, row.document)


@applies(
    AclWrite, 40, lambda *_: write("acl"), audit=_changed_rows, touches_checks=lambda _: [ANY_CHECK]
)
def write_acl(batch: Batch, index: int, command: AclWrite) -> Steps[Result]:
    """Write and remove rows. A row that is overwritten keeps its create index."""
    kinds = {row[0] for row in (*command.puts, *command.removals)}
    is_query = (
        bool(kinds)
        and kinds <= {QUERY_KIND, QUERY_NAME_KIND}
        and read_level(batch.get) >= Feature.QUERY_INDEX.level
    )
    changed = read_query_index(batch.get) if is_query else read_acl_index(batch.get)
    if changed > command.as_of:
        return Result(Refused(RULES_CHANGED, changed), index)
    for kind, row_id, document in command.puts:
        raw = raw_acl_key(kind, row_id)
        old = batch.get(raw)
        created = index if old is None else _decode(raw, old).create_index
        batch.put(raw, marked(raw, _HEAD.pack(_VERSION, created, index) + document), old)
        batch.acl_rows.append((kind, row_id))
        yield
    for kind, row_id in command.removals:
        raw = raw_acl_key(kind, row_id)
        old = batch.get(raw)
        if old is not None:
            batch.remove(raw, old)
            batch.acl_rows.append((kind, row_id))
        yield
    batch.admin_changes += command.changes
    advance_index(batch, index, QUERY_INDEX if is_query else ACL_INDEX)
    return Result(True, index, index)


def _is_plain(command: Command) -> bool:
    kind = type(command)
    return kind in DECLARATIONS and kind not in (AclWrite, Permitted) and checker(kind)(command)


@since(
    Feature.ACLS,
    author=Feature.HISTORY_DETAILS,
    author_name=Feature.OIDC,
    write_bounds=Feature.SESSION_PROTECTION,
    owners=Feature.ID_CONFLICTS,
)
class Permitted(NamedTuple):
    """Wraps a command that was authorized against the ACLs at index ``as_of``.

    Result: that of the wrapped command, or ``Refused`` if the ACLs changed after ``as_of``.
    ``permitted_apply`` executes it.
    """

    as_of: int
    command: Annotated[Command, _is_plain]
    author: Annotated[bytes, bytes_between(0, AUTHOR_BYTES_MAX)] = b""
    """The accessor ID of the client's token, for the history. Empty without ``Feature.HISTORY_DETAILS``."""
    author_name: Annotated[bytes, bytes_between(0, NAME_BYTES_MAX)] = b""
    """The name of the person who has that token. The history stores it, because tokens expire."""
    write_bounds: Bounds = ()
    """The keys that the token may write. The sessions that the command uses must hold no others."""
    owners: tuple[tuple[str, bytes], ...] = ()
    """The services and nodes, as resource and name, for which a registration was authorized. Its IDs must
    belong to no others.
    """


def read_query_index(get: Callable[[bytes], bytes | None]) -> int:
    """Return the index of the last change to prepared queries, or to the ACLs that protect them."""
    return max(read_acl_index(get), find(get, _QUERY_INDEX_KEY, decode_tombstone) or 0)


def read_acl_row(get: Callable[[bytes], bytes | None], kind: str, row_id: str) -> AclRow | None:
    """Return the row with this kind and ID, or None."""
    return find(get, raw_acl_key(kind, row_id), _decode)


def read_acl_rows(source: RowSource, kind: str, since: str = "") -> Iterator[AclRow]:
    """Yield the rows of a kind in ID order, starting at the ID ``since``."""
    start, stop = key_range(ACL, kind.encode() + b"\0")
    for raw, record in scan_in_chunks(source.scan, start + since.encode(), stop):
        yield _decode(raw, record)


def raw_acl_key(kind: str, row_id: str) -> bytes:
    """Return the key of an ACL row in the engine."""
    return ACL + kind.encode() + b"\0" + row_id.encode()


def _decode(raw: bytes, record: bytes) -> AclRow:
    try:
        version, created, modified = _HEAD.unpack_from(record, MARK_BYTES)
        row_id = raw.partition(b"\0")[2].decode()
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the ACL row {raw!r} is corrupt") from error
    if version != _VERSION:
        raise CorruptLog(f"the ACL row {raw!r} has an unknown format ({version})")
    return AclRow(row_id, record[MARK_BYTES + _HEAD.size :], created, modified)


def encode_acl_row(row: AclPut, create_index: int, modify_index: int) -> tuple[bytes, bytes]:
    """Return the raw key and the record of a row, for a restore."""
    raw = raw_acl_key(row.kind, row.row_id)
    return raw, marked(raw, _HEAD.pack(_VERSION, create_index, modify_index) + row.document)
