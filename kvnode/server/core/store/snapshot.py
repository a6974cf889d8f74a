"""Serializes the whole store as a stream of chunks, and loads such a stream (RC-36).

A chunk starts with ``magic, kind, number of rows, CRC-32 of the rest``. Each row follows as ``length of
key, length of value, key, value``. Numbers are little-endian, and rows are the engine's rows in byte
order. The last chunk has its own kind and a single row: the meta record, keyed by the total number of
rows. A truncated stream is therefore always detected.

Loading verifies every chunk and mark, the order, the row counts and the digest before it writes the
meta record. An engine without that record cannot be opened as a store.
"""

from collections.abc import Collection, Generator, Iterable
from contextlib import closing
from struct import Struct
from typing import Final

from isal.isal_zlib import crc32

from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.store.encoding.catalog import bound_keys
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
    BOUND,
    BY_NAME,
    BY_SERVICE,
    CHANGES,
    CHECKS,
    DELAY_ORDER,
    DELAYS,
    DIGEST_MASK,
    HELD,
    IDEMPOTENCY_KEYS,
    IDEMPOTENCY_ORDER,
    KEY_SESSION_SIZE_AT,
    KEY_TIMED,
    KEY_VERSION_AT,
    KV,
    MARK_BYTES,
    MARKED,
    META_KEY,
    RETAINED,
    RETENTION,
    REVISIONS,
    SERVICES,
    SESSIONS,
    STAMPS,
    TABLES,
    TOMBSTONE_ORDER,
    TOMBSTONES,
    TREE_TOMBSTONES,
    TTLS,
    Meta,
    decode_meta,
    decode_session,
    encode_meta,
    mark_of,
)
from kvnode.server.core.store.encoding.retention import (
    STATE_KEY,
    Retention,
    decode_retained,
    decode_retained_key,
    decode_summary,
)
from kvnode.server.core.store.engine import Engine, EngineSnapshot, Write

CHUNK_BYTES: Final = 256 * 1024
"""A chunk ends once its rows reach this size. A larger row gets its own chunk, so that any row that fit
into a log entry also fits into a transport frame.
"""

LONG_CHUNK_BYTES: Final = 1024 * 1024
"""Each chunk passes between threads on both nodes, so chunks grow up to this size as a stream gets long.
Short streams may go to tiny volumes or over very slow links.
"""
_STREAM_BYTES_PER_CHUNK_BYTE: Final = 32
_LONG_CHUNK_ROWS: Final = 1024
"""A chunk with this many rows does not grow, because encoding and verifying it holds the GIL."""

LOAD_ROWS_MAX: Final = 200
"""Rows per engine batch while loading. Larger batches hold the GIL for too long."""

LOAD_BYTES_MAX: Final = 1024 * 1024

_HEADER: Final = Struct("<4sBII")
_ROW: Final = Struct("<II")
_ROW_BYTES: Final[int] = _ROW.size
_pack_row: Final = _ROW.pack
_unpack_row: Final = _ROW.unpack_from
_TOTAL: Final = Struct("<Q")
_MAGIC: Final = b"kvs1"
_ROWS: Final = 1
_END: Final = 2

Row = tuple[bytes, bytes]


class Dump:
    """An iterator over the chunks of an engine snapshot. Any single thread may use it.

    It must be closed, even after it is exhausted. Reading a chunk takes a few milliseconds.

    Attributes:
        meta: The snapshot's meta record, which includes the applied index.
    """

    __slots__ = ("_chunks", "_snapshot", "meta")

    def __init__(self, snapshot: EngineSnapshot) -> None:
        """Take ownership of ``snapshot``.

        Raises:
            CorruptLog: The meta record is corrupt.
        """
        self._snapshot = snapshot
        try:
            found = list(snapshot.scan(META_KEY, META_KEY + b"\0"))
            self.meta = decode_meta(found[0][1]) if found else Meta()
        except BaseException:
            snapshot.close()
            raise
        self._chunks = _chunks(snapshot, found)

    def __iter__(self) -> Dump:
        return self

    def __next__(self) -> bytes:
        """Return the next chunk; the last one ends the stream."""
        return next(self._chunks)

    def close(self) -> None:
        """Release the snapshot. Idempotent, but it must not be called while another thread is in
        ``next``.
        """
        self._chunks.close()
        self._snapshot.close()


def _chunks(snapshot: EngineSnapshot, meta: list[Row]) -> Generator[bytes]:
    total = size = streamed = 0
    target = CHUNK_BYTES
    rows: list[Row] = []
    with closing(snapshot.scan(b"", None)) as found:
        for key, value in found:
            if key == META_KEY:
                continue
            is_full = size >= CHUNK_BYTES and (size >= target or len(rows) >= _LONG_CHUNK_ROWS)
            if rows and (is_full or len(key) + len(value) >= CHUNK_BYTES):
                yield encode_rows(rows)
                streamed += size
                target = min(streamed // _STREAM_BYTES_PER_CHUNK_BYTE, LONG_CHUNK_BYTES)
                rows, size = [], 0
            rows.append((key, value))
            size += _ROW_BYTES + len(key) + len(value)
            total += 1
    if rows:
        yield encode_rows(rows)
    record = meta[0][1] if meta else encode_meta(Meta())
    yield encode_rows([(_TOTAL.pack(total), record)], _END)


def encode_rows(rows: Collection[Row], kind: int = _ROWS) -> bytes:
    """Encode rows as one chunk, the inverse of ``read_chunk``."""
    parts: list[bytes] = []
    for key, value in rows:
        parts += [_pack_row(len(key), len(value)), key, value]
    body = b"".join(parts)
    return _HEADER.pack(_MAGIC, kind, len(rows), crc32(body)) + body


def read_chunk(chunk: bytes) -> tuple[bool, list[Row]]:
    """Decode a chunk. Return whether it is the last one, and its rows.

    Raises:
        CorruptLog: The chunk is corrupt.
    """
    if len(chunk) < _HEADER.size:
        raise CorruptLog("a snapshot chunk is shorter than its header")
    magic, kind, count, crc = _HEADER.unpack_from(chunk)
    if magic != _MAGIC or kind not in (_ROWS, _END):
        raise CorruptLog("a snapshot chunk has an unknown format")
    if crc32(memoryview(chunk)[_HEADER.size :]) != crc:
        raise CorruptLog("a snapshot chunk does not match its checksum")
    rows: list[Row] = []
    at, end = _HEADER.size, len(chunk)
    for _ in range(count):
        if at + _ROW_BYTES > end:
            raise CorruptLog("a snapshot chunk is truncated")
        sizes: tuple[int, int] = _unpack_row(chunk, at)
        key_size, value_size = sizes
        at += _ROW_BYTES
        rows.append((chunk[at : at + key_size], chunk[at + key_size : at + key_size + value_size]))
        at += key_size + value_size
    if at != end:
        raise CorruptLog("a snapshot chunk has the wrong length")
    return kind == _END, rows


class BatchedWriter:
    """Fills an engine that has no readers yet, in small write batches."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._batch: list[Write] = []
        self._batch_bytes = 0

    def put(self, key: bytes, value: bytes) -> None:
        """Buffer a row, and write the buffer when it is full."""
        self._batch.append((key, value))
        self._batch_bytes += len(key) + len(value)
        if len(self._batch) >= LOAD_ROWS_MAX or self._batch_bytes >= LOAD_BYTES_MAX:
            self.write()

    def finish(self, meta: Meta) -> None:
        """Write the remaining rows together with the meta record."""
        self._batch.append((META_KEY, encode_meta(meta)))
        self.write()

    def write(self) -> None:
        """Write the rows that are still buffered."""
        self._engine.write(self._batch)
        self._batch = []
        self._batch_bytes = 0


class _Verifier:
    """Verifies the rows of a snapshot."""

    def __init__(self) -> None:
        self._last = b""
        self._tables = dict.fromkeys(sorted(TABLES), 0)
        self._digest = 0
        self._locked = 0
        self._changed = self._revision_bytes = self._inline = 0
        self._oldest = 1 << 64
        self._retention = Retention(0, 0)
        self._retained_bytes = 0
        self._timed = 0
        self._bound = 0

    def add(self, key: bytes, value: bytes) -> None:
        table = key[:1]
        if table not in self._tables:
            raise CorruptLog(f"the snapshot holds a row of an unknown table: {key[:40]!r}")
        if key <= self._last:
            raise CorruptLog(f"the snapshot's rows are out of order at {key[:40]!r}")
        self._last = key
        if table in MARKED:
            mark = value[:MARK_BYTES]
            if mark_of(key, value[MARK_BYTES:]) != mark:
                raise CorruptLog(f"the snapshot's row {key[:40]!r} does not match its hash")
            self._digest += int.from_bytes(mark, "big")
            if table == KV:
                self._locked += value[KEY_SESSION_SIZE_AT] > 0
                self._timed += value[KEY_VERSION_AT] == KEY_TIMED
            elif table == SESSIONS:
                self._bound += len(bound_keys(decode_session(key, value)))
        elif table == CHANGES:
            size = decode_change(key, value)
            index, name = decode_change_key(key)
            self._changed += change_bytes(key, size)
            self._oldest = min(self._oldest, index)
            if is_inline(value):
                self._inline += 1
                _check_old_record(name, decode_inline(key, value).record)
            else:
                self._revision_bytes -= size
        elif table == REVISIONS:
            self._revision_bytes += len(value)
            _check_old_record(decode_revision_key(key)[0], decode_revision(key, value).record)
        elif table == STAMPS:
            decode_stamp_row(key, value)
        elif table == RETAINED:
            (_, index, name), (size, _) = decode_retained_key(key), decode_retained(key, value)
            self._revision_bytes -= size
            self._retained_bytes += change_bytes(change_key(index, name), size)
        elif table == RETENTION:
            summary = decode_summary(key, value)
            if key == STATE_KEY:
                self._retention = Retention(*summary)
        self._tables[table] += 1

    def verify(self, total: int, meta: Meta) -> None:
        tables = self._tables
        tombstones = tables[TOMBSTONES] + tables[TREE_TOMBSTONES]
        for name, expected, found in (
            ("rows", total, sum(tables.values())),
            ("keys", meta.count, tables[KV]),
            ("tombstones of trees", meta.tree_tombstones, tables[TREE_TOMBSTONES]),
            ("ordered tombstones", tombstones, tables[TOMBSTONE_ORDER]),
            ("sessions", meta.sessions, tables[SESSIONS]),
            ("keys held", self._locked, tables[HELD]),
            ("keys that expire", self._timed, tables[TTLS]),
            ("ordered idempotency keys", tables[IDEMPOTENCY_KEYS], tables[IDEMPOTENCY_ORDER]),
            ("ordered lock-delays", tables[DELAYS], tables[DELAY_ORDER]),
            ("changes", meta.history_rows, tables[CHANGES]),
            (
                "changes by key",
                meta.history_rows - self._inline + tables[RETAINED],
                tables[REVISIONS],
            ),
            ("retained changes", sum(self._retention.rows), tables[RETAINED]),
            ("bytes of retained changes", sum(self._retention.sizes), self._retained_bytes),
            ("services by name", tables[SERVICES], tables[BY_NAME]),
            ("checks by service", tables[CHECKS], tables[BY_SERVICE]),
            ("bound sessions", self._bound, tables[BOUND]),
        ):
            if expected != found:
                raise CorruptLog(f"the snapshot should hold {expected} {name} but holds {found}")
        if self._oldest <= meta.history_base:
            raise CorruptLog("the snapshot's history begins before its recorded start")
        if self._changed != meta.history_bytes or self._revision_bytes:
            raise CorruptLog("the snapshot's history has the wrong length")
        if self._digest & DIGEST_MASK != meta.digest:
            raise CorruptLog("the snapshot's rows do not add up to its digest")


def _check_old_record(key: bytes, record: bytes) -> None:
    if record and mark_of(KV + key, record[MARK_BYTES:]) != record[:MARK_BYTES]:
        raise CorruptLog(f"the old record of {key[:40]!r} does not match its hash")


def check_empty(engine: Engine) -> None:
    """Check that an engine is empty before it is filled.

    Raises:
        InvariantBroken: The engine contains rows.
    """
    with closing(engine.scan(b"", None)) as found:
        if next(found, None) is not None:
            raise InvariantBroken("a snapshot can only be loaded into an empty engine")


class Loader:
    """Loads a snapshot into an empty engine, chunk by chunk. Its methods block.

    After an error the engine has no meta record and must be discarded.

    Raises:
        CorruptLog: The snapshot is corrupt or truncated.
        DiskFailed: The engine failed to write.
        InvariantBroken: The engine is not empty.
    """

    def __init__(self, engine: Engine) -> None:
        check_empty(engine)
        self.engine = engine
        self._writer = engine.bulk_writer()
        self._verifier = _Verifier()
        self._meta: Meta | None = None

    def add(self, chunk: bytes) -> None:
        """Verify and write the next chunk."""
        if self._meta is not None:
            raise CorruptLog("the snapshot has data after its last chunk")
        is_last, rows = read_chunk(chunk)
        if not is_last:
            for key, value in rows:
                self._verifier.add(key, value)
            self._writer.add(rows)
            return
        if len(rows) != 1 or len(rows[0][0]) != _TOTAL.size:
            raise CorruptLog("the snapshot's last chunk has an unknown format")
        meta = decode_meta(rows[0][1])
        self._verifier.verify(_TOTAL.unpack(rows[0][0])[0], meta)
        self._meta = meta

    def finish(self) -> Meta:
        """Write and return the meta record. The caller must flush the engine before making it current."""
        if self._meta is None:
            raise CorruptLog("the snapshot is truncated: its last chunk is missing")
        self._writer.finish()
        self.engine.write([(META_KEY, encode_meta(self._meta))])
        return self._meta

    def close(self) -> None:
        """Release everything except the engine. Idempotent."""
        self._writer.close()


def load(engine: Engine, chunks: Iterable[bytes]) -> Meta:
    """Load a whole snapshot with a ``Loader``, and return its meta record."""
    with closing(Loader(engine)) as loader:
        for chunk in chunks:
            loader.add(chunk)
        return loader.finish()
