"""The row cache is always consistent with RocksDB, and stays within its size limit."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.errors import DiskFailed
from kvnode.server.config import Config
from kvnode.server.core.catalog.growth import GrowthGuard
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks import RocksEngine, memory, row_cache
from kvnode.server.replication.disk.rocks import engine as rocks_engine
from kvnode.server.replication.disk.rocks.row_cache import (
    PARTS,
    ROW_OVERHEAD,
    VALUE_BYTES_MAX,
    RowCache,
)

MIB = 1024 * 1024
ROW = 6 + 10 + ROW_OVERHEAD
"""Bytes counted for a row of ``rows``."""


def rows(count: int) -> list[tuple[bytes, bytes | None]]:
    return [(b"k%05x" % number, b"%010d" % number) for number in range(count)]


def read_rows(bytes_max: int) -> RowCache:
    """Return a cache that has seen a read, so that it accepts rows."""
    kept = RowCache(bytes_max)
    kept.add(b"k", None)
    return kept


@pytest.fixture
def engine(tmp_path: Path) -> RocksEngine:
    small = Config(write_buffer_bytes=64 * 1024, block_cache_bytes=256 * 1024)
    return RocksEngine(tmp_path / "engine", small, create=True)


def test_a_key_is_read_once(engine: RocksEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    engine.write(rows(10))
    assert engine.get(b"k00001") == b"0000000001"
    engine.write([(b"k00002", b"new"), (b"k00003", None), (b"g1", b"tombstone")])
    database = engine._db
    monkeypatch.setattr(engine, "_db", None)
    assert (engine.get(b"k00001"), engine.get(b"k00002")) == (b"0000000001", b"new")
    for other in (b"k00003", b"g1"):  # a deleted key, and a row outside the KV table
        with pytest.raises(DiskFailed):
            engine.get(other)
    monkeypatch.setattr(engine, "_db", database)
    assert engine.get(b"k00003") is None
    engine.close()


def test_absent_row_is_cached_until_it_is_written(
    engine: RocksEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "_db", database := Mock(wraps=engine._db))
    for value in (b"absent", b"", b"v" * (VALUE_BYTES_MAX + 1)):
        reads = database.get.call_count
        assert (engine.get(b"dlock"), engine.get(b"dlock")) == (None, None)
        assert database.get.call_count == reads + 1
        engine.write([(b"dlock", value)])
        assert engine.get(b"dlock") == value
        engine.write([(b"dlock", None)])
    assert engine.get(b"dlock") is None
    finish(engine.writing([], finish(engine.stage_in_steps([(b"dlock", b"staged")]))))
    assert engine.get(b"dlock") == b"staged"
    engine.close()


def test_repeated_registration_reads_nothing_from_rocksdb(
    engine: RocksEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(engine)
    guard = GrowthGuard(store)

    def register(index: int) -> None:
        check = Check("n", "c", "c", "passing", output=str(index), service_id="s")
        inner = Register("n", Node("", "n", "a"), Service("n", "s", "s", port=index), (check,))
        command = Permitted(0, inner, owners=(("service", b"s"),))
        assert guard.admit(command, index) is None
        assert store.apply_batch([(index, command)])[0].value is True

    register(1)
    monkeypatch.setattr(engine, "_db", database := Mock(wraps=engine._db))
    register(2)
    assert [call[0] for call in database.method_calls] == ["write"]
    store.close()


@pytest.mark.parametrize("table_bytes", [0, rocks_engine.TABLE_BYTES])
def test_large_batch_is_visible_after_its_last_step(
    engine: RocksEngine, monkeypatch: pytest.MonkeyPatch, table_bytes: int
) -> None:
    """This holds both for an SST file and for an ordinary write batch."""
    monkeypatch.setattr(rocks_engine, "TABLE_BYTES", table_bytes)
    engine.write(rows(3000))
    before = [engine.get(key) for key, _ in rows(3000)]
    batch = [(key, None if value is None else value + b"!") for key, value in rows(2000)]
    batch[7] = (batch[7][0], None)
    for job in engine.writing(batch):
        assert engine.get(b"k00007") == before[7]
        if job is not None:
            job()
    after = [engine.get(key) for key, _ in rows(3000)]
    assert after == [value for _, value in batch] + before[2000:]
    engine.close()


def test_precomputed_batch_updates_the_cache(engine: RocksEngine) -> None:
    engine.write(rows(10))
    assert engine.get(b"k00001") is not None
    prepared = finish(engine.stage_in_steps([(key, None) for key, _ in rows(10)]))
    assert engine.get(b"k00001") is not None
    finish(engine.writing([(b"m", b"")], prepared))
    assert engine.get(b"k00001") is None
    engine.close()


def test_cache_stays_empty_while_the_engine_is_loaded(engine: RocksEngine) -> None:
    engine.write(rows(10))
    assert engine.memory()["recent_keys"] == 0
    engine.get(b"m")
    engine.write(rows(10))
    assert engine.memory()["recent_keys"] == 10 * ROW
    engine.close()


def test_size_is_limited_and_the_oldest_rows_are_evicted() -> None:
    share = 20 * ROW
    kept = read_rows(PARTS * share)
    some = rows(PARTS * 40)
    for at in range(0, len(some), 100):
        kept.update(some[at : at + 100])
    assert 0 < kept.size <= PARTS * share
    found = [kept.get(key) is not None for key, _ in some]
    assert sum(found) * ROW == kept.size
    assert all(found[-PARTS:]), "the last of forty rounds"
    assert sum(found[:PARTS]) < PARTS / 50, "the first round; shards fill unevenly"


def test_size_accounts_for_updates_and_deletes() -> None:
    kept = read_rows(MIB)
    kept.update(rows(3))
    kept.update(
        [(b"k00000", b"x" * 20), (b"k00001", None), (b"k00002", b"x" * (VALUE_BYTES_MAX + 1))]
    )
    kept.update([(b"k00004", None), (b"k00005", os.urandom(VALUE_BYTES_MAX + 1))])
    assert kept.get(b"k00000") == b"x" * 20
    assert [kept.get(b"k%05x" % number) for number in (1, 2, 4, 5)] == [None] * 4
    assert kept.size == ROW + 10


def test_size_of_zero_disables_the_cache() -> None:
    kept = read_rows(0)
    kept.update(rows(3))
    kept.add(b"k00001", b"1")
    assert (kept.get(b"k00001"), kept.size) == (None, 0)


def test_cleared_shards_are_freed_gradually() -> None:
    kept = read_rows(MIB)
    kept.update(rows(100))
    kept.forget()
    assert (kept.get(b"k00001"), kept.size) == (None, 0)
    assert len(kept._stale_parts) == row_cache.PARTS
    kept.update(rows(row_cache.PARTS))
    assert kept._stale_parts == []


def test_very_large_batch_clears_the_cache() -> None:
    kept = read_rows(16 * MIB)
    kept.update(rows(3))
    kept.update([(key, None) for key, _ in rows(row_cache.TRACKED_BATCH_ROWS_MAX + 1)])
    assert (kept.get(b"k00001"), kept.size) == (None, 0)
    kept.update(rows(row_cache.TRACKED_BATCH_ROWS_MAX + 1))
    assert kept.size == 0


# --- available memory


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine with 8 GiB."""
    monkeypatch.setattr(os, "sysconf", {"SC_PAGE_SIZE": 4096, "SC_PHYS_PAGES": 2 * MIB}.get)
    (tmp_path / "proc/self").mkdir(parents=True)
    return tmp_path


@pytest.mark.parametrize(
    ("groups", "limits", "spare_mib"),
    [
        ("0::/", {}, 320),
        ("0::/", {"memory.max": "max"}, 320),
        ("0::/", {"memory.max": 1024 * MIB}, 320),
        ("0::/", {"memory.max": 600 * MIB}, 88),
        ("0::/", {"memory.max": 256 * MIB}, 0),
        ("0::/a/b", {"a/memory.max": 600 * MIB, "a/b/memory.max": "max"}, 88),
        ("5:cpu:/x\n4:memory:/x\n0::/", {"memory/memory.limit_in_bytes": 600 * MIB}, 88),
        ("4:memory:/x", {"memory/x/memory.limit_in_bytes": 600 * MIB}, 88),
    ],
)
def test_cgroup_limit_reduces_the_cache_size(
    machine: Path, groups: str, limits: dict[str, object], spare_mib: int
) -> None:
    (machine / "proc/self/cgroup").write_text(groups + "\n")
    for name, limit in limits.items():
        path = machine / "sys/fs/cgroup" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{limit}\n")
    assert memory.spare_bytes(320 * MIB, machine) == spare_mib * MIB


def test_physical_memory_is_the_limit_without_cgroups(machine: Path) -> None:
    assert memory.spare_bytes(320 * MIB, machine) == 320 * MIB
    assert memory.spare_bytes(0, machine) == 0


def test_close_releases_the_gil_between_shards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """``close`` runs in a thread, but compiled code never releases the GIL by itself."""
    pauses: list[None] = []
    monkeypatch.setattr(row_cache, "yield_gil", lambda: pauses.append(None))
    RowCache(MIB).close()
    assert len(pauses) == PARTS
