"""Replaces the state with the content of an archive, at one index (decision 0009).

The content goes through the log in *pieces*, which are *staged* in a table that no read uses. One final
entry switches to it. On every node, nothing has changed before that entry and everything has after it,
regardless of crashes and leader changes.

The final entry may write a million rows, so it is not applied like other entries. A worker thread
builds a new engine from the staged rows (``Rebuild``), mostly while pieces are still arriving. The
replica then makes that engine current in one durable step and passes it to ``Store.replace``. A crash
before that step leaves the old engine, and the entry is applied again.

A key is *settled* if the restore stores it unchanged: it has no lock, no TTL and no index that must be
lowered. A node that is short of disk space *defers* the settled keys. They stay in the pieces until
after the switch, and ``move_keys`` moves them before the store uses the new engine.

Pieces hold rows of the tables in ``ORDER``, each table in byte order. Derived tables are computed here.
Quotas are replaced together with the keys, and their usage is counted again.
Cluster parameters, events and idempotency keys are never replaced, and the history of keys starts
again.

There are two kinds of restore:

- A *complete* restore (feature level 2) starts with a ``header_row``. It also replaces the catalog, the
  prepared queries and optionally the ACLs (``restore_catalog``). Records keep their indexes, and the data
  index continues above the index in the header.
- Without a header, only sessions, lock-delays and keys are replaced. The data index continues as before, and
  a higher index of the archive is lowered to the index of the restore.

The index of a read is never below that of the last restore (``Store.restored_index``), so all watchers
wake.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.feature_levels import since
from kvnode.features import Feature
from kvnode.store.batch import Batch
from kvnode.store.changes import StagingChange
from kvnode.store.commands.acl import RULES_CHANGED, read_acl_index
from kvnode.store.commands.base import ANY_SESSION, INTERNAL, applies
from kvnode.store.commands.cluster import read_level
from kvnode.store.commands.restore_catalog import AclMode, CatalogMerge
from kvnode.store.encoding.catalog import CRITICAL, bound_keys, checks_of, decode_check, fold
from kvnode.store.encoding.records import (
    ACL,
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    DELAY_ORDER,
    DELAYS,
    DELETE,
    DIGEST_MASK,
    EVENTS,
    HELD,
    IDEMPOTENCY_COUNT,
    IDEMPOTENCY_KEYS,
    IDEMPOTENCY_ORDER,
    INDEXES,
    KEY_HEAD,
    KEY_TTL,
    KEY_VERSION,
    KV,
    MARK_BYTES,
    MARKED,
    META_KEY,
    NODES,
    PARAMETERS,
    QUOTAS,
    RESTORE,
    SERVICES,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    TTLS,
    Meta,
    NumbersRecord,
    Session,
    decode_delay,
    decode_key,
    decode_meta,
    decode_session,
    encode_delay,
    encode_key,
    encode_session,
    key_range,
    mark_of,
    order_key,
    ttl_of,
)
from kvnode.store.encoding.retention import STATE_KEY, first_state
from kvnode.store.encoding.validation import SessionId, one_of
from kvnode.store.engine import Engine, EngineSnapshot, Row
from kvnode.store.quotas import (
    Quota,
    QuotaPrefixes,
    Usage,
    decode_quota,
)
from kvnode.store.results import RefusalReason, Refused, Result
from kvnode.store.snapshot import BatchedWriter, check_empty, read_chunk

DONE_KEY: Final = RESTORE + b"\0"
"""The raw key of the ``RestoreRecord`` with the ID and the index of the last restore."""
HEAD_KEY: Final = RESTORE + b"\1"
"""The raw key of the ``RestoreRecord`` with the ID and the piece count of the restore that is being
staged.
"""
PIECES: Final = RESTORE + b"\2"
"""The prefix of the staged pieces. The piece number follows as 8 big-endian bytes."""
PIECES_END: Final = RESTORE + b"\3"
"""The first raw key after the pieces."""
_NUMBER: Final = Struct(">Q")
_RESTORE_RECORD: Final = Struct("<B36sQ")
"""The layout of a ``RestoreRecord``: version, restore ID and number."""
_VERSION: Final = 1
HEADER_KEY: Final = RESTORE + b"\3"
"""Raw key of the first staged row of a complete restore. The row exists only inside the first piece."""
_HEADER_VERSION: Final = 1
_HEADER: Final = NumbersRecord("Q", _HEADER_VERSION, "the header of a restore")
MOVE_KEY: Final = RESTORE + b"\4"
"""Marks a new engine that still lacks deferred keys. It counts the moved pieces and all pieces."""
_MOVE_VERSION: Final = 1
_MOVE: Final = NumbersRecord("QQ", _MOVE_VERSION, "the progress of a restore")
_MERGED: Final = (ACL, NODES, SERVICES, CHECKS)
"""The tables that only a complete restore may stage."""
ORDER: Final = (RESTORE, QUOTAS, *_MERGED, SESSIONS, DELAYS, KV)
"""The tables that pieces may hold, in the required order."""
KEPT: Final = (PARAMETERS, EVENTS, IDEMPOTENCY_KEYS, IDEMPOTENCY_COUNT, IDEMPOTENCY_ORDER)
"""Tables that no restore changes. Idempotency keys stay so that a retried write is not executed again."""
_KEPT_WITHOUT_HEADER: Final = (*_MERGED, INDEXES, BY_NAME, BY_SERVICE)


def header_row(highest_index: int) -> Row:
    """Return the first row of a complete restore, which takes effect at an index above ``highest_index``.

    No staged record may have a higher index. Stage this row only at feature level 2 or above.
    """
    return HEADER_KEY, _HEADER.encode(HEADER_KEY, highest_index)


class RestoreRecord(NamedTuple):
    """A restore's ID, with its index (``DONE_KEY``) or its number of staged pieces (``HEAD_KEY``)."""

    restore_id: str
    number: int


def read_restore_record(get: Callable[[bytes], bytes | None], raw: bytes) -> RestoreRecord | None:
    """Read the record at ``DONE_KEY`` or ``HEAD_KEY``; return None if it does not exist.

    Raises:
        CorruptLog: The record has an unknown format.
    """
    record = get(raw)
    if record is None:
        return None
    try:
        version, restore_id, number = _RESTORE_RECORD.unpack(record)
        if version != _VERSION:
            raise CorruptLog(f"the record {raw!r} of a restore has the unknown version {version}")
        return RestoreRecord(restore_id.decode("ascii"), number)
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the record {raw!r} of a restore is not readable") from error


def encode_restore_record(restore_id: str, number: int) -> bytes:
    """Encode the record of ``DONE_KEY`` or ``HEAD_KEY``."""
    return _RESTORE_RECORD.pack(_VERSION, restore_id.encode("ascii"), number)


# --- commands ------------------------------------------------------------------------------


class RestorePiece(NamedTuple):
    """Stage one piece of a restore. Piece 0 begins a restore, and drops the pieces of any other.

    Result: True, also if the piece is already staged. False if another restore began meanwhile, or if
    an earlier piece is missing.
    """

    restore_id: SessionId
    number: int
    """Counts from 0, without gaps."""
    data: bytes
    """Rows encoded by ``snapshot.encode_rows``."""


@applies(RestorePiece, 70, INTERNAL)
def stage(batch: Batch, index: int, command: RestorePiece) -> Result:
    """Apply a ``RestorePiece``."""
    restore_id, number, data = command
    head = read_restore_record(batch.get, HEAD_KEY)
    if number == 0 and (head is None or head.restore_id != restore_id):
        _delete_pieces(batch, head)
        head = RestoreRecord(restore_id, 0)
    if head is None or head.restore_id != restore_id or number > head.number:
        return Result(False, index)
    if number == head.number:
        batch.overlay[PIECES + _NUMBER.pack(number)] = data
        batch.overlay[HEAD_KEY] = encode_restore_record(restore_id, number + 1)
        batch.changes.append(StagingChange(False))
    return Result(True, index)


@since(
    acls=Feature.ATOMIC_RESTORE,
    acls_as_of=Feature.ATOMIC_RESTORE,
    if_no_keys=Feature.ATOMIC_RESTORE,
)
class RestoreFinish(NamedTuple):
    """Switch to the staged state at this entry.

    Result: True, also if this restore was already the last one. False if another restore began meanwhile.
    None if the staged rows are inconsistent; they are dropped. ``Refused`` if a condition does not hold.
    Only True changes any data.
    """

    restore_id: SessionId
    pieces: int
    """The number of pieces that must be staged."""
    acls: Annotated[int, one_of(*AclMode)] = int(AclMode.KEEP)
    acls_as_of: int = 0
    """With ``AclMode.ADD``: the ACL index at which the proposer found no ACLs to protect. After a later
    change the result is ``RULES_CHANGED``, and the pieces stay staged so that the proposer can try again."""
    if_no_keys: bool = False
    """If there are keys, drop the pieces; the result is ``TARGET_EXISTS`` with the number of keys."""


@applies(RestoreFinish, 71, INTERNAL, ends_sessions=lambda *_: [ANY_SESSION])
def finish(batch: Batch, index: int, command: RestoreFinish) -> Result:
    """Apply a ``RestoreFinish`` that changes no data. If ``is_due``, ``Rebuild`` applies it."""
    head = read_restore_record(batch.get, HEAD_KEY)
    if head != RestoreRecord(command.restore_id, command.pieces):
        last_restore = read_restore_record(batch.get, DONE_KEY)
        return Result(
            last_restore is not None and last_restore.restore_id == command.restore_id, index
        )
    rejection = _failed_condition(batch.get, batch.count, command)
    if rejection is None:
        raise InvariantBroken(
            f"entry {index} finishes a restore, so it cannot be applied in a batch"
        )
    if rejection.reason != RULES_CHANGED:
        _delete_pieces(batch, head)
    return Result(rejection, index)


def is_due(get: Callable[[bytes], bytes | None], keys: int, command: RestoreFinish) -> bool:
    """Return whether all pieces are staged and all conditions hold, in a store with ``keys`` keys."""
    is_staged = read_restore_record(get, HEAD_KEY) == RestoreRecord(
        command.restore_id, command.pieces
    )
    return is_staged and _failed_condition(get, keys, command) is None


def _failed_condition(
    get: Callable[[bytes], bytes | None], keys: int, command: RestoreFinish
) -> Refused | None:
    if command.if_no_keys and keys:
        return Refused(int(RefusalReason.TARGET_EXISTS), keys)
    if command.acls == AclMode.ADD and (changed := read_acl_index(get)) > command.acls_as_of:
        return Refused(RULES_CHANGED, changed)
    return None


class RestoreDrop(NamedTuple):
    """Abandon a restore and delete its pieces. Result: True, also if nothing is staged."""

    restore_id: SessionId


@applies(RestoreDrop, 72, INTERNAL)
def drop(batch: Batch, index: int, command: RestoreDrop) -> Result:
    """Apply a ``RestoreDrop``."""
    head = read_restore_record(batch.get, HEAD_KEY)
    if head is not None and head.restore_id == command.restore_id:
        _delete_pieces(batch, head)
    return Result(True, index)


def _delete_pieces(batch: Batch, head: RestoreRecord | None) -> None:
    if head is not None:
        for number in range(head.number):
            batch.overlay[PIECES + _NUMBER.pack(number)] = None
        batch.overlay[HEAD_KEY] = None
        batch.changes.append(StagingChange(True))


# --- building the new engine ------------------------------------------------------------------


class _Inconsistent(Exception):  # a control-flow exception that never leaves this module
    """The staged rows are inconsistent. Every node reaches the same conclusion."""


class Rebuild:
    """Fills an empty engine with the state after the final entry of a restore.

    ``prepare`` writes most rows before that entry, so that ``finish``, which blocks writes, has little
    left to do. The result does not depend on how much was prepared or in which portions. Only one
    thread may use an instance at a time.

    The meta record is written in the last batch. The caller flushes the engine before it makes it
    current, and deletes it after any failure.
    """

    def __init__(self, engine: Engine, since: int, *, defers_keys: bool = False) -> None:
        """Start with nothing prepared.

        Args:
            engine: The new engine, which must be empty.
            since: A data index below that of the restore.
            defers_keys: Validate and count the settled keys, but leave them in their pieces for
                ``move_keys``. This saves disk space, and requires feature level 2.
        """
        check_empty(engine)
        self.engine = engine
        self.defers_keys = defers_keys
        self.unsettled_bytes = 0
        """The size of the rows in prepared pieces that only ``finish`` can write."""
        self._batches = BatchedWriter(engine)
        self._since = since
        self._index = 0
        self._prepared = 0
        """The number of prepared pieces."""
        self._unsettled: set[int] = set()
        """The numbers of the prepared pieces that have rows left for ``finish``."""
        self._last = (0, b"")
        self._sessions: set[str] = set()
        self._ended: dict[str, int] = {}
        """The behavior of each session that is left out because a check would invalidate it immediately."""
        self._highest: int | None = None
        """The index in the header; None if the restore has no header."""
        self._catalog: CatalogMerge | None = None
        self._critical: set[bytes] = set()
        self._digest = 0
        self._keys = 0
        self._quotas: dict[bytes, Quota] = {}
        self._prefixes: QuotaPrefixes | None = None
        self._usage: Usage = {}
        self._former = Meta()

    def prepare(self, source: EngineSnapshot, has_space: Callable[[], bool] = lambda: True) -> bool:
        """Process the pieces that were staged since the last call, and write their settled keys.

        An inconsistent piece ends the work; ``finish`` reports it.

        Returns:
            False if the work ended early because ``has_space``, which is called before each piece, was
            false.

        Raises:
            CorruptLog: A piece is corrupt.
            DiskFailed: The engine could not be written.
        """
        self._read_header(source)
        while (data := _piece(source, self._prepared)) is not None:
            if not has_space():
                return False
            rows = read_chunk(data)[1]
            last = self._last
            try:
                for raw, record in rows:
                    self._check(raw, record)
            except (_Inconsistent, InvariantBroken):
                self._last = last
                break
            for raw, record in rows:
                if _is_settled(raw, record, self._since):
                    self._put_settled(raw, record)
                else:
                    self._unsettled.add(self._prepared)
                    self.unsettled_bytes += len(raw) + len(record)
            self._prepared += 1
        return True

    @property
    def prepared(self) -> int:
        """The number of pieces that ``prepare`` has processed."""
        return self._prepared

    def _read_header(self, source: EngineSnapshot) -> None:
        if self._prepared or (data := _piece(source, 0)) is None:
            return
        rows = read_chunk(data)[1]
        if rows and rows[0][0] == HEADER_KEY:
            self._highest = _HEADER.decode(*rows[0])[0]
            self._since = max(self._since, self._highest)

    def finish(self, source: EngineSnapshot, index: int, command: RestoreFinish) -> str:
        """Write all rows that ``prepare`` has not written, except deferred keys.

        Args:
            source: The state just before the final entry.
            index: The log index of the final entry.
            command: The final entry, for which ``is_due`` is true.

        Returns:
            An empty string on success; otherwise why the staged rows are inconsistent, on every node.

        Raises:
            CorruptLog: A piece is missing or corrupt.
            InvariantBroken: The staged rows are from a newer version, so this node must stop (RC-29).
            DiskFailed: The engine could not be written.
        """
        self._read_header(source)
        with closing(source.scan(META_KEY, META_KEY + b"\0")) as rows:
            self._former = decode_meta(next(rows)[1])
        self._index = max(index + self._former.index_offset, (self._highest or 0) + 1)
        self._copy_tables(source, KEPT)
        if self._highest is None:
            self._copy_tables(source, _KEPT_WITHOUT_HEADER)
        else:
            self._catalog = CatalogMerge(source, AclMode(command.acls), self._put)
            self._catalog.keep()
        try:
            for number in range(command.pieces):
                is_prepared = number < self._prepared
                if is_prepared and number not in self._unsettled:
                    continue
                data = _piece(source, number)
                if data is None:
                    raise CorruptLog(f"piece {number} of a restore is missing")
                for raw, record in read_chunk(data)[1]:
                    if not is_prepared:
                        self._check(raw, record)
                    elif _is_settled(raw, record, self._since):
                        continue
                    self._add(raw, record)
        except _Inconsistent as problem:
            return str(problem)
        with closing(source.scan(PIECES + _NUMBER.pack(command.pieces), PIECES_END)) as rows_left:
            if next(rows_left, None) is not None:
                raise CorruptLog(f"a restore has more than the expected {command.pieces} pieces")
        if self.defers_keys:
            self._batches.put(MOVE_KEY, _MOVE.encode(MOVE_KEY, 0, command.pieces))
        if read_level(source.get) >= Feature.RETENTION.level:
            self._batches.put(STATE_KEY, first_state(self._index))
        self._write_final_rows(command.restore_id, index)
        return ""

    def _copy_tables(self, source: EngineSnapshot, tables: tuple[bytes, ...]) -> None:
        """Copy whole tables from the state before the restore."""
        for table in tables:
            with closing(source.scan(*key_range(table, b""))) as rows:
                for raw, record in rows:
                    if table == CHECKS:
                        check = decode_check(raw, record)
                        if check.status == CRITICAL:
                            self._critical.add(fold(check.node, check.check_id))
                    self._put(raw, record)

    def _check(self, raw: bytes, record: bytes) -> None:
        """Check the table, the order and the checksum of a row.

        Raises:
            _Inconsistent: The row is out of order, corrupt, or not allowed in this kind of restore.
        """
        table = raw[:1]
        if table not in ORDER or (table == RESTORE and raw != HEADER_KEY):
            raise InvariantBroken(
                f"a restore holds rows of a table {table!r}, which this version does not know: "
                f"upgrade this node"
            )
        if self._highest is None and table in (RESTORE, QUOTAS, *_MERGED):
            raise _Inconsistent(
                f"the row {raw[:60]!r} requires a header at the start of the restore"
            )
        position = (ORDER.index(table), raw)
        if position <= self._last:
            raise _Inconsistent(f"the row {raw[:60]!r} is a duplicate or out of order")
        self._last = position
        if mark_of(raw, record[MARK_BYTES:]) != record[:MARK_BYTES]:
            raise _Inconsistent(f"the row {raw[:60]!r} does not match its checksum")
        if table == QUOTAS:  # needed now, because ``prepare`` counts most keys
            self._quotas[raw[1:]] = decode_quota(raw, record)._replace(keys=0, size=0)
            self._prefixes = QuotaPrefixes(self._quotas)

    def _add(self, raw: bytes, record: bytes) -> None:
        """Convert and write a row that passed ``_check``.

        Raises:
            _Inconsistent: The row has an invalid session ID, or refers to a missing session.
        """
        if _is_settled(raw, record, self._index):
            self._put_settled(raw, record)
            return
        table = raw[:1]
        try:
            if table == KV:
                if record := self._key(raw, record):
                    self._put_key(raw, record)
            elif table == SESSIONS:
                if record := self._session(raw, record):
                    self._put(raw, record)
            elif table == DELAYS:
                self._put(raw, self._delay(raw, record))
            elif table in _MERGED:
                assert self._catalog is not None, "_check requires a header for these tables"
                self._catalog.add(raw, record)
        except CorruptLog as error:
            raise InvariantBroken(f"a restore holds an unreadable row: {error}") from error

    def _put_settled(self, raw: bytes, record: bytes) -> None:
        if self.defers_keys:
            self._count_key(raw, record)
            self._digest += int.from_bytes(record[:MARK_BYTES], "big")
        else:
            self._put_key(raw, record)

    def _count_key(self, raw: bytes, record: bytes) -> None:
        self._keys += 1
        if self._prefixes is not None:
            self._prefixes.count(self._usage, raw[1:], record, 1)

    def _put_key(self, raw: bytes, record: bytes) -> None:
        self._count_key(raw, record)
        self._put(raw, record)

    def _put(self, raw: bytes, record: bytes) -> None:
        if raw[:1] in MARKED:
            self._digest += int.from_bytes(record[:MARK_BYTES], "big")
        self._batches.put(raw, record)

    def _clamp_index(self, index: int) -> int:
        """Clamp an index of the archive to the range from 1 to the index of the restore."""
        return min(max(index, 1), self._index)

    def _key(self, raw: bytes, record: bytes) -> bytes:
        """Return the record to store; empty if the key is deleted together with its session."""
        pair = decode_key(raw, record)
        if self._catalog is not None and self._ended.get(pair.session) == DELETE:
            return b""
        holder = "" if pair.session in self._ended else pair.session
        session = holder.encode("ascii", "replace")
        if holder:
            if pair.session not in self._sessions:
                raise _Inconsistent(f"the key {pair.key[:60]!r} is locked by a missing session")
            self._batches.put(HELD + session + pair.key, b"")
        modify = self._clamp_index(pair.modify_index)
        create = min(self._clamp_index(pair.create_index), modify)
        ttl = ttl_of(record)
        if ttl is not None:
            # As with lock-delays, the TTL starts again, so the key never expires early.
            ttl = (self._index, ttl[1])
            self._batches.put(TTLS + pair.key, KEY_TTL.pack(*ttl))
        elif (create, modify, holder) == (pair.create_index, pair.modify_index, pair.session):
            return record
        return encode_key(
            raw, pair.value, pair.flags, create, modify, pair.lock_index, session, ttl
        )

    def _session(self, raw: bytes, record: bytes) -> bytes:
        session = decode_session(raw, record)
        if len(session.session_id) != SESSION_ID_CHARACTERS:
            raise _Inconsistent(f"{session.session_id[:60]!r} is not a session ID")
        if self._is_invalidated(session):
            self._ended[session.session_id] = session.behavior
            return b""
        self._sessions.add(session.session_id)
        for bound in sorted(bound_keys(session)):
            self._batches.put(bound, b"")
        modify = self._clamp_index(session.modify_index)
        create = min(self._clamp_index(session.create_index), modify)
        return encode_session(raw, session._replace(create_index=create, modify_index=modify))

    def _is_invalidated(self, session: Session) -> bool:
        if self._catalog is not None:
            return self._catalog.ends(session)
        return any(fold(session.node, name) in self._critical for name in checks_of(session))

    def _delay(self, raw: bytes, record: bytes) -> bytes:
        # The start time is unknown, so the delay starts again. It may get longer, never shorter
        # (RC-62).
        _, delay_ns = decode_delay(raw, record)
        self._batches.put(order_key(self._index, raw, DELAY_ORDER), b"")
        return encode_delay(raw, self._index, delay_ns)

    def _write_final_rows(self, restore_id: str, log_index: int) -> None:
        """Write the remaining rows and the meta record."""
        index = self._index
        if self._catalog is not None:
            self._catalog.finish(index)
        for prefix, quota in self._quotas.items():
            self._put(*quota.plus(*self._usage.get(prefix, (0, 0))).row())
        self._batches.put(DONE_KEY, encode_restore_record(restore_id, index))
        self._batches.finish(
            Meta(
                applied_index=log_index,
                kv_index=index,
                count=self._keys,
                digest=self._digest & DIGEST_MASK,
                session_index=index,
                sessions=len(self._sessions),
                recording=self._former.recording,
                history_floor=index,
                history_base=index,
                history_limit=self._former.history_limit,
                index_offset=index - log_index,
            )
        )


def has_deferred_keys(engine: Engine) -> bool:
    """Return whether ``move_keys`` must complete this engine before a store may use it."""
    return engine.get(MOVE_KEY) is not None


def move_keys(old: Engine, new: Engine, step_bytes: int) -> None:
    """Move about ``step_bytes`` of deferred keys to ``new``, and free the space of their pieces in ``old``.

    This destroys the staged state, so ``old`` must be flushed and ``new`` must already be the current engine.
    A piece is deleted only after its keys and the progress are durable, so the move can be resumed after a
    crash. Call this while ``has_deferred_keys(new)``.

    Raises:
        CorruptLog: A piece is missing or corrupt.
        DiskFailed: An engine could not be written.
    """
    record, last_restore = new.get(MOVE_KEY), read_restore_record(new.get, DONE_KEY)
    assert record is not None, "keys are deferred"
    assert last_restore is not None, "both records were flushed before the switch"
    number, pieces = _MOVE.decode(MOVE_KEY, record)
    batches = BatchedWriter(new)
    size = 0
    while number < pieces and size < step_bytes:
        data = _piece(old, number)
        if data is None:
            raise CorruptLog(f"piece {number} of a restore is missing")
        for raw, row in read_chunk(data)[1]:
            if _is_settled(raw, row, last_restore.number):
                batches.put(raw, row)
        size += len(data)
        number += 1
    batches.write()
    new.write([(MOVE_KEY, _MOVE.encode(MOVE_KEY, number, pieces) if number < pieces else None)])
    new.flush()
    if number < pieces:  # after the last step, the whole old engine is deleted
        old.purge(PIECES, PIECES + _NUMBER.pack(number))


def _piece(source: Engine | EngineSnapshot, number: int) -> bytes | None:
    raw = PIECES + _NUMBER.pack(number)
    with closing(source.scan(raw, raw + b"\0")) as rows:
        return next(rows, (raw, None))[1]


def _is_settled(raw: bytes, record: bytes, index: int) -> bool:
    """Return whether a row is a key that a restore at ``index`` or later stores unchanged."""
    if raw[:1] != KV or len(record) < KEY_HEAD.size:
        return False
    _, version, session_size, create, modify, _, _ = KEY_HEAD.unpack_from(record)
    return version == KEY_VERSION and not session_size and 1 <= create <= modify <= index
