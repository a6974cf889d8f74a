"""Builds the engine of a restore from its staged pieces (``commands.restore``).

A key is *settled* if the restore stores it unchanged: it has no lock, no TTL and no index that must be
lowered. A node that is short of disk space *defers* the settled keys. They stay in the pieces until
after the switch, and ``move_keys`` moves them before the store uses the new engine.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Final

from kvnode.common.sensitive import Marks
from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.features import Feature
from kvnode.server.core.store import admin_log
from kvnode.server.core.store.cluster_time import TIME_PREFIX
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.restore import (
    COUNTDOWN,
    DONE_KEY,
    HEADER,
    HEADER_KEY,
    MOVE,
    MOVE_KEY,
    PIECES,
    PIECES_END,
    RestoreFinish,
    encode_restore_record,
    piece_key,
    read_restore_record,
)
from kvnode.server.core.store.commands.restore_catalog import AclMode, CatalogMerge
from kvnode.server.core.store.commands.sensitive import mark_name, read_marks
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    bound_keys,
    checks_of,
    decode_check,
    fold,
)
from kvnode.server.core.store.encoding.records import (
    ACL,
    ADMIN_LOG,
    APPLIED,
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    CLIENT_LIMITS,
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
    KEY_VERSION,
    KV,
    MARK_BYTES,
    MARKED,
    META_KEY,
    NODES,
    PARAMETERS,
    QUOTAS,
    RESTORE,
    SENSITIVE,
    SERVICES,
    SESSION_ID_CHARACTERS,
    SESSIONS,
    TTLS,
    Meta,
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
from kvnode.server.core.store.encoding.retention import STATE_KEY, first_state
from kvnode.server.core.store.encoding.ttls import Countdown, KeyTtl
from kvnode.server.core.store.engine import Engine, EngineSnapshot, Row
from kvnode.server.core.store.quotas import (
    Quota,
    QuotaPrefixes,
    Usage,
    decode_quota,
)
from kvnode.server.core.store.snapshot import BatchedWriter, check_empty, read_chunk

_MERGED: Final = (ACL, NODES, SERVICES, CHECKS)
"""The tables that only a complete restore may stage."""
_NEED_HEADER: Final = (RESTORE, APPLIED, QUOTAS, CLIENT_LIMITS, SENSITIVE, *_MERGED, TTLS)
ORDER: Final = (*_NEED_HEADER, SESSIONS, DELAYS, KV)
"""The tables that pieces may hold, in the required order."""
_RANKS: Final = {table: rank for rank, table in enumerate(ORDER)}
KEPT: Final = (PARAMETERS, EVENTS, IDEMPOTENCY_KEYS, IDEMPOTENCY_COUNT, IDEMPOTENCY_ORDER)
"""Tables that no restore changes. Idempotency keys stay so that a retried write is not executed again."""
_KEPT_WITHOUT_HEADER: Final = (*_MERGED, INDEXES, BY_NAME, BY_SERVICE)
_HEAD_BYTES: Final[int] = KEY_HEAD.size
_unpack_head: Final = KEY_HEAD.unpack_from
_from_bytes: Final = int.from_bytes


class _Inconsistent(Exception):  # a control-flow exception that never leaves this module
    """The staged rows are inconsistent. Every node reaches the same conclusion."""


class Rebuild:
    """Fills an empty engine with the state after the final entry of a restore.

    ``prepare`` writes most rows before that entry, so that ``finish``, which blocks writes, has little
    left to do. Those are the settled keys. They arrive in order, so they go straight into the engine's
    files. The result does not depend on how much was prepared or in which portions. Only one thread may
    use an instance at a time.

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
        self._sorted = engine.bulk_writer()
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
        self._countdowns: dict[bytes, Countdown] = {}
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
        self._marks = Marks()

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
            except _Inconsistent, InvariantBroken:
                self._last = last
                break
            settled: list[Row] = []
            for raw, record in rows:
                if _is_settled(raw, record, self._since):
                    self._count_settled(raw, record)
                    settled.append((raw, record))
                else:
                    self._unsettled.add(self._prepared)
                    self.unsettled_bytes += len(raw) + len(record)
            if settled and not self.defers_keys:
                self._sorted.add(settled)
            self._prepared += 1
        return True

    @property
    def prepared(self) -> int:
        """The number of pieces that ``prepare`` has processed."""
        return self._prepared

    def abandon(self) -> None:
        """Close the unfinished engine."""
        self._sorted.close()
        self.engine.close()

    def _read_header(self, source: EngineSnapshot) -> None:
        if self._prepared or (data := _piece(source, 0)) is None:
            return
        rows = read_chunk(data)[1]
        if rows and rows[0][0] == HEADER_KEY:
            self._highest = HEADER.decode(*rows[0])[0]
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
        self._sorted.finish()
        with closing(source.scan(META_KEY, META_KEY + b"\0")) as rows:
            self._former = decode_meta(next(rows)[1])
        self._index = max(index + self._former.index_offset, (self._highest or 0) + 1)
        self._copy_tables(source, (*KEPT, TIME_PREFIX))
        self._copy_tables(source, (SENSITIVE,))  # an older archive must not reveal values
        self._marks = read_marks(source)
        self._continue_admin_log(source, command)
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
        with closing(source.scan(piece_key(command.pieces), PIECES_END)) as rows_left:
            if next(rows_left, None) is not None:
                raise CorruptLog(f"a restore has more than the expected {command.pieces} pieces")
        if self.defers_keys:
            self._batches.put(MOVE_KEY, MOVE.encode(MOVE_KEY, 0, command.pieces))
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

    def _continue_admin_log(self, source: EngineSnapshot, command: RestoreFinish) -> None:
        """Copy the record of administrative changes, and add the restore to it."""
        added = admin_log.appended(source.get, self._index, command.time_us, command.changes)
        with closing(source.scan(*key_range(ADMIN_LOG, b""))) as rows:
            for raw, record in rows:
                if raw not in added:
                    self._put(raw, record)
        for raw, new in added.items():
            if new is not None:
                self._put(raw, new)

    def _check(self, raw: bytes, record: bytes) -> None:
        """Check the table, the order and the checksum of a row.

        Raises:
            _Inconsistent: The row is out of order, corrupt, or not allowed in this kind of restore.
        """
        table = raw[:1]
        rank = _RANKS.get(table, -1)
        if rank < 0 or (table == RESTORE and raw != HEADER_KEY):
            raise InvariantBroken(
                f"a restore holds rows of a table {table!r}, which this version does not know: "
                f"upgrade this node"
            )
        if self._highest is None and table in _NEED_HEADER:
            raise _Inconsistent(
                f"the row {raw[:60]!r} requires a header at the start of the restore"
            )
        last_rank, last_raw = self._last
        if rank < last_rank or (rank == last_rank and raw <= last_raw):
            raise _Inconsistent(f"the row {raw[:60]!r} is a duplicate or out of order")
        self._last = rank, raw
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
            self._count_settled(raw, record)
            if not self.defers_keys:
                self._batches.put(raw, record)
            return
        table = raw[:1]
        try:
            if table == KV:
                if record := self._key(raw, record):
                    self._count_key(raw, record)
                    self._put(raw, record)
            elif table == SESSIONS:
                if record := self._session(raw, record):
                    self._put(raw, record)
            elif table == DELAYS:
                self._put(raw, self._delay(raw, record))
            elif table == TTLS:
                self._countdowns[raw[1:]] = Countdown(*COUNTDOWN.decode(raw, record))
            elif table in (APPLIED, CLIENT_LIMITS) or (
                table == SENSITIVE and mark_name(raw[1:]) not in self._marks.names
            ):
                self._put(raw, record)
            elif table in _MERGED:
                assert self._catalog is not None, "_check requires a header for these tables"
                self._catalog.add(raw, record)
        except CorruptLog as error:
            raise InvariantBroken(f"a restore holds an unreadable row: {error}") from error

    def _count_settled(self, raw: bytes, record: bytes) -> None:
        self._count_key(raw, record)
        self._digest += _from_bytes(record[:MARK_BYTES], "big")

    def _count_key(self, raw: bytes, record: bytes) -> None:
        self._keys += 1
        if self._prefixes is not None:
            self._prefixes.count(self._usage, raw[1:], record, 1)

    def _put(self, raw: bytes, record: bytes) -> None:
        if raw[:1] in MARKED:
            self._digest += _from_bytes(record[:MARK_BYTES], "big")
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
            ttl = (self._index, ttl[1])
            countdown = self._countdowns.pop(pair.key, None)
            self._batches.put(TTLS + pair.key, KeyTtl(*ttl, countdown).encode())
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
    number, pieces = MOVE.decode(MOVE_KEY, record)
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
    new.write([(MOVE_KEY, MOVE.encode(MOVE_KEY, number, pieces) if number < pieces else None)])
    new.flush()
    if number < pieces:  # after the last step, the whole old engine is deleted
        old.purge(PIECES, piece_key(number))


def _piece(source: Engine | EngineSnapshot, number: int) -> bytes | None:
    raw = piece_key(number)
    with closing(source.scan(raw, raw + b"\0")) as rows:
        return next(rows, (raw, None))[1]


def _is_settled(raw: bytes, record: bytes, index: int) -> bool:
    """Return whether a row is a key that a restore at ``index`` or later stores unchanged."""
    if not raw.startswith(KV) or len(record) < _HEAD_BYTES:
        return False
    head: tuple[bytes, int, int, int, int, int, int] = _unpack_head(record)
    _, version, session_size, create, modify, _, _ = head
    return version == KEY_VERSION and not session_size and 1 <= create <= modify <= index
