"""A read-only view of the store that contains only the rows that one token may read.

Every read, list, history and feed gets its rows from an engine. The engine in this module filters them
by the ACLs, so no read can omit the check, and indexes are computed from visible rows. A table that is
not listed here appears empty.

A filtered view cannot distinguish a hidden row from a missing one. Use it only to select the data to
return. Code that computes a status or skips a write must authorize the request and then read
``unfiltered_catalog``.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from typing import Any, Final, cast

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import PermissionDenied
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.errors import denial_of
from kvnode.server.core.acl.permissions import (
    Permission,
    authorize_operations,
    visible,
    with_hidden_ranges,
)
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store import admin_log
from kvnode.server.core.store.catalog_reads import CatalogReader, EachRow
from kvnode.server.core.store.commands.cluster import UserEvent, decode_event
from kvnode.server.core.store.commands.history import Changes, Position, changes
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.encoding import records
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    NODE_INDEX,
    SERVICE_INDEX,
    Check,
    decode_check,
    decode_node,
    decode_service,
)
from kvnode.server.core.store.encoding.history import (
    decode_change_key,
    decode_revision_key,
    revisions_of_length,
)
from kvnode.server.core.store.encoding.records import (
    SESSION_ID_CHARACTERS,
    KVPair,
    Meta,
    decode_session,
    key_range,
)
from kvnode.server.core.store.encoding.retention import decode_retained_key
from kvnode.server.core.store.engine import (
    EngineSnapshot,
    ReadableEngine,
    Row,
    Rows,
    RowSource,
    Track,
    untracked,
)
from kvnode.server.core.store.past import Revisions
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import TxnOutcome
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.view import View

RowFilter = Callable[[Authorizer, bytes, bytes], bool]
"""Decides from a row's raw key and record whether the row is visible."""

_SERVICE: Final = b"service."
_SHARED_INDEXES: Final = frozenset(
    name.encode() for name in (CHECK_INDEX, NODE_INDEX, SERVICE_INDEX)
)


def _key(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    return authorizer.allows("key", Access.READ, raw[1:])


def _deleted_tree(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    """The tombstone of an enclosing tree keeps the index of a visible list from decreasing."""
    return authorizer.reads_any_below(raw[1:])


def _mark(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    """A mark is visible if it covers a readable key."""
    rules = authorizer.unaudited()
    return _key(rules, raw, b"") or rules.reads_any_below(raw[1:].removesuffix(b"/") + b"/")


def _held_key(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    key = raw[1 + SESSION_ID_CHARACTERS :]
    return authorizer.allows("key", Access.LIST if authorizer.requires_list else Access.READ, key)


def _change(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    return authorizer.allows("key", Access.READ, decode_change_key(raw)[1])


def _revision(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    return authorizer.allows("key", Access.READ, decode_revision_key(raw)[0])


def _retained(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    return authorizer.allows("key", Access.READ, decode_retained_key(raw)[2])


def _session(authorizer: Authorizer, raw: bytes, record: bytes) -> bool:
    return authorizer.allows("session", Access.READ, decode_session(raw, record).node.encode())


def _by_name(resource: str, decode: Callable[[bytes, bytes], Any]) -> RowFilter:
    """Return the filter for rows whose ``name`` the rules of a resource apply to."""
    return lambda rules, *row: rules.allows(resource, Access.READ, decode(*row).name.encode())


def _check(authorizer: Authorizer, raw: bytes, record: bytes) -> bool:
    check = decode_check(raw, record)
    return _reads_check(authorizer, check.node, check.service_name)


def _reads_check(authorizer: Authorizer, node: str, service: str) -> bool:
    return authorizer.allows("node", Access.READ, node.encode()) and (
        not service or authorizer.allows("service", Access.READ, service.encode())
    )


def _index(authorizer: Authorizer, raw: bytes, _: bytes) -> bool:
    name = raw[1:]
    if name.startswith(_SERVICE):
        return authorizer.allows("service", Access.READ, name[len(_SERVICE) :])
    return name in _SHARED_INDEXES


def _operator(authorizer: Authorizer, _raw: bytes, _record: bytes) -> bool:
    return authorizer.allows("operator", Access.READ)


def _admin_change(authorizer: Authorizer, raw: bytes, record: bytes) -> bool:
    """A change is as visible as its object. The bounds of a ring only count the changes."""
    kind = admin_log.kind_of(raw)
    if kind != admin_log.MAINTENANCE_KIND:
        return authorizer.allows("acl" if kind in admin_log.ACL_KINDS else "operator", Access.READ)
    if not admin_log.is_change(raw):
        return True
    change = admin_log.decode_change(raw, record).change
    fields = json.loads(change.new or change.old)
    return _reads_check(authorizer, fields["Node"], fields.get("Service", ""))


def _always(_authorizer: Authorizer, _raw: bytes, _record: bytes) -> bool:
    return True


def _never(_authorizer: Authorizer, _raw: bytes, _record: bytes) -> bool:
    return False


_BY_KEY: Final = frozenset(
    {records.KV, records.TOMBSTONES, records.TREE_TOMBSTONES, records.DELAYS, records.TTLS}
)
"""The tables whose raw keys consist of the table byte and a KV key."""
_FILTERS: Final[dict[int, RowFilter]] = {
    table[0]: test
    for table, test in {
        **dict.fromkeys(_BY_KEY, _key),
        records.TREE_TOMBSTONES: _deleted_tree,
        records.HELD: _held_key,
        records.CHANGES: _change,
        records.REVISIONS: _revision,
        records.RETAINED: _retained,
        records.SESSIONS: _session,
        records.EVENTS: _by_name("event", decode_event),
        records.NODES: _by_name("node", decode_node),
        records.SERVICES: _by_name("service", decode_service),
        records.CHECKS: _check,
        records.INDEXES: _index,
        records.QUOTAS: _operator,  # their usage includes hidden keys
        records.CLIENT_LIMITS: _operator,
        records.SENSITIVE: _mark,
        records.ADMIN_LOG: _admin_change,
        # These rows only refer to rows of the tables above, or contain no user data.
        records.BY_NAME: _always,
        records.BY_SERVICE: _always,
        records.PARAMETERS: _always,
        records.STAMPS: _always,  # read only for a visible change
        records.RETENTION: _always,  # its gaps are shown only to a token that may read them
    }.items()
}


def _visible(
    authorizer: Authorizer,
    scan: Callable[..., Rows],
    start: bytes,
    stop: bytes | None,
    *,
    reverse: bool,
) -> Rows:
    """Yield the visible rows of a scan.

    Hidden key ranges are skipped with a seek. They can hold millions of rows, and the event loop is
    blocked until the next row is yielded.
    """
    table = start[:1]
    if table not in _BY_KEY or stop is None or stop > key_range(table, b"")[1]:
        with closing(scan(start, stop, reverse=reverse)) as rows:
            for raw, record in rows:
                if _FILTERS.get(raw[0], _never)(authorizer, raw, record):
                    yield raw, record
        return
    ranges = authorizer.readable_keys()
    for begin, end in reversed(ranges) if reverse else ranges:
        first = max(start, table + begin)
        last = stop if end is None else min(stop, table + end)
        if first < last:
            with closing(scan(first, last, reverse=reverse)) as rows:
                if authorizer.audits_defaults:
                    yield from filter(lambda row: _key(authorizer, *row), rows)
                else:
                    yield from rows


def _if_visible(authorizer: Authorizer, raw: bytes, record: bytes | None) -> bytes | None:
    """Return the record if it is visible, and None otherwise."""
    is_visible = record is not None and _FILTERS.get(raw[0], _never)(authorizer, raw, record)
    return record if is_visible else None


class _Snapshot:
    """An engine snapshot that contains only the visible rows."""

    def __init__(self, whole: EngineSnapshot, authorizer: Authorizer) -> None:
        self.whole = whole
        self.authorizer = authorizer

    def get(self, raw: bytes) -> bytes | None:
        return _if_visible(self.authorizer, raw, self.whole.get(raw))

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        return _visible(self.authorizer, self.whole.scan, start, stop, reverse=reverse)

    def release_files(self) -> None:
        self.whole.release_files()

    def close(self) -> None:
        self.whole.close()


class _FilteredCatalog(CatalogReader):
    """The visible part of the catalog."""

    __slots__ = ("_whole",)

    def __init__(self, source: RowSource, each_row: EachRow | None, whole: CatalogReader) -> None:
        super().__init__(source, each_row)
        self._whole = whole

    def checks_of(self, node: str, service_id: str) -> list[Check]:
        """Return all checks that determine the health of a visible service, as Consul does.

        Without a hidden check, a critical instance would appear to be passing.
        """
        return self._whole.checks_of(node, service_id)


def _has_keys_below(view: View, folder: bytes) -> bool:
    """Whether a folder has a key, now or in the history, whose rows are ordered by the key's length."""

    def first(start: bytes, stop: bytes) -> bytes:
        return next((row[0] for row in view.each_row(start, stop) if row), b"")

    if first(*key_range(records.KV, folder)):
        return True
    length, end = len(folder), key_range(records.REVISIONS, b"")[1]
    while raw := first(revisions_of_length(length) + folder, end):
        key = decode_revision_key(raw)[0]
        if key.startswith(folder):
            return True
        length = max(length + 1, len(key))
    return False


class _FilteredView(View):
    """A point-in-time view that contains only the visible rows."""

    __slots__ = ()

    def each_row(self, start: bytes, stop: bytes) -> Iterator[Row | None]:
        """Yield the rows of a range, or None for each hidden row, so that the caller can still pause."""
        rows = self._hiding(self.unfiltered().each_row(start, stop))
        if start.startswith(records.SENSITIVE):
            return self._hiding_denied_names(rows)
        return rows

    def _hiding_denied_names(self, marks: Iterator[Row | None]) -> Iterator[Row | None]:
        for row in marks:
            yield None if row is None or self._is_denied_name(row[0][1:]) else row

    def _is_denied_name(self, mark: bytes) -> bool:
        """Whether a rule denies exactly a marked key, and the mark covers no other current or past key."""
        may_read = partial(self.authorizer.unaudited().allows, "key", Access.READ)
        if may_read(mark) or not may_read(mark + b"\0"):
            return False
        return not _has_keys_below(self.unfiltered(), mark.removesuffix(b"/") + b"/")

    def each_candidate(
        self, start: bytes, stop: bytes, is_candidate: Callable[[bytes], bool]
    ) -> Iterator[Row | None]:
        """Test the rows before the ACLs are applied, because that decodes them."""
        return self._hiding(self.unfiltered().each_candidate(start, stop, is_candidate))

    def _hiding(self, rows: Iterator[Row | None]) -> Iterator[Row | None]:
        authorizer = self.authorizer
        for row in rows:
            yield row if row is not None and _if_visible(authorizer, *row) is not None else None

    @property
    def authorizer(self) -> Authorizer:
        return cast("_Snapshot", self._snapshot).authorizer

    def unfiltered(self) -> View:
        """Return the same view without the filter. It is closed together with this view."""
        return View(cast("_Snapshot", self._snapshot).whole, self.meta, 0, self.cache)

    def catalog(self) -> CatalogReader:
        """Return the visible nodes, services and checks."""
        return _FilteredCatalog(self._snapshot, self.each_row, self.unfiltered().catalog())

    def evaluating(self, command: Txn) -> Steps[TxnOutcome]:
        """Evaluate a transaction that ``authorize_transaction`` has authorized."""
        command = with_hidden_ranges(self.authorizer, command)
        return visible(self.authorizer, (yield from self.unfiltered().evaluating(command)))


class _FilteredEngine:
    """A read-only, filtered view of the store's current engine, which a restore can replace."""

    def __init__(self, store: Store, authorizer: Authorizer) -> None:
        self._store = store
        self._authorizer = authorizer

    def get(self, raw: bytes) -> bytes | None:
        return _if_visible(self._authorizer, raw, self._store.engine.get(raw))

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        return _visible(self._authorizer, self._store.engine.scan, start, stop, reverse=reverse)

    def snapshot(self) -> EngineSnapshot:
        return _Snapshot(self._store.engine.snapshot(), self._authorizer)


class AclFilteredStore(ReadableStore):
    """The store as one token may read it."""

    __slots__ = ("_authorizer", "_metas", "_whole", "engine")

    engine: ReadableEngine

    def __init__(self, whole: Store, authorizer: Authorizer, viewer: str) -> None:
        """Filter ``whole`` with ``authorizer``. See ``ReadableStore`` for ``viewer``."""
        super().__init__(viewer, whole.cache)
        self._whole = whole
        self._authorizer = authorizer
        self.engine = _FilteredEngine(whole, authorizer)
        self._metas: tuple[Meta, Meta] | None = None
        """The most recent meta record of ``whole``, and its filtered copy."""

    @property
    def meta(self) -> Meta:
        """The store's current meta record, without the key count, which would reveal hidden keys."""
        meta, known = self._whole.meta, self._metas
        if known is None or known[0] is not meta:
            known = self._metas = (meta, meta._replace(count=_UNKNOWN_COUNT))
        return known[1]

    @property
    def restored_index(self) -> int:
        """The index of the last restore, or 0."""
        return self._whole.restored_index

    def _require_read(self, key: bytes) -> None:
        if not self._authorizer.allows("key", Access.READ, key):
            raise denial_of(Permission("key", Access.READ, key))

    def get(self, key: bytes) -> KVPair | None:
        """Return a key, or None.

        Raises:
            PermissionDenied: The token may not read the key, regardless of whether it exists.
        """
        self._require_read(key)
        return self._whole.get(key)

    def key_index(self, pair: KVPair) -> int:
        """Return the index that a read of this key reports."""
        return self._whole.key_index(pair)

    def events(self) -> tuple[UserEvent, ...]:
        """Return the visible user events, oldest first."""
        may_read = partial(self._authorizer.allows, "event", Access.READ)
        return tuple([event for event in self._whole.events() if may_read(event.name.encode())])

    def catalog(self) -> CatalogReader:
        """Return the visible nodes, services and checks."""
        return _FilteredCatalog(self.engine, None, self._whole.catalog())

    def evaluate(self, command: Txn) -> TxnOutcome:
        """Evaluate a transaction that ``authorize_transaction`` has authorized."""
        command = with_hidden_ranges(self._authorizer, command)
        return visible(self._authorizer, self._whole.evaluate(command))

    def view(self, track: Track = untracked) -> View:
        """Open a filtered point-in-time view. The caller must close it."""
        self._whole.require_data()
        snapshot = _Snapshot(track(self._whole.engine.snapshot()), self._authorizer)
        return _FilteredView(snapshot, self.meta, self.restored_index, self.cache, self.viewer)

    def history(self, key: bytes, *, limit: int, bytes_max: int) -> Revisions:
        """Return a key's newest revisions. Raises ``PermissionDenied`` like ``get``."""
        self._require_read(key)
        return super().history(key, limit=limit, bytes_max=bytes_max)

    def changes(
        self,
        since: Position,
        prefix: bytes = b"",
        *,
        rows_max: int = 1000,
        bytes_max: int = 512 * 1024,
    ) -> Changes:
        """Return the visible changes under a prefix after ``since``, in order.

        Hidden changes count toward ``rows_max``, so that they cannot block the event loop. The
        ``position`` and ``whole`` fields of an incomplete page can therefore reveal a hidden key and
        must not be sent to the client.
        """
        is_visible = partial(self._authorizer.allows, "key", Access.READ)
        whole = self._whole
        return changes(whole.engine, whole.meta, since, prefix, rows_max, bytes_max, is_visible)

    def as_of(self, key: bytes, index: int) -> KVPair | None:
        """Return a key as it was at an index. Raises ``PermissionDenied`` like ``get``."""
        self._require_read(key)
        return super().as_of(key, index)


def authorizer_of(source: ReadableStore | View) -> Authorizer | None:
    """Return the rules of the token behind a store or view, or None without ACLs."""
    if isinstance(source, AclFilteredStore):
        return source._authorizer
    return source.authorizer if isinstance(source, _FilteredView) else None


def unaudited_authorizer(view: View) -> Authorizer | None:
    """Return the rules of the token behind a view (see ``Authorizer.unaudited``), or None without ACLs."""
    authorizer = authorizer_of(view)
    return None if authorizer is None else authorizer.unaudited()


def has_permission(source: ReadableStore | View, need: Permission) -> bool:
    """Whether the token behind a store or view has a permission. Always true without ACLs."""
    authorizer = authorizer_of(source)
    return authorizer is None or authorizer.grants(need)


def reads_all_below(source: ReadableStore | View, prefix: bytes) -> bool:
    """Whether the token behind a store or view may read every key under a prefix."""
    authorizer = authorizer_of(source)
    return authorizer is None or authorizer.allows_below(prefix, Access.READ)


def reads_any_below(source: ReadableStore | View, prefix: bytes) -> bool:
    """Whether the token behind a store or view may read some key under a prefix, by its rules alone."""
    authorizer = authorizer_of(source)
    if authorizer is None:
        return True
    authorizer.audit_list("key", prefix)
    return authorizer.reads_any_below(prefix)


def unreadable_prefix(prefix: bytes) -> PermissionDenied:
    """Return the error for a token that may read no key under a prefix."""
    return denial_of(Permission("key", Access.READ, prefix, below=True))


def unfiltered_catalog(source: ReadableStore | View) -> CatalogReader:
    """Return the whole catalog behind a store or view. The caller must authorize what it reveals."""
    return (unfiltered(source) if isinstance(source, View) else unfiltered_store(source)).catalog()


def unfiltered_store(store: ReadableStore) -> ReadableStore:
    """Return the store behind a filtered one. The caller must authorize what it reveals."""
    return store._whole if isinstance(store, AclFilteredStore) else store


def unfiltered(view: View) -> View:
    """Return the view behind a filtered one. The caller must authorize what it reveals."""
    return view.unfiltered() if isinstance(view, _FilteredView) else view


def hidden_kinds(store: ReadableStore) -> set[str]:
    """Return the kinds of administrative changes that the token behind a store may not read completely."""
    if not isinstance(store, AclFilteredStore):
        return set()
    needs = {
        admin_log.ACL_KINDS: [Permission("acl", Access.READ)],
        admin_log.OPERATOR_KINDS: [Permission("operator", Access.READ)],
        (admin_log.MAINTENANCE_KIND,): [
            Permission(resource, Access.READ, below=True) for resource in ("node", "service")
        ],
    }
    hidden: set[str] = set()
    for kinds, permissions in needs.items():
        try:
            require_permissions(store, permissions)
        except PermissionDenied:
            hidden.update(kinds)
    return hidden


def require_permissions(store: ReadableStore, needs: Iterable[Permission]) -> None:
    """Require permissions of the token behind a store. An unfiltered store has all permissions.

    Raises:
        PermissionDenied: The token lacks one of the permissions.
    """
    if isinstance(store, AclFilteredStore):
        for permission in needs:
            store._authorizer.require(permission)


def authorize_transaction(store: ReadableStore, command: Txn) -> None:
    """Authorize a read-only transaction for the token behind a store.

    Raises:
        OperationsDenied: Some operations are not allowed.
    """
    if isinstance(store, AclFilteredStore):
        authorize_operations(store._authorizer, command, store._whole)


_UNKNOWN_COUNT: Final = -1
"""The value of ``Meta.count`` in a filtered store, which must not count hidden keys."""
