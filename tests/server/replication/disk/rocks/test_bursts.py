"""Bursts of large values skip RocksDB's write-ahead log and use blob files, and leave neither behind."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.config import Config
from kvnode.server.replication.disk.rocks import RocksEngine
from kvnode.server.replication.disk.rocks.scrub import EngineVerifier
from tests.support.engine_files import copy_open, newest_file
from tests.support.waiting import block_until

BUFFER = 256 * 1024
CONFIG = Config(write_buffer_bytes=BUFFER, block_cache_bytes=BUFFER)
VALUE_BYTES = 20_000


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    with closing(RocksEngine(tmp_path / "open", CONFIG, create=True)) as opened:
        opened.review_bursts(is_allowed=True)
        yield opened


def value(number: int, size: int = VALUE_BYTES) -> bytes:
    return Random(number).randbytes(size)


def write(engine: RocksEngine, numbers: range, size: int = VALUE_BYTES) -> None:
    for number in numbers:
        while not engine.is_settled:
            engine.settle()
        engine.write([(b"k%05d" % number, value(number, size))])


def end_burst(engine: RocksEngine) -> None:
    assert engine.review_bursts(is_allowed=True) is None, "the last interval was busy"
    job = engine.review_bursts(is_allowed=True)
    assert job is not None
    job()


def blobs(engine: RocksEngine) -> list[Path]:
    return list(engine.path.glob("*.blob"))


def logged_bytes(engine: RocksEngine) -> int:
    return newest_file(engine.path, "*.log").stat().st_size


def after_crash(engine: RocksEngine, name: str = "crashed") -> RocksEngine:
    return RocksEngine(copy_open(engine.path, engine.path.with_name(name)), CONFIG, create=False)


def numbers_in(engine: RocksEngine) -> list[int]:
    rows = list(engine.scan(b"", None))
    assert all(row == value(int(key[1:]), len(row)) for key, row in rows)
    return [int(key[1:]) for key, _ in rows]


def test_burst_is_durable_after_a_flush_and_drained_after_a_restart(engine: RocksEngine) -> None:
    write(engine, range(100))
    assert logged_bytes(engine) < BUFFER // 2
    engine.flush()
    assert blobs(engine)
    assert engine.size_bytes() >= 100 * VALUE_BYTES
    with closing(after_crash(engine)) as restarted:
        assert numbers_in(restarted) == list(range(100))
        block_until(lambda: not blobs(restarted), "no blob files")
        assert numbers_in(restarted) == list(range(100))


def test_crash_loses_only_the_latest_writes_at_every_stage(engine: RocksEngine) -> None:
    def kept(stage: str) -> int:
        with closing(after_crash(engine, stage)) as restarted:
            found = numbers_in(restarted)
        assert found == list(range(len(found)))
        return len(found)

    write(engine, range(30))
    engine.flush()
    write(engine, range(30, 32), 10)
    assert kept("during") == 30
    end_burst(engine)
    engine.write([(b"k00032", value(32))])  # a batch that began before the burst ended
    assert kept("ending") == 32
    write(engine, range(33, 35), 10)
    assert kept("after") == 35
    block_until(lambda: not blobs(engine), "no blob files")


@pytest.mark.parametrize("is_idle", [True, False])
def test_review_resumes_the_log_only_if_every_write_is_flushed(
    engine: RocksEngine, is_idle: bool
) -> None:
    write(engine, range(30))
    end_burst(engine)
    if not is_idle:
        engine.write([(b"k00030", value(30, 10))])
    assert engine.review_bursts(is_allowed=True) is None
    assert engine.is_settled == is_idle
    write(engine, range(31, 32), 10)
    with closing(after_crash(engine)) as restarted:
        assert numbers_in(restarted) == numbers_in(engine)


def test_compressible_values_do_not_expand_in_blob_files(engine: RocksEngine) -> None:
    """A compaction during a burst moves older values there too."""
    engine.review_bursts(is_allowed=False)
    for number in range(300):
        engine.write([(b"k%05d" % number, b"a" * 100_000)])
    engine.flush()
    engine.review_bursts(is_allowed=True)
    engine.write([(b"k00100", value(1, BUFFER)), (b"k00200", b"")])
    engine._db.compact_range(None, None)
    assert blobs(engine)
    assert engine.size_bytes() < 8 * BUFFER


def test_next_burst_may_begin_before_the_log_is_resumed(engine: RocksEngine) -> None:
    write(engine, range(30))
    end_burst(engine)
    engine.write([(b"k%05d" % number, value(number)) for number in range(30, 40)])
    assert engine.is_settled
    engine.flush()
    with closing(after_crash(engine)) as restarted:
        assert numbers_in(restarted) == list(range(40))


@pytest.mark.parametrize("case", ["not allowed", "short values", "low rate", "little space"])
def test_no_burst_begins(engine: RocksEngine, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    if case == "little space":
        usage = shutil.disk_usage(engine.path)._replace(free=90 * BUFFER)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    engine.review_bursts(is_allowed=case != "not allowed")
    for number in range(30):
        if case == "short values":
            engine.write([(b"s%d/%d" % (number, at), bytes(200)) for at in range(100)])
        else:
            write(engine, range(number, number + 1))
        if case == "low rate" and number % 5 == 4:
            assert engine.review_bursts(is_allowed=True) is None
    with closing(after_crash(engine)) as restarted:
        assert list(restarted.scan(b"", None)) == list(engine.scan(b"", None))
    assert not blobs(engine)


def test_blob_files_have_a_limit(engine: RocksEngine) -> None:
    for first in range(0, 800, 10):
        write(engine, range(first, first + 10))
        engine.flush()
        assert engine._db.property_int_value("rocksdb.live-blob-file-size") < 34 * BUFFER
    assert numbers_in(engine) == list(range(800))


def test_compaction_removes_an_overwritten_value_from_every_file(engine: RocksEngine) -> None:
    """Live values share the blob file with it."""
    write(engine, range(30))
    engine.flush()
    secret = value(25)[:100]

    def files_with_secret() -> list[str]:
        copy = copy_open(engine.path, engine.path.with_name("copy"))
        found = [path.suffix for path in copy.iterdir() if secret in path.read_bytes()]
        shutil.rmtree(copy)
        return found

    assert files_with_secret() == [".blob"]
    engine.write([(b"k00025", None)])
    engine.compact(b"k00025", b"k00026")
    block_until(lambda: not files_with_secret(), "the removal of the obsolete files")
    assert numbers_in(engine) == [number for number in range(30) if number != 25]


@pytest.mark.parametrize("fault", ["flipped bit", "missing"])
def test_corrupt_blob_file_is_reported(engine: RocksEngine, fault: str) -> None:
    write(engine, range(30))
    engine._db.flush()  # ``flush`` would open the file, so that it could be restored
    path = newest_file(engine.path, "*.blob")
    if fault == "missing":
        path.unlink()
    else:
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
    with pytest.raises(CorruptLog):
        list(EngineVerifier().scrub(engine))
    with pytest.raises(CorruptLog):
        numbers_in(engine)
