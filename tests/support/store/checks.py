"""A consistency check of all tables, counters and hashes in a store."""

from contextlib import closing

from kvnode.errors import CorruptLog
from kvnode.server.core.store.commands.applied import canonical_row
from kvnode.server.core.store.commands.cluster import (
    AUTOPILOT_KEY,
    BACKUP_KEY,
    EVENTS_KEPT,
    LEVEL_KEY,
    UserEvent,
    decode_autopilot,
    decode_event,
    read_backup_time,
    read_level,
)
from kvnode.server.core.store.commands.cluster_node import read_front_nodes, read_probers
from kvnode.server.core.store.commands.idempotency import decode_count, decode_stored_result
from kvnode.server.core.store.commands.protections import PROTECTIONS_KEY, read_protections
from kvnode.server.core.store.commands.restore import (
    DONE_KEY,
    HEAD_KEY,
    PIECES,
    read_restore_record,
)
from kvnode.server.core.store.commands.use import USE_KEY, read_use
from kvnode.server.core.store.encoding.history import (
    change_bytes,
    change_key,
    decode_change,
    decode_change_key,
    decode_inline,
    decode_revision,
    decode_revision_key,
    decode_stamp_row,
    is_inline,
)
from kvnode.server.core.store.encoding.records import (
    ACL,
    ADMIN_LOG,
    APPLIED,
    BOUND,
    BY_NAME,
    BY_SERVICE,
    CHANGES,
    CHECKS,
    CLIENT_LIMITS,
    DELAY_ORDER,
    DELAYS,
    DIGEST_MASK,
    EVENTS,
    HELD,
    IDEMPOTENCY_COUNT,
    IDEMPOTENCY_KEYS,
    IDEMPOTENCY_ORDER,
    INDEXES,
    KEY_TTL,
    KV,
    MARK_BYTES,
    MARKED,
    META_KEY,
    NODES,
    PARAMETERS,
    QUOTAS,
    RESTORE,
    RETAINED,
    RETENTION,
    REVISIONS,
    SENSITIVE,
    SERVICES,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    STAMPS,
    TABLES,
    TOMBSTONE_ORDER,
    TOMBSTONES,
    TREE_TOMBSTONES,
    TTLS,
    Meta,
    decode_delay,
    decode_key,
    decode_order_key,
    decode_session,
    decode_tombstone,
    key_range,
    mark_of,
    ttl_of,
)
from kvnode.server.core.store.encoding.retention import (
    STATE_KEY,
    Retention,
    Worth,
    decode_retained,
    decode_retained_key,
    decode_summary,
)
from kvnode.server.core.store.encoding.ttls import decode_ttl
from kvnode.server.core.store.quotas import read_quotas
from kvnode.server.core.store.store import Store, read_meta
from tests.support.store.catalog_checks import CatalogAudit

_REGISTRY = frozenset({NODES, SERVICES, CHECKS, INDEXES, BY_NAME, BY_SERVICE, BOUND})


def check(store: Store) -> list[str]:
    """Scan the whole store and return a message for each inconsistency.

    This takes a few microseconds per row and changes nothing.
    """
    audit = _Audit(store.meta)
    try:
        if read_meta(store.engine) != store.meta:
            audit.problems.append("the stored meta record is not the one in memory")
        with closing(store.engine.scan(b"", None)) as rows:
            for raw, record in rows:
                audit.row(raw, record)
        for quota in read_quotas(store.engine):
            pairs = [decode_key(*row) for row in store.engine.scan(*key_range(KV, quota.prefix))]
            if (quota.keys, quota.size) != (len(pairs), sum(len(p.key + p.value) for p in pairs)):
                audit.problems.append(f"{quota} does not match its keys")
    except CorruptLog as error:
        audit.problems.append(str(error))
    audit.totals()
    known = store.digest_at(store.applied_index)
    if known is not None and known != store.digest:
        audit.problems.append(
            f"digest_at returns {known} for the applied index, not {store.digest}"
        )
    return audit.problems


class _Audit:
    """Collects rows during a full scan and checks them against each other."""

    def __init__(self, meta: Meta) -> None:
        self.meta = meta
        self.problems: list[str] = []
        self._last = b""
        self._digest = 0
        self._rows = dict.fromkeys(sorted(TABLES), 0)
        self._tombstones: dict[bytes, int] = {}
        self._order: dict[bytes, int] = {}
        self._sessions: set[str] = set()
        self._held: set[tuple[str, bytes]] = set()
        self._locked: set[tuple[str, bytes]] = set()
        self._delays: dict[bytes, int] = {}
        self._delay_order: dict[bytes, int] = {}
        self._restore: dict[bytes, bytes] = {}
        self._changes: set[tuple[bytes, int, int]] = set()
        self._revisions: set[tuple[bytes, int, int]] = set()
        self._changed_at: set[int] = set()
        self._change_bytes = 0
        self._retained: list[tuple[int, int, int]] = []
        self._timed: dict[bytes, bytes] = {}
        self._ttls: dict[bytes, bytes] = {}
        self._once: dict[bytes, int] = {}
        self._once_order: dict[bytes, int] = {}
        self._once_count = (0, 0)
        self._catalog = CatalogAudit(meta)

    def row(self, raw: bytes, record: bytes) -> None:
        if raw <= self._last:
            self.problems.append(f"row {raw!r} is out of order")
        self._last = raw
        if raw == META_KEY:
            return
        table = raw[:1]
        if table not in self._rows:
            self.problems.append(f"row {raw!r} belongs to an unknown table")
            return
        self._rows[table] += 1
        if table in MARKED:
            mark = record[:MARK_BYTES]
            if mark_of(raw, record[MARK_BYTES:]) != mark:
                self.problems.append(f"row {raw!r} does not match its mark")
            self._digest += int.from_bytes(mark, "big")
        if table == KV:
            self._key(raw, record)
        elif table in (TOMBSTONES, TREE_TOMBSTONES):
            self._tombstone(raw, decode_tombstone(raw, record))
        elif table == SESSIONS:
            self._session(raw, record)
        elif table == HELD:
            at = 1 + SESSION_ID_CHARACTERS
            self._held.add((raw[1:at].decode("ascii", "replace"), raw[at:]))
        elif table == DELAYS:
            self._delay(raw, record)
        elif table == PARAMETERS:
            if raw == LEVEL_KEY:
                read_level({raw: record}.get)
            elif raw == BACKUP_KEY:
                read_backup_time({raw: record}.get)
            elif raw == PROTECTIONS_KEY:
                read_protections({raw: record}.get)
            elif raw == USE_KEY:
                read_use({raw: record}.get)
            elif raw == AUTOPILOT_KEY:
                decode_autopilot(record)
            elif not (read_front_nodes({raw: record}.get) or read_probers({raw: record}.get)):
                self.problems.append(f"the parameter {raw!r} is unknown or empty")
        elif table == EVENTS:
            self._event(decode_event(raw, record))
        elif table == CHANGES:
            self._change(raw, record)
        elif table == REVISIONS:
            self._revision(raw, record)
        elif table == STAMPS:
            decode_stamp_row(raw, record)
            if int.from_bytes(raw[1:], "big") not in self._changed_at:
                self.problems.append(f"the stamp {raw!r} has no change")
        elif table == RETAINED:
            (worth, index, key), (size, _) = decode_retained_key(raw), decode_retained(raw, record)
            self._changes.add((key, index, size))
            self._retained.append((worth, index, change_bytes(change_key(index, key), size)))
        elif table == RETENTION:
            summary = decode_summary(raw, record)
            if raw == STATE_KEY:
                self._retention(Retention(*summary))
        elif table == TTLS:
            self._ttls[raw[1:]] = KEY_TTL.pack(*decode_ttl(raw, record)[:2])
        elif table == IDEMPOTENCY_KEYS:
            self._once[raw] = decode_stored_result(raw, record).index
        elif table == IDEMPOTENCY_COUNT:
            self._once_count = decode_count(record)
        elif table == IDEMPOTENCY_ORDER:
            index, ordered = decode_order_key(raw)
            self._once_order[ordered] = index
        elif table in _REGISTRY:
            self._catalog.row(raw, record)
        elif table == APPLIED:
            if canonical_row(raw, record) != (raw, record):
                self.problems.append(f"{raw!r} is not canonically encoded")
        elif table == RESTORE:
            self._restore[raw] = record
        # ACL rows are opaque, ``check`` counts quotas, and limits refer to no other row.
        elif table not in (ACL, QUOTAS, CLIENT_LIMITS, SENSITIVE, ADMIN_LOG):
            index, ordered = decode_order_key(raw)
            (self._order if table == TOMBSTONE_ORDER else self._delay_order)[ordered] = index

    def _key(self, raw: bytes, record: bytes) -> None:
        pair = decode_key(raw, record)
        if not 0 < pair.create_index <= pair.modify_index <= self.meta.kv_index:
            self.problems.append(
                f"key {pair.key!r} was created at {pair.create_index}, changed at "
                f"{pair.modify_index}, and the table at {self.meta.kv_index}"
            )

        ttl = ttl_of(record)
        if ttl is not None:
            self._timed[pair.key] = KEY_TTL.pack(*ttl)
            if not pair.create_index <= ttl[0] <= self.meta.data_index or not ttl[1]:
                self.problems.append(f"key {pair.key!r} expires {ttl[1]} ns after {ttl[0]}")
        if pair.session:
            self._locked.add((pair.session, pair.key))

    def _session(self, raw: bytes, record: bytes) -> None:
        session = decode_session(raw, record)
        self._sessions.add(session.session_id)
        self._catalog.session(session)
        if not 0 < session.create_index <= session.modify_index <= self.meta.session_index:
            self.problems.append(
                f"session {session.session_id} was created at {session.create_index}, the last one "
                f"at {self.meta.session_index}"
            )

    def _event(self, event: UserEvent) -> None:
        if not 0 < event.fired_at <= self.meta.data_index:
            self.problems.append(
                f"event {event.event_id} is from {event.fired_at}: not applied yet"
            )

    def _delay(self, raw: bytes, record: bytes) -> None:
        index, _ = decode_delay(raw, record)
        self._delays[raw] = index
        if not 0 < index <= self.meta.session_index:
            self.problems.append(f"the lock-delay {raw!r} began at {index}, where no session ended")

    def _change(self, raw: bytes, row: bytes) -> None:
        index, key = decode_change_key(raw)
        size = decode_change(raw, row)
        self._changed_at.add(index)
        if is_inline(row):
            self._old_record(key, index, decode_inline(raw, row).record)
        else:
            self._changes.add((key, index, size))
        self._change_bytes += change_bytes(raw, size)
        if not self.meta.history_base < index <= self.meta.kv_index:
            self.problems.append(f"the change of {key!r} at {index} is outside of the window")

    def _revision(self, raw: bytes, row: bytes) -> None:
        key, index = decode_revision_key(raw)
        self._revisions.add((key, index, len(row)))
        self._old_record(key, index, decode_revision(raw, row).record)

    def _retention(self, state: Retention) -> None:
        for worth in Worth:
            own = [(index, size) for kind, index, size in self._retained if kind == worth]
            if (len(own), sum(size for _, size in own)) != (state.rows[worth], state.sizes[worth]):
                self.problems.append(f"{state} does not count the retained changes of {worth!r}")
            if own and own[0][0] < state.oldest[worth]:
                self.problems.append(f"{state} overlooks the retained change at {own[0][0]}")

    def _old_record(self, key: bytes, index: int, old: bytes) -> None:
        if old and mark_of(KV + key, old[MARK_BYTES:]) != old[:MARK_BYTES]:
            self.problems.append(f"the old record of {key!r} at {index} does not match its mark")
        if old and decode_key(KV + key, old).modify_index >= index:
            self.problems.append(f"the old record of {key!r} at {index} is not older")

    def _tombstone(self, raw: bytes, index: int) -> None:
        self._tombstones[raw] = index
        if not 0 < index <= self.meta.tombstones_index:
            self.problems.append(
                f"tombstone {raw!r} is from {index}, the last one from {self.meta.tombstones_index}"
            )

    def totals(self) -> None:
        meta = self.meta
        if not meta.tombstones_index <= meta.kv_index <= meta.data_index >= meta.session_index:
            self.problems.append(f"indexes contradict each other: {meta}")
        for name, expected, found in (
            ("keys", meta.count, self._rows[KV]),
            ("tombstones of trees", meta.tree_tombstones, self._rows[TREE_TOMBSTONES]),
            ("ordered tombstones", len(self._tombstones), self._rows[TOMBSTONE_ORDER]),
            ("sessions", meta.sessions, self._rows[SESSIONS]),
            ("ordered lock-delays", len(self._delays), self._rows[DELAY_ORDER]),
            ("events", min(self._rows[EVENTS], EVENTS_KEPT), self._rows[EVENTS]),
            ("changes", meta.history_rows, self._rows[CHANGES]),
        ):
            if expected != found:
                self.problems.append(f"found {found} {name}, expected {expected}")
        head = read_restore_record(self._restore.get, HEAD_KEY)
        done = read_restore_record(self._restore.get, DONE_KEY)
        pieces = sum(raw.startswith(PIECES) for raw in self._restore)
        if pieces != (head.number if head is not None else 0):
            self.problems.append(f"{pieces} staged pieces do not match the restore's record {head}")
        if done is not None and not 0 < done.number <= meta.kv_index:
            self.problems.append(f"the last restore was at {done.number}, after the last change")
        if self._order != self._tombstones:
            self.problems.append("the tombstone order table does not agree with the tombstones")
        if self._delay_order != self._delays:
            self.problems.append("the lock-delay order table does not agree with the lock-delays")
        if self._changes != self._revisions:
            self.problems.append("the changes by key do not agree with the changes")
        if self._change_bytes != meta.history_bytes:
            self.problems.append(
                f"the history takes {self._change_bytes} bytes, not {meta.history_bytes}"
            )
        if self._ttls != self._timed:
            self.problems.append("the list of keys that expire does not agree with the keys")
        if self._once_order != self._once:
            self.problems.append("the idempotency order table does not agree with the keys")
        count, floor = self._once_count
        if count != len(self._once) or min(self._once.values(), default=floor) < floor:
            self.problems.append(
                f"{len(self._once)} idempotency keys where {count} should be, none below {floor}"
            )
        if self._held != self._locked:
            self.problems.append("the table of lock holders does not agree with the keys")
        for session_id, key in sorted(self._locked):
            if session_id not in self._sessions:
                self.problems.append(f"key {key!r} is held by {session_id}, which does not exist")
        self.problems += self._catalog.problems()
        if self._digest & DIGEST_MASK != meta.digest:
            self.problems.append(
                f"the rows add up to {self._digest & DIGEST_MASK:032x}, not {meta.digest:032x}"
            )
