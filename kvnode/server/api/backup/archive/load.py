"""Turns ``state.bin`` into the pieces of a restore.

The file is read twice. The first pass validates every record and puts all but the keys in scratch tables.
The second pass encodes the keys. So nothing is restored from an archive that is corrupt near its end, and the
keys are never all in memory. Consul and kvnode write keys in order; otherwise their names and positions are
collected and sorted.

The limits of the HTTP API do not apply here, because every record that any release stored must be restored.
"""

import heapq
import itertools
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from typing import IO, Any, Final, NamedTuple

import msgpack

from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.common.gocompat.scopes import MergedScopes
from kvnode.common.limits import ARCHIVE_INDEX, LimitError
from kvnode.common.sensitive import NO_MARKS, Marks
from kvnode.errors import BadArchive, BadRequest
from kvnode.server.api.backup.archive import acls as access
from kvnode.server.api.backup.archive import state as records
from kvnode.server.api.backup.archive.applied import archived_applies
from kvnode.server.api.backup.archive.catalog import ArchivedCatalog, CatalogRecordReader
from kvnode.server.api.backup.archive.client_limits import archived_client_limits
from kvnode.server.api.backup.archive.deadlines import ArchivedDeadline, archived_deadline
from kvnode.server.api.backup.archive.omissions import Omission, Omissions
from kvnode.server.api.backup.archive.protections import archived_protections
from kvnode.server.api.backup.archive.queries import QueryReader
from kvnode.server.api.backup.archive.quotas import archived_quotas
from kvnode.server.api.backup.archive.scratch import ScratchRows, Table
from kvnode.server.api.backup.archive.sensitive import archived_marks
from kvnode.server.api.backup.archive.state import (
    ArchiveRecord,
    Fields,
    Reader,
    list_field,
    number,
    raw_bytes,
    read_indexes,
    text,
    text_list,
)
from kvnode.server.core.catalog.prepared_queries import PreparedQuery
from kvnode.server.core.store.client_limits import ClientLimit
from kvnode.server.core.store.commands.base import check_command
from kvnode.server.core.store.commands.protections import Protections
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    DELETE,
    KV,
    LOCK_DELAY_MAX_NS,
    RELEASE,
    SESSIONS,
    Session,
    encode_delay,
    encode_key,
    encode_session,
)
from kvnode.server.core.store.encoding.validation import INT64_MAX, is_name
from kvnode.server.core.store.migration import is_marker
from kvnode.server.core.store.quotas import Quota
from kvnode.server.core.store.snapshot import Row, encode_rows

PIECE_BYTES: Final = 512 << 10
"""The target size of a piece. Only a piece with a single large row exceeds it."""
KEY_BYTES_MAX: Final = 64 << 10
VALUE_BYTES_MAX: Final = 8 << 20
"""The largest value that the settings allow. A piece is one log entry, and must fit into a frame."""
UNSORTED_KEYS_MAX: Final = 1_000_000
"""The maximum number of keys in an unsorted archive, because their names are sorted in memory."""
_WANTED: Final = access.KINDS | {
    records.REGISTER,
    records.SESSION,
    records.KV,
    records.PREPARED_QUERY,
    records.TABLE_INDEX,
}
_INTERNAL: Final = frozenset({6, 9, 13, 14, 15, 29, 30, 31, 32, 33, 34})
"""Record types that Consul creates for its own operation (see ``state.NAMES``). They hold no user data."""
_DAY_NS: Final = 86_400 * 10**9
_BEHAVIORS: Final = {"": RELEASE, "release": RELEASE, "delete": DELETE}


class LoadedArchive(NamedTuple):
    """The content of a valid archive."""

    pieces: Callable[..., Iterator[bytes]]
    """``pieces(newest, name=b"", value=b"", before=())`` yields the pieces of sessions, lock-delays and keys,
    and reads the file while it does. ``name`` and ``value`` add one key, whose index is ``newest``. The
    rows in ``before`` come first. The marker of an earlier migration is omitted."""
    keys: int
    sessions: int
    all_sessions: Table[Session]
    highest_index: int
    """The highest index in the header or in any record."""
    skipped: Mapping[str, int]
    """The number of records of each type that kvnode does not have, by Consul's name for the type."""
    omissions: tuple[Omission, ...]
    """The user data that no restore of this archive can include; ``acls`` has its own list."""
    released: int
    """The number of keys whose lock is released because their session is not in the archive."""
    acls: access.ArchivedAcls
    catalog: ArchivedCatalog
    queries: Table[PreparedQuery]
    deadlines: Table[ArchivedDeadline]
    applies: tuple[Row, ...] = ()
    quotas: tuple[Quota, ...] = ()
    client_limits: tuple[ClientLimit, ...] = ()
    namespaces: str = ""
    """The effect of merging its namespaces and partitions, or empty if it has only the default ones."""
    protections: Protections | None = None
    marks: Marks = NO_MARKS


def load(state: IO[bytes], index: int = 0, scratch: ScratchRows | None = None) -> LoadedArchive:
    """Validate ``state.bin`` and prepare its restore.

    Args:
        state: ``state.bin`` at its beginning. It must stay open until the last piece has been read.
        index: The index in ``meta.json``.
        scratch: Takes the records other than keys. By default it is in the system's temporary directory.

    Raises:
        BadArchive: It is corrupt, contradicts itself or exceeds a limit.
    """
    try:
        return _load(state, index, scratch or ScratchRows())
    except LimitError as error:
        raise BadArchive(f"the archive cannot be restored: {error}") from error


def _load(state: IO[bytes], index: int, scratch: ScratchRows) -> LoadedArchive:
    first_pass = _FirstPass(scratch)
    reader = Reader(state, _WANTED)
    first_pass.header(reader.header)
    for record in reader.records():
        first_pass.record(record)
    positions = _sorted_positions(state) if first_pass.out_of_order else None
    acls, catalog = first_pass.acls.finish(), first_pass.catalog.finish()
    sessions, queries = first_pass.sessions, first_pass.queries.queries
    highest = max(_newest(sessions, acls.records, queries), index, first_pass.highest_index)
    for node in catalog:
        highest = max(highest, _newest([node.node], node.services, node.checks))
    ARCHIVE_INDEX.check(highest)
    return LoadedArchive(
        partial(_pieces, state, first_pass, positions),
        first_pass.keys,
        first_pass.session_count,
        sessions,
        highest,
        {_name(kind): count for kind, count in sorted(first_pass.skipped.items())},
        first_pass.omissions.all(),
        first_pass.count_orphaned_locks(),
        acls,
        catalog,
        queries,
        first_pass.deadlines,
        archived_applies(reader.header),
        archived_quotas(reader.header, KEY_BYTES_MAX),
        archived_client_limits(reader.header),
        first_pass.namespaces(),
        archived_protections(reader.header),
        archived_marks(reader.header),
    )


def _newest(*tables: Iterable[Any]) -> int:
    """Return the highest modify index of some records, and at least 1."""
    newest: int = max(map(attrgetter("modify_index"), itertools.chain(*tables)), default=1)
    return newest


def _name(kind: int) -> str:
    return records.NAMES.get(kind, f"type {kind}")


class _FirstPass:
    """Validates the records in the first pass, and collects everything except the keys."""

    def __init__(self, scratch: ScratchRows) -> None:
        self.sessions: Table[Session] = Table(scratch)
        self.session_count = 0
        self.delays: dict[bytes, int] = {}
        self.deadlines: Table[ArchivedDeadline] = Table(scratch)
        self.skipped: Counter[int] = Counter()
        self.omissions = Omissions()
        self.acls = access.AclReader(scratch)
        self.catalog = CatalogRecordReader(self.omissions, scratch)
        self.queries = QueryReader(self.omissions, scratch)
        self.highest_index = 0
        self.keys = 0
        self.out_of_order = False
        self._scopes = MergedScopes()
        self._last = b""
        self._holders: Counter[str] = Counter()

    def header(self, fields: Fields) -> None:
        self.highest_index = number(fields, b"LastIndex")
        for pair in list_field(records.extra(fields), b"LockDelays"):
            if not isinstance(pair, list) or len(pair) != 2:
                raise BadArchive("the lock-delays of the archive are not readable")
            key, delay_ns = pair
            if type(key) is not bytes or type(delay_ns) is not int or len(key) > KEY_BYTES_MAX:
                raise BadArchive("the lock-delays of the archive are not readable")
            if delay_ns > 0:
                self.delays[key] = min(delay_ns, LOCK_DELAY_MAX_NS)

    def record(self, record: ArchiveRecord) -> None:
        kind, fields, _, _ = record
        if fields is None:
            self._skip(kind)
            return
        for part in (fields, fields.get(b"Service"), fields.get(b"Check")):
            if isinstance(part, dict):
                self._scopes.add(records.scope(part))
        if kind == records.KV:
            self._key(fields)
        elif kind == records.TABLE_INDEX:
            self.acls.add_index(fields)
        elif kind == records.REGISTER:
            self.catalog.add(fields)
        elif kind == records.SESSION:
            self._add_session(fields)
        elif kind == records.PREPARED_QUERY:
            self.queries.add(fields, is_from_kvnode=self.catalog.is_from_kvnode)
        else:
            self.acls.add(kind, fields)

    def namespaces(self) -> str:
        """Return ``LoadedArchive.namespaces``."""
        if not (warning := self._scopes.warning()):
            return ""
        effects = (
            "their ACL rules apply to all data, and catalog entries with the same name are merged"
        )
        return f"{warning}: {effects}"

    def _skip(self, kind: int) -> None:
        if kind == records.TOMBSTONE:
            return  # the index of every read is at least that of the restore
        self.skipped[kind] += 1
        if kind not in _INTERNAL:
            self.omissions.add(_name(kind), "kvnode does not have this feature of Consul")

    def _add_session(self, fields: Fields) -> None:
        session = _session(fields)
        if session.session_id.encode() in self.sessions:
            raise BadArchive(f"the session {session.session_id} occurs twice")
        self.sessions[session.session_id.encode()] = session
        self.session_count += 1

    def _key(self, fields: Fields) -> None:
        key, _ = _row(fields, None)
        self.highest_index = max(self.highest_index, number(fields, b"ModifyIndex"))
        holder = text(fields, b"Session")
        if holder and holder.encode() not in self.sessions:
            self._holders[holder] += 1
        if self.keys and key <= self._last:
            if key == self._last:
                raise BadArchive(f"the key {key[1:60]!r} occurs twice")
            self.out_of_order = True
        if self.out_of_order and self.keys >= UNSORTED_KEYS_MAX:
            raise BadArchive(
                f"the keys are not in order, and there are more than {UNSORTED_KEYS_MAX}"
            )
        if records.EXTRA in fields and (
            deadline := archived_deadline(key[1:], records.extra(fields))
        ):
            self.deadlines[key] = deadline
        self._last = key
        self.keys += 1

    def count_orphaned_locks(self) -> int:
        """Count the keys that are locked by a session that is not in the archive."""
        return sum(n for holder, n in self._holders.items() if holder.encode() not in self.sessions)


def _session(fields: Fields) -> Session:
    session_id = text(fields, b"ID")
    behavior = _BEHAVIORS.get(text(fields, b"Behavior"))
    if behavior is None:
        raise BadArchive(f"the session {session_id[:60]!r} has an unknown behavior")
    ttl = text(fields, b"TTL")
    try:
        ttl_ns = min(max(parse_duration_ns(ttl), 0), _DAY_NS) if ttl else 0
    except ValueError as error:
        raise BadArchive(f"the session {session_id[:60]!r} has a bad TTL: {error}") from error
    # Consul before 1.7 has a single list of checks.
    checks = text_list(fields, b"NodeChecks") or text_list(fields, b"Checks")
    creator = records.extra(fields)
    create_index, modify_index = read_indexes(fields)
    session = Session(
        session_id,
        text(fields, b"Name"),
        text(fields, b"Node"),
        number(fields, b"LockDelay", -INT64_MAX, INT64_MAX),
        behavior,
        ttl,
        ttl_ns,
        checks,
        tuple(map(_service_check, list_field(fields, b"ServiceChecks"))),
        create_index,
        modify_index,
        text(creator, b"Via"),
        text(creator, b"Address"),
        text(creator, b"Accessor"),
    )
    names = (session.node, *checks, *(name for name, _ in session.service_checks))
    try:
        check_command(SessionCreate(*session[:9]))
    except BadRequest as error:
        raise BadArchive(f"the session {session_id[:60]!r} has an invalid field") from error
    if not all(map(is_name, names)):
        raise BadArchive(f"the session {session_id[:60]!r} has an invalid node name or check ID")
    return session


def _service_check(value: object) -> tuple[str, str]:
    if not isinstance(value, dict):
        raise BadArchive("a service check of a session is not a map")
    return text(value, b"ID"), text(value, b"Namespace")


def _row(fields: Fields, sessions: Container[bytes] | None) -> Row:
    """Encode the row of a key. If ``sessions`` is None, only validate the key and return an empty
    record.

    Raises:
        BadArchive: A field is invalid or exceeds a limit.
    """
    key, value = raw_bytes(fields, b"Key"), raw_bytes(fields, b"Value")
    if len(key) > KEY_BYTES_MAX:
        raise BadArchive(
            f"the key {key[:60]!r}… has {len(key)} bytes; the limit is {KEY_BYTES_MAX}"
        )
    if len(value) > VALUE_BYTES_MAX:
        raise BadArchive(
            f"the value of {key[:60]!r} has {len(value)} bytes; the limit is {VALUE_BYTES_MAX}"
        )
    flags, lock_index = number(fields, b"Flags"), number(fields, b"LockIndex")
    modify = max(1, number(fields, b"ModifyIndex"))
    create = min(max(1, number(fields, b"CreateIndex")), modify)
    holder = text(fields, b"Session")
    ttl_ns = number(records.extra(fields), b"TTL", 0, INT64_MAX) if records.EXTRA in fields else 0
    raw = KV + key
    if sessions is None:
        return raw, b""
    if holder and holder.encode() not in sessions:
        holder = ""
    ttl = (1, ttl_ns) if ttl_ns else None
    return raw, encode_key(
        raw, value, flags, create, modify, lock_index, holder.encode("ascii"), ttl
    )


# --- the second pass -------------------------------------------------------------------------


def _pieces(
    state: IO[bytes],
    check: _FirstPass,
    positions: list[tuple[bytes, int, int]] | None,
    newest: int,
    name: bytes = b"",
    value: bytes = b"",
    before: Iterable[Row] = (),
) -> Iterator[bytes]:
    rows: list[Row] = []
    size = 0
    keys: Iterable[Row] = _keys(state, check.sessions, positions)
    keys = itertools.filterfalse(is_marker, keys)
    if name:
        fields = {b"Key": name, b"Value": value, b"CreateIndex": newest, b"ModifyIndex": newest}
        others = filter(lambda row: row[0] != KV + name, keys)
        keys = heapq.merge(others, [_row(fields, {})])
    for row in itertools.chain(before, _sessions(check), _delays(check), keys):
        length = len(row[0]) + len(row[1])
        if rows and size + length > PIECE_BYTES:
            yield encode_rows(rows)
            rows, size = [], 0
        rows.append(row)
        size += length
    yield encode_rows(rows)


def _sessions(check: _FirstPass) -> Iterator[Row]:
    for session in check.sessions:
        raw = SESSIONS + session.session_id.encode("ascii")
        yield raw, encode_session(raw, session)


def _delays(check: _FirstPass) -> Iterator[Row]:
    for key, delay_ns in sorted(check.delays.items()):
        raw = DELAYS + key
        yield raw, encode_delay(raw, 1, delay_ns)


def _keys(
    state: IO[bytes], sessions: Container[bytes], positions: list[tuple[bytes, int, int]] | None
) -> Iterator[Row]:
    if positions is not None:
        for _, at, size in positions:
            state.seek(at)
            data = state.read(size)
            fields = msgpack.unpackb(data[1:], raw=True, strict_map_key=False)
            yield _row(fields, sessions)
        return
    state.seek(0)
    for _, found, _, _ in Reader(state, frozenset({records.KV})).records():
        if found is not None:
            yield _row(found, sessions)


def _sorted_positions(state: IO[bytes]) -> list[tuple[bytes, int, int]]:
    """Return the name, offset and size of every key's record, sorted by name."""
    state.seek(0)
    found = [
        (raw_bytes(record.fields, b"Key"), record.at, record.size)
        for record in Reader(state, frozenset({records.KV})).records()
        if record.fields is not None
    ]
    found.sort()
    for one, other in itertools.pairwise(found):
        if one[0] == other[0]:
            raise BadArchive(f"the key {one[0][:60]!r} occurs twice")
    return found
