"""Dumping and loading snapshots: round trips, concurrent writes and corruption (RC-36)."""

import threading
from collections.abc import Callable, Sequence
from contextlib import closing
from struct import Struct
from zlib import crc32

import pytest

from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import META_KEY, RELEASE, encode_meta
from kvnode.server.core.store.engine import Engine, Write
from kvnode.server.core.store.snapshot import CHUNK_BYTES, LONG_CHUNK_BYTES, Dump, load, read_chunk
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine

pytestmark = pytest.mark.slow

ONE = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
TWO = "8a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
HEADER = Struct("<4sBII")


def filled(engine: Engine, keys: int = 300) -> Store:
    store = Store(engine)
    commands: list[Command] = [KvSet(b"k/%05d" % i, bytes([i % 256]) * 100, i) for i in range(keys)]
    commands += [KvDelete(b"k/%05d" % i) for i in range(0, keys, 7)]
    commands += [KvSet(b"t/x", b""), KvDeleteTree(b"t/")]
    for session_id in (ONE, TWO):
        commands += [
            SessionCreate(session_id, "n", "n1", 10**9, RELEASE, "15s", 15 * 10**9, ("c",), ()),
            KvLock(b"l/" + session_id.encode(), b"", session_id),
            KvLock(b"k/00001", b"", session_id),
        ]
    commands.append(SessionDestroy(TWO))
    store.apply_batch(list(enumerate(commands, 1)))
    return store


def chunks_of(store: Store) -> list[bytes]:
    dump = store.dump()
    try:
        return list(dump)
    finally:
        dump.close()


def rows_of(engine: Engine) -> list[tuple[bytes, bytes]]:
    return list(engine.scan(b"", None))


@pytest.mark.parametrize("keys", [0, 1, 300])
def test_loaded_store_equals_the_dumped_one(new_engine: Callable[[], Engine], keys: int) -> None:
    source = filled(new_engine(), keys)
    target = new_engine()
    meta = load(target, chunks_of(source))
    loaded = Store(target)
    assert meta == loaded.meta == source.meta
    assert rows_of(target) == rows_of(source.engine)
    assert loaded.digest == source.digest
    assert check(loaded) == []


def test_a_store_that_never_applied_anything_round_trips(new_engine: Callable[[], Engine]) -> None:
    target = new_engine()
    load(target, chunks_of(Store(new_engine())))
    assert Store(target).applied_index == 0


def test_dump_is_unaffected_by_concurrent_writes(
    new_engine: Callable[[], Engine],
) -> None:
    """The dump is read in another thread, as in the replica."""
    store = filled(new_engine(), 2000)
    expected, meta = rows_of(store.engine), store.meta
    dump = store.dump()
    chunks: list[bytes] = []
    reader = threading.Thread(target=lambda: chunks.extend(dump))
    reader.start()
    for i in range(200):
        first = store.applied_index + 1
        store.apply_batch(
            [(first, KvSet(b"k/%05d" % i, b"new")), (first + 1, KvDelete(b"k/%05d" % (i * 9)))]
        )
    reader.join()
    dump.close()
    assert dump.meta == meta
    target = new_engine()
    assert load(target, chunks) == meta
    assert rows_of(target) == expected


def test_chunks_respect_the_size_limit_and_a_large_row_gets_its_own() -> None:
    store = Store(MemoryEngine())
    commands: list[Command] = [KvSet(b"%04d" % i, bytes(1000)) for i in range(1000)]
    commands.append(KvSet(b"big", bytes(2 * CHUNK_BYTES)))
    store.apply_batch(list(enumerate(commands, 1)))
    chunks = chunks_of(store)
    (large,) = [chunk for chunk in chunks if len(chunk) > CHUNK_BYTES + 2000]
    assert [key for key, _ in read_chunk(large)[1]] == [b"kbig"]
    assert len(chunks) >= 5


@pytest.mark.parametrize(("size", "longest"), [(4000, LONG_CHUNK_BYTES), (500, 1024 * 500)])
def test_chunks_of_a_long_stream_grow_unless_they_have_many_rows(size: int, longest: int) -> None:
    engine, value = MemoryEngine(), bytes(size)
    engine.write([(b"k%06d" % number, value) for number in range((36 << 20) // size)])
    with closing(Dump(engine.snapshot())) as dump:
        sizes = [len(chunk) for chunk in dump]
    assert sizes[0] < CHUNK_BYTES + 5000
    assert longest <= max(sizes) < 1.05 * longest


def test_loading_writes_the_applied_index_last() -> None:
    """An unfinished load must not look like a store."""

    class Recording(MemoryEngine):
        def __init__(self) -> None:
            super().__init__()
            self.batches: list[Sequence[Write]] = []

        def write(self, batch: Sequence[Write]) -> None:
            self.batches.append(list(batch))
            super().write(batch)

    target = Recording()
    load(target, chunks_of(filled(MemoryEngine(), 1000)))
    assert [META_KEY in dict(batch) for batch in target.batches].index(True) == len(
        target.batches
    ) - 1


def test_loading_into_a_non_empty_engine_is_rejected(engine: Engine) -> None:
    source = filled(MemoryEngine())
    engine.write([(b"kx", b"")])
    with pytest.raises(InvariantBroken):
        load(engine, chunks_of(source))


def load_error(chunks: list[bytes]) -> str:
    """Return the error of a load that must fail without writing a meta record."""
    target = MemoryEngine()
    with pytest.raises(CorruptLog) as caught:
        load(target, chunks)
    assert target.get(META_KEY) is None
    return str(caught.value)


def several() -> list[bytes]:
    return chunks_of(filled(MemoryEngine(), 6000))


@pytest.mark.integration
def test_missing_duplicated_or_swapped_chunk_is_rejected() -> None:
    good = several()
    assert len(good) >= 4
    for i in range(len(good)):
        load_error(good[:i] + good[i + 1 :])
        load_error(good[: i + 1] + good[i:])
    load_error([good[1], good[0], *good[2:]])
    load_error([*good[:-2], good[-1], good[-2]])
    load_error([*good, good[0]])
    load_error([])


def test_any_flipped_bit_is_rejected() -> None:
    """Every byte of a small dump is covered by a check (RC-71)."""
    chunks = chunks_of(filled(MemoryEngine(), 4))
    for number, chunk in enumerate(chunks):
        for at in range(len(chunk)):
            bad = bytearray(chunk)
            bad[at] ^= 0x10
            load_error([*chunks[:number], bytes(bad), *chunks[number + 1 :]])


def test_truncated_chunk_is_rejected() -> None:
    [rows, end] = chunks_of(filled(MemoryEngine(), 3))
    for size in range(len(rows)):
        load_error([rows[:size], end])
    for size in range(len(end)):
        load_error([rows, end[:size]])
    load_error([rows + b"x", end])


def forged(rows: list[tuple[bytes, bytes]], kind: int = 1) -> bytes:
    body = b"".join(Struct("<II").pack(len(k), len(v)) + k + v for k, v in rows)
    return HEADER.pack(b"kvs1", kind, len(rows), crc32(body)) + body


def test_invalid_rows_are_rejected_despite_a_valid_checksum() -> None:
    chunks = chunks_of(filled(MemoryEngine(), 4))
    end = chunks[-1]
    _, rows = read_chunk(chunks[0])
    assert "unknown table" in load_error([forged([*rows, (b"~future", b"")]), end])
    assert "out of order" in load_error([forged([rows[1], rows[0], *rows[2:]]), end])
    at = next(number for number, (raw, _) in enumerate(rows) if raw.startswith(b"k"))
    exchanged = [*rows[:at], (rows[at][0], rows[at + 1][1]), *rows[at + 1 :]]
    assert "hash" in load_error([forged(exchanged), end])
    at = next(number for number, (raw, _) in enumerate(rows) if raw.startswith(b"r"))
    exchanged = [*rows[:at], (rows[at][0], rows[at + 1][1]), *rows[at + 1 :]]
    assert "checksum" in load_error([forged(exchanged), end])
    at = next(number for number, (raw, _) in enumerate(rows) if raw.startswith(b"c"))
    longer = [*rows[:at], (rows[at][0], b"9999"), *rows[at + 1 :]]
    assert "wrong length" in load_error([forged(longer), end])
    assert "rows" in load_error([forged(rows[1:]), end])
    assert "unknown format" in load_error([chunks[0], forged([], 2)])
    assert "meta" in load_error([chunks[0], forged([(bytes(8), b"nonsense")], 2)])
    assert "unknown table" in load_error([forged([(META_KEY, b"x")]), end])


def test_wrong_count_or_digest_is_rejected() -> None:
    chunks = chunks_of(filled(MemoryEngine(), 4))
    _, [(total, record)] = read_chunk(chunks[-1])
    for at in range(1, len(record)):
        bad = bytearray(record)
        bad[at] ^= 1
        if at < 25 or 57 <= at < 65 or 73 <= at < 82 or at >= 106:
            continue  # indexes and the recording flag cannot be derived from the rows
        load_error([chunks[0], forged([(total, bytes(bad))], 2)])
    load_error([chunks[0], forged([(Struct("<Q").pack(99), record)], 2)])


def test_dump_can_be_abandoned_at_any_point(engine: Engine) -> None:
    store = filled(engine, 6000)
    for taken in (0, 1, 2):
        dump = store.dump()
        for _ in range(taken):
            next(dump)
        dump.close()
        dump.close()
    store.apply_batch([(store.applied_index + 1, KvSet(b"a", b""))])


def test_dump_of_a_corrupt_store_is_rejected(engine: Engine) -> None:
    engine.write([(META_KEY, b"nonsense")])
    with pytest.raises(CorruptLog):
        Dump(engine.snapshot())


def test_change_below_the_recorded_start_of_the_history_is_rejected() -> None:
    """No trim would ever remove it."""
    store = filled(MemoryEngine(), 4)
    rows, end = chunks_of(store)
    _, [(total, _)] = read_chunk(end)
    meta = encode_meta(store.meta._replace(history_base=1, history_floor=1))
    assert "before its recorded start" in load_error([rows, forged([(total, meta)], 2)])
